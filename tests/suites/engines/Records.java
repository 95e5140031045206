import java.io.IOException;
import java.io.Writer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;
import java.util.Set;
import java.util.concurrent.atomic.AtomicReference;
import java.util.stream.Stream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewPartitionReassignment;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.TransactionListing;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.ElectionType;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Creates topics, and writes and reads their records as lines. `engine.py` calls it. */
public final class Records {
    public static void main(String[] arguments) throws Exception {
        Properties login = new Properties();
        login.load(Files.newBufferedReader(Path.of(System.getProperty("login"))));
        Map<String, Object> servers = new HashMap<>(Map.of("bootstrap.servers", arguments[0]));
        login.forEach((name, value) -> servers.put((String) name, value));
        String topic = arguments[2];
        switch (arguments[1]) {
            case "create" -> create(servers, topic, Integer.parseInt(arguments[3]));
            case "write" -> write(servers, topic, Path.of(arguments[3]), Integer.parseInt(arguments[4]));
            case "read" -> read(servers, topic, Integer.parseInt(arguments[3]), Path.of(arguments[4]),
                    Integer.parseInt(arguments[5]), arguments[6]);
            case "elect" -> elect(servers, new TopicPartition(topic, 0), Integer.parseInt(arguments[3]));
            case "transactions" -> transactions(servers, Path.of(arguments[2]));
            default -> throw new IllegalArgumentException(arguments[1]);
        }
    }

    private static void create(Map<String, Object> servers, String topics, int partitions) throws Exception {
        try (Admin admin = Admin.create(servers)) {
            admin.createTopics(Stream.of(topics.split(","))
                    .map(topic -> new NewTopic(topic, Optional.of(partitions), Optional.empty())
                            .configs(Map.of("min.insync.replicas", "2")))
                    .toList()).all().get();
        }
    }

    /** Each line of the file is a key, a value and, optionally, a timestamp, with tabs between them. */
    private static void write(Map<String, Object> servers, String topic, Path file, int perSecond)
            throws IOException, InterruptedException {
        AtomicReference<Exception> failure = new AtomicReference<>();
        StringSerializer text = new StringSerializer();
        try (KafkaProducer<String, String> producer = new KafkaProducer<>(servers, text, text)) {
            long begun = System.nanoTime();
            int sent = 0;
            for (String line : Files.readAllLines(file)) {
                String[] parts = line.split("\t", -1);
                String key = parts[0].isEmpty() ? null : parts[0];
                Long timestamp = parts.length > 2 ? Long.valueOf(parts[2]) : null;
                producer.send(new ProducerRecord<>(topic, null, timestamp, key, parts[1]), (metadata, error) -> {
                    if (error != null) {
                        failure.compareAndSet(null, error);
                    }
                });
                sent++;
                if (perSecond > 0) {
                    long due = begun + sent * 1_000_000_000L / perSecond;
                    Thread.sleep(Math.max(0, (due - System.nanoTime()) / 1_000_000));
                }
            }
        }
        if (failure.get() != null) {
            throw new IllegalStateException("failed to write all records", failure.get());
        }
    }

    /**
     * Writes the committed records of a topic to a file, as key and value. Waits until there are `count` different
     * records, and then reads up to the end of each partition. If a group is named, it reads and commits.
     */
    private static void read(Map<String, Object> servers, String topic, int seconds, Path file, int count, String group)
            throws IOException {
        Map<String, Object> config = new HashMap<>(servers);
        config.putAll(Map.of("isolation.level", "read_committed", "auto.offset.reset", "earliest", "enable.auto.commit", "false"));
        if (!group.isEmpty()) {
            config.put("group.id", group);
        }
        StringDeserializer text = new StringDeserializer();
        try (KafkaConsumer<String, String> consumer = new KafkaConsumer<>(config, text, text);
                Writer out = Files.newBufferedWriter(file)) {
            List<TopicPartition> partitions = consumer.partitionsFor(topic).stream()
                    .map(partition -> new TopicPartition(topic, partition.partition())).toList();
            if (group.isEmpty()) {
                consumer.assign(partitions);
            } else {
                consumer.subscribe(List.of(topic));
            }
            Set<String> found = new HashSet<>();
            long deadline = deadline(seconds);
            while ((consumer.assignment().isEmpty() || found.size() < count) && System.nanoTime() < deadline) {
                poll(consumer, out, found);
            }
            Map<TopicPartition, Long> ends = ends(servers, partitions);
            deadline = deadline(seconds);
            while (partitions.stream().anyMatch(partition -> consumer.position(partition) < ends.get(partition))) {
                if (System.nanoTime() > deadline) {
                    throw new IllegalStateException("an open transaction blocks consumers: ends " + ends
                            + ", positions " + partitions.stream().map(consumer::position).toList());
                }
                poll(consumer, out, found);
            }
            if (!group.isEmpty()) {
                consumer.commitSync();
            }
        }
    }

    /** Passes the leadership of a partition from replica to replica, `count` times. */
    private static void elect(Map<String, Object> servers, TopicPartition partition, int count) throws Exception {
        try (Admin admin = Admin.create(servers)) {
            List<Integer> replicas = new ArrayList<>(List.of(1, 2, 3));
            while (count > 0) {
                Collections.rotate(replicas, 1);
                admin.alterPartitionReassignments(Map.of(partition, Optional.of(new NewPartitionReassignment(replicas))))
                        .all().get();
                // An election fails if the first replica is the leader already, or is not in sync.
                if (admin.electLeaders(ElectionType.PREFERRED, Set.of(partition)).partitions().get().get(partition).isEmpty()) {
                    count--;
                }
                Thread.sleep(200);
            }
        }
    }

    private static long deadline(int seconds) {
        return System.nanoTime() + seconds * 1_000_000_000L;
    }

    private static void poll(KafkaConsumer<String, String> consumer, Writer out, Set<String> found)
            throws IOException {
        for (ConsumerRecord<String, String> record : consumer.poll(Duration.ofMillis(200))) {
            String line = (record.key() == null ? "" : record.key()) + "\t" + record.value() + "\n";
            found.add(line);
            out.write(line);
        }
    }

    /** The ends with the records of open transactions, so that the caller waits for these transactions. */
    private static Map<TopicPartition, Long> ends(Map<String, Object> servers, List<TopicPartition> partitions) {
        StringDeserializer text = new StringDeserializer();
        try (KafkaConsumer<String, String> consumer = new KafkaConsumer<>(servers, text, text)) {
            return consumer.endOffsets(partitions);
        }
    }

    /** Writes each transactional ID to a file, with the start of its last transaction in ms and its state. */
    private static void transactions(Map<String, Object> servers, Path file) throws Exception {
        try (Admin admin = Admin.create(servers); Writer out = Files.newBufferedWriter(file)) {
            List<String> ids = admin.listTransactions().all().get().stream()
                    .map(TransactionListing::transactionalId).toList();
            for (var found : admin.describeTransactions(ids).all().get().entrySet()) {
                out.write(found.getKey() + "\t" + found.getValue().transactionStartTimeMs().orElse(-1) + "\t"
                        + found.getValue().state() + "\n");
            }
        }
    }
}
