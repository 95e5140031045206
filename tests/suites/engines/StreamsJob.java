import java.io.FileReader;
import java.io.IOException;
import java.time.Duration;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.KeyValue;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.kstream.KStream;
import org.apache.kafka.streams.kstream.KTable;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.TimeWindows;

/**
 * Joins clicks (user → click) with users (user → region), and counts the clicks of each region in windows of ten
 * seconds. Both stores are in RocksDB.
 */
public final class StreamsJob {
    private static final Duration WINDOW = Duration.ofSeconds(10);

    public static void main(String[] arguments) throws IOException {
        Properties config = new Properties();
        config.load(new FileReader(arguments[2]));
        config.put(StreamsConfig.APPLICATION_ID_CONFIG, "regions");
        config.put(StreamsConfig.BOOTSTRAP_SERVERS_CONFIG, arguments[0]);
        config.put(StreamsConfig.STATE_DIR_CONFIG, arguments[1]);
        config.put(StreamsConfig.PROCESSING_GUARANTEE_CONFIG, StreamsConfig.EXACTLY_ONCE_V2);
        config.put(StreamsConfig.NUM_STANDBY_REPLICAS_CONFIG, 1);
        // For the topics that Kafka Streams creates.
        config.put(StreamsConfig.DEFAULT_KEY_SERDE_CLASS_CONFIG, Serdes.StringSerde.class);
        config.put(StreamsConfig.DEFAULT_VALUE_SERDE_CLASS_CONFIG, Serdes.StringSerde.class);
        // Without the cache, every change of a count is a record.
        config.put(StreamsConfig.STATESTORE_CACHE_MAX_BYTES_CONFIG, 0);
        // The other instance takes over sooner after a kill.
        config.put(StreamsConfig.consumerPrefix("session.timeout.ms"), 6000);
        config.put(StreamsConfig.consumerPrefix("heartbeat.interval.ms"), 1000);

        StreamsBuilder builder = new StreamsBuilder();
        KTable<String, String> users = builder.table("users", Materialized.as("users"));
        KStream<String, String> clicks = builder.stream("clicks");
        KStream<String, String> joined = clicks.join(users, (click, region) -> region + "/" + click);
        joined.to("joined");
        joined.groupBy((user, click) -> click.substring(0, click.indexOf('/')))
                .windowedBy(TimeWindows.ofSizeAndGrace(WINDOW, Duration.ofDays(1)))
                .count(Materialized.as("counts"))
                .toStream()
                .map((region, count) -> KeyValue.pair(region.key() + "@" + region.window().start(), count.toString()))
                .to("counts");

        KafkaStreams streams = new KafkaStreams(builder.build(), config);
        Runtime.getRuntime().addShutdownHook(new Thread(streams::close));
        streams.start();
    }
}
