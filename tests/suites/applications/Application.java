// The application of the suite `networks` with the Java client. The suite describes its arguments and its output.

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.Properties;
import java.util.function.Supplier;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;

public class Application {
    static final Duration POLL = Duration.ofSeconds(1);
    static final Properties properties = new Properties();

    public static void main(String[] arguments) throws Exception {
        String topic = arguments[1];
        for (String property : List.of(arguments).subList(2, arguments.length)) {
            properties.put(property.split("=", 2)[0], property.split("=", 2)[1]);
        }
        switch (arguments[0]) {
            case "produce" -> produce(topic);
            case "consume" -> consume(topic);
            case "share" -> share(topic);
            default -> throw new IllegalArgumentException(arguments[0]);
        }
    }

    static void produce(String topic) throws Exception {
        var producer = new KafkaProducer<>(properties, new StringSerializer(), new StringSerializer());
        var input = new BufferedReader(new InputStreamReader(System.in));
        boolean isTransactional = properties.containsKey("transactional.id");
        if (isTransactional) producer.initTransactions();
        for (String line; (line = input.readLine()) != null; ) {
            if (isTransactional) producer.beginTransaction();
            do {
                producer.send(new ProducerRecord<>(topic, line, line), (metadata, error) -> report(error));
            } while (input.ready() && (line = input.readLine()) != null);
            if (isTransactional) producer.commitTransaction();
        }
    }

    static void consume(String topic) {
        var consumer = new KafkaConsumer<>(properties, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(topic), new ConsumerRebalanceListener() {
            public void onPartitionsAssigned(Collection<TopicPartition> partitions) { print("assigned", partitions.size()); }
            public void onPartitionsRevoked(Collection<TopicPartition> partitions) { print("revoked", partitions.size()); }
            public void onPartitionsLost(Collection<TopicPartition> partitions) { print("lost", partitions.size()); }
        });
        printRecords(() -> consumer.poll(POLL));
    }

    static void share(String topic) {
        var consumer = new KafkaShareConsumer<>(properties, new StringDeserializer(), new StringDeserializer());
        consumer.setAcknowledgementCommitCallback((offsets, error) -> report(error));
        consumer.subscribe(List.of(topic));
        printRecords(() -> consumer.poll(POLL));
    }

    static void printRecords(Supplier<ConsumerRecords<String, String>> poll) {
        while (true) {
            try {
                poll.get().forEach(record -> print("record", record.key()));
            } catch (KafkaException error) {
                report(error);
            }
        }
    }

    static void report(Exception error) {
        if (error != null) print("error", error);
    }

    static void print(String event, Object detail) {
        System.out.println(event + " " + detail);
    }
}
