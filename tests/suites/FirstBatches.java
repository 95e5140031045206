import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Future;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * An idempotent producer writes to new partitions, to added ones, and to a topic that was created again. Each record
 * must get the offset of its position. The arguments are the address of a broker and the name of a new topic.
 */
public class FirstBatches {
    static final int RECORDS = 3;

    public static void main(String[] arguments) throws Exception {
        String topic = arguments[1];
        // Each record is a batch of its own.
        Map<String, Object> settings = Map.of("bootstrap.servers", arguments[0], "batch.size", 0);
        try (var admin = Admin.create(Map.of("bootstrap.servers", arguments[0]));
                var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            admin.createTopics(List.of(new NewTopic(topic, 1200, (short) 1))).all().get();
            write(producer, topic, 0, 1200);
            admin.createPartitions(Map.of(topic, NewPartitions.increaseTo(1300))).all().get();
            write(producer, topic, 1200, 1300);
            admin.deleteTopics(List.of(topic)).all().get();
            admin.createTopics(List.of(new NewTopic(topic, 1, (short) 1))).all().get();
            write(producer, topic, 0, 1);
        }
        System.out.println("all records are in order");
    }

    static void write(KafkaProducer<String, String> producer, String topic, int first, int end) throws Exception {
        List<Future<RecordMetadata>> results = new ArrayList<>();
        for (int partition = first; partition < end; partition++) {
            for (int index = 0; index < RECORDS; index++) {
                results.add(producer.send(new ProducerRecord<>(topic, partition, null, "value")));
            }
        }
        for (int index = 0; index < results.size(); index++) {
            RecordMetadata written = results.get(index).get();
            if (written.offset() != index % RECORDS) {
                throw new AssertionError("record " + index % RECORDS + " is at " + written);
            }
        }
    }
}
