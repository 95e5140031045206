import com.fasterxml.jackson.databind.ObjectMapper;
import com.sun.management.OperatingSystemMXBean;
import java.io.File;
import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Map;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.Callback;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Does a job of `just compare-clients` with Apache Kafka's Java client. The argument is the job and the output is its
 * outcome, both as JSON. `job.rs` describes their fields, and has the same constants and payloads.
 */
public final class JavaClient {
    private static final Duration SETTLING = Duration.ofSeconds(3);
    private static final Duration IDLE = Duration.ofSeconds(10);
    private static final int KEYS = 20_000;
    private static final int VALUES = 1_024;
    /** The JVM is warm when its compiler threads use at most this share of the processor time of a window. */
    private static final double COMPILER_PERCENT_MAX = 5;
    private static final Duration WINDOW = Duration.ofSeconds(5);
    private static final Duration WARM_UP_MAX = Duration.ofSeconds(60);
    /** Bounds the disk space for the warm-up of a producer. */
    private static final long WARM_UP_BYTES_MAX = 4_000_000_000L;

    public record Job(
            String workload,
            String topic,
            int partitions,
            int records,
            int warmUp,
            int recordBytes,
            boolean keys,
            Map<String, Object> properties) {}

    public record Outcome(
            double seconds, double cpuSeconds, double compilerPercent, double peakMib, Double p50Ms, Double p99Ms) {}

    /** The work for one record, or for one pass of the warm-up. */
    private interface Step {
        void run(int index) throws Exception;
    }

    private final Job job;
    private final byte[][] keys;
    private final byte[][] values = new byte[VALUES][];
    /** The last failed delivery. */
    private volatile Exception failure;
    private long sentBytes;

    public static void main(String[] arguments) throws Exception {
        ObjectMapper json = new ObjectMapper();
        Outcome outcome = new JavaClient(json.readValue(arguments[0], Job.class)).run();
        System.out.println(json.writeValueAsString(outcome));
    }

    private JavaClient(Job job) {
        this.job = job;
        keys = new byte[job.keys() ? KEYS : 0][];
        for (int index = 0; index < keys.length; index++) {
            keys[index] = String.format("%08d", index).getBytes(StandardCharsets.US_ASCII);
        }
        byte[] text = text(VALUES * job.recordBytes());
        for (int index = 0; index < VALUES; index++) {
            values[index] = Arrays.copyOfRange(text, index * job.recordBytes(), (index + 1) * job.recordBytes());
        }
    }

    private static byte[] text(int bytes) {
        byte[] repeated = "measurement-key=".getBytes(StandardCharsets.US_ASCII);
        ByteBuffer text = ByteBuffer.allocate(bytes + 24).order(ByteOrder.LITTLE_ENDIAN);
        long state = 88_172_645_463_325_252L;
        while (text.position() < bytes) {
            state ^= state << 13;
            state ^= state >>> 7;
            state ^= state << 17;
            text.put(repeated).putLong(state);
        }
        return text.array();
    }

    private Outcome run() throws Exception {
        return switch (job.workload()) {
            case "produce" -> produce();
            case "consume" -> consume();
            case "latency" -> latency();
            case "end-to-end" -> endToEnd();
            case "idle" -> idle();
            default -> throw new IllegalArgumentException("unknown workload " + job.workload());
        };
    }

    private KafkaProducer<byte[], byte[]> producer() {
        return new KafkaProducer<>(job.properties(), new ByteArraySerializer(), new ByteArraySerializer());
    }

    private KafkaConsumer<byte[], byte[]> consumer(String pass) {
        Map<String, Object> properties = new HashMap<>(job.properties());
        properties.put("group.id", job.topic() + "-" + ProcessHandle.current().pid() + "-" + pass);
        KafkaConsumer<byte[], byte[]> consumer =
                new KafkaConsumer<>(properties, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.subscribe(Arrays.asList(job.topic()));
        return consumer;
    }

    private ProducerRecord<byte[], byte[]> record(int index) {
        byte[] key = keys.length == 0 ? null : keys[index % keys.length];
        return new ProducerRecord<>(job.topic(), key, values[index % VALUES]);
    }

    /** Repeats `pass` until the JVM is warm, or up to a limit. Returns the number of passes. */
    private int warmUp(Step pass) throws Exception {
        long began = System.nanoTime();
        Measurement window = new Measurement();
        int count = 0;
        while (System.nanoTime() - began < WARM_UP_MAX.toNanos() && sentBytes < WARM_UP_BYTES_MAX) {
            pass.run(count++);
            if (System.nanoTime() - window.began >= WINDOW.toNanos()) {
                if (window.end(null).compilerPercent() <= COMPILER_PERCENT_MAX) {
                    return count;
                }
                window = new Measurement();
            }
        }
        System.err.println("  THE JAVA CLIENT IS NOT WARM: its warm-up reached a limit");
        return count;
    }

    private Outcome produce() throws Exception {
        try (KafkaProducer<byte[], byte[]> producer = producer()) {
            warmUp(pass -> send(producer, job.warmUp()));
            Measurement measurement = new Measurement();
            send(producer, job.records());
            return measurement.end(null);
        }
    }

    /** Sends records and checks the acknowledgement of each. */
    private void send(KafkaProducer<byte[], byte[]> producer, int count) throws Exception {
        Callback callback = (metadata, error) -> {
            if (error != null) {
                failure = error;
            }
        };
        for (int index = 0; index < count; index++) {
            producer.send(record(index), callback);
        }
        producer.flush();
        sentBytes += (long) count * job.recordBytes();
        if (failure != null) {
            throw failure;
        }
    }

    private Outcome consume() throws Exception {
        warmUp(pass -> read("warm-up-" + pass, job.warmUp()));
        return read("measured", job.records());
    }

    /** Reads `count` records. The measurement begins with the first ones. */
    private Outcome read(String pass, int count) throws Exception {
        try (KafkaConsumer<byte[], byte[]> consumer = consumer(pass)) {
            ConsumerRecords<byte[], byte[]> records = consumer.poll(Duration.ofSeconds(1));
            while (records.isEmpty()) {
                records = consumer.poll(Duration.ofSeconds(1));
            }
            Measurement measurement = new Measurement();
            int received = 0;
            while (true) {
                for (ConsumerRecord<byte[], byte[]> record : records) {
                    received++;
                }
                if (received >= count) {
                    return measurement.end(null);
                }
                records = consumer.poll(Duration.ofSeconds(1));
            }
        }
    }

    private Outcome latency() throws Exception {
        try (KafkaProducer<byte[], byte[]> producer = producer()) {
            return oneByOne(index -> producer.send(record(index)).get());
        }
    }

    private Outcome endToEnd() throws Exception {
        try (KafkaProducer<byte[], byte[]> producer = producer();
                KafkaConsumer<byte[], byte[]> consumer = consumer("end-to-end")) {
            String prefix = ProcessHandle.current().pid() + "-";
            return oneByOne(index -> {
                byte[] key = (prefix + index).getBytes(StandardCharsets.US_ASCII);
                producer.send(new ProducerRecord<>(job.topic(), key, values[index % VALUES]));
                // The topic also contains the records of earlier processes.
                boolean received = false;
                while (!received) {
                    for (ConsumerRecord<byte[], byte[]> record : consumer.poll(Duration.ofSeconds(1))) {
                        received |= Arrays.equals(record.key(), key);
                    }
                }
            });
        }
    }

    /** Measures `step` for each record. */
    private Outcome oneByOne(Step step) throws Exception {
        int first = warmUp(step);
        long[] nanos = new long[job.records()];
        Measurement measurement = new Measurement();
        for (int index = 0; index < nanos.length; index++) {
            long began = System.nanoTime();
            step.run(first + index);
            nanos[index] = System.nanoTime() - began;
        }
        return measurement.end(nanos);
    }

    private Outcome idle() throws Exception {
        try (KafkaConsumer<byte[], byte[]> consumer = consumer("idle")) {
            while (consumer.assignment().size() < job.partitions()) {
                pollEmpty(consumer, Duration.ofMillis(100));
            }
            pollEmpty(consumer, SETTLING);
            Measurement measurement = new Measurement();
            pollEmpty(consumer, IDLE);
            return measurement.end(null);
        }
    }

    /** Waits for a record, which must not arrive within `time`. */
    private static void pollEmpty(KafkaConsumer<byte[], byte[]> consumer, Duration time) {
        long end = System.nanoTime() + time.toNanos();
        for (long left = time.toNanos(); left > 0; left = end - System.nanoTime()) {
            if (!consumer.poll(Duration.ofNanos(left)).isEmpty()) {
                throw new IllegalStateException("received a record from an empty topic");
            }
        }
    }

    /** A measurement of this process. */
    private static final class Measurement {
        private final double compilerBefore = compilerSeconds();
        private final long began = System.nanoTime();
        private final double cpuBefore = cpuSeconds();

        /** `nanos` are the latencies of single records, if they are measured. */
        Outcome end(long[] nanos) throws IOException {
            double seconds = (System.nanoTime() - began) / 1e9;
            double cpu = cpuSeconds() - cpuBefore;
            double percent = cpu > 0 ? 100 * (compilerSeconds() - compilerBefore) / cpu : 0;
            return new Outcome(seconds, cpu, percent, peakMib(), percentileMs(nanos, 0.5), percentileMs(nanos, 0.99));
        }

        /** The user and system time of the JIT compiler threads. */
        private static double compilerSeconds() {
            long ticks = 0;
            for (File thread : new File("/proc/self/task").listFiles()) {
                try {
                    String stat = Files.readString(thread.toPath().resolve("stat"));
                    if (stat.contains("Compiler")) {
                        String[] fields = stat.substring(stat.lastIndexOf(')') + 2).split(" ");
                        ticks += Long.parseLong(fields[11]) + Long.parseLong(fields[12]);
                    }
                } catch (IOException ended) {
                    // A thread may end in the meantime.
                }
            }
            return ticks / 100.0;
        }

        private static double cpuSeconds() {
            var system = (OperatingSystemMXBean) ManagementFactory.getOperatingSystemMXBean();
            return system.getProcessCpuTime() / 1e9;
        }

        private static double peakMib() throws IOException {
            for (String line : Files.readAllLines(Path.of("/proc/self/status"))) {
                if (line.startsWith("VmHWM:")) {
                    return Double.parseDouble(line.replaceAll("[^0-9]", "")) / 1024;
                }
            }
            throw new IOException("no VmHWM in /proc/self/status");
        }

        private static Double percentileMs(long[] nanos, double share) {
            if (nanos == null) {
                return null;
            }
            Arrays.sort(nanos);
            return nanos[(int) (share * (nanos.length - 1))] / 1e6;
        }
    }
}
