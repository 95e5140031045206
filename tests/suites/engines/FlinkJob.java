import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Properties;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.MapFunction;
import org.apache.flink.api.common.functions.OpenContext;
import org.apache.flink.api.common.serialization.SerializationSchema;
import org.apache.flink.api.common.state.CheckpointListener;
import org.apache.flink.api.common.state.ValueState;
import org.apache.flink.api.common.state.ValueStateDescriptor;
import org.apache.flink.api.common.typeinfo.TypeInformation;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.GlobalConfiguration;
import org.apache.flink.configuration.RestOptions;
import org.apache.flink.configuration.StateRecoveryOptions;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.sink.TransactionNamingStrategy;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.connector.kafka.source.enumerator.initializer.OffsetsInitializer;
import org.apache.flink.connector.kafka.source.reader.deserializer.KafkaRecordDeserializationSchema;
import org.apache.flink.runtime.state.FunctionInitializationContext;
import org.apache.flink.runtime.state.FunctionSnapshotContext;
import org.apache.flink.streaming.api.checkpoint.CheckpointedFunction;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.KeyedProcessFunction;
import org.apache.flink.util.Collector;
import org.apache.kafka.clients.consumer.ConsumerRecord;

/** Writes the running count and sum of each key from the topic `input` to the topic `output`, exactly once. */
public final class FlinkJob {
    /** Arguments: brokers, directory of Flink's configuration, naming strategy, login, savepoint or checkpoint. */
    public static void main(String[] arguments) throws Exception {
        Configuration settings = GlobalConfiguration.loadConfiguration(arguments[1]);
        if (arguments.length > 4) {
            settings.set(StateRecoveryOptions.SAVEPOINT_PATH, arguments[4]);
        }
        Properties login = new Properties();
        login.load(Files.newBufferedReader(Path.of(arguments[3])));
        StreamExecutionEnvironment environment = StreamExecutionEnvironment.createRemoteEnvironment(
                settings.get(RestOptions.ADDRESS), settings.get(RestOptions.PORT), settings);
        KafkaSource<String> source = KafkaSource.<String>builder()
                .setBootstrapServers(arguments[0])
                .setProperties(login)
                .setTopics("input")
                .setGroupId("flink")
                .setStartingOffsets(OffsetsInitializer.earliest())
                .setProperty("isolation.level", "read_committed")
                .setDeserializer(new KeyAndValue())
                .build();
        KafkaSink<String> sink = KafkaSink.<String>builder()
                .setBootstrapServers(arguments[0])
                .setKafkaProducerConfig(login)
                .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
                .setTransactionalIdPrefix("flink")
                .setTransactionNamingStrategy(TransactionNamingStrategy.valueOf(arguments[2]))
                .setRecordSerializer(KafkaRecordSerializationSchema.<String>builder()
                        .setTopic("output")
                        .setKeySerializationSchema(new Part(0))
                        .setValueSerializationSchema(new Part(1))
                        .build())
                .build();
        environment.fromSource(source, WatermarkStrategy.noWatermarks(), "source").uid("source")
                .map(new KillSwitch(arguments[1] + "/kill")).uid("kill switch")
                .keyBy(line -> line.split("\t")[0])
                .process(new RunningSum()).uid("sum")
                .sinkTo(sink).uid("sink");
        System.out.println("job " + environment.executeAsync("sums").getJobID());
    }

    private static final class KeyAndValue implements KafkaRecordDeserializationSchema<String> {
        @Override
        public void deserialize(ConsumerRecord<byte[], byte[]> record, Collector<String> out) {
            out.collect(new String(record.key(), StandardCharsets.UTF_8) + "\t"
                    + new String(record.value(), StandardCharsets.UTF_8));
        }

        @Override
        public TypeInformation<String> getProducedType() {
            return Types.STRING;
        }
    }

    /** The key (0) or the value (1) of a line. */
    private static final class Part implements SerializationSchema<String> {
        private final int number;

        Part(int number) {
            this.number = number;
        }

        @Override
        public byte[] serialize(String line) {
            return line.split("\t")[number].getBytes(StandardCharsets.UTF_8);
        }
    }

    /** Kills the task manager when a checkpoint with records is complete, before its transactions are committed. */
    private static final class KillSwitch
            implements MapFunction<String, String>, CheckpointedFunction, CheckpointListener {
        private final String file;
        private int records;
        private boolean armed;

        KillSwitch(String file) {
            this.file = file;
        }

        @Override
        public String map(String line) {
            records++;
            return line;
        }

        @Override
        public void initializeState(FunctionInitializationContext context) {}

        @Override
        public void snapshotState(FunctionSnapshotContext context) {
            armed = records > 0;
            records = 0;
        }

        @Override
        public void notifyCheckpointComplete(long checkpoint) throws IOException {
            if (armed && Files.deleteIfExists(Path.of(file))) {
                Runtime.getRuntime().halt(137);
            }
        }
    }

    private static final class RunningSum extends KeyedProcessFunction<String, String, String> {
        private transient ValueState<Long> count;
        private transient ValueState<Long> sum;

        @Override
        public void open(OpenContext context) {
            count = getRuntimeContext().getState(new ValueStateDescriptor<>("count", Long.class));
            sum = getRuntimeContext().getState(new ValueStateDescriptor<>("sum", Long.class));
        }

        @Override
        public void processElement(String line, Context context, Collector<String> out) throws IOException {
            long counted = (count.value() == null ? 0 : count.value()) + 1;
            long summed = (sum.value() == null ? 0 : sum.value()) + Long.parseLong(line.split("\t")[1]);
            count.update(counted);
            sum.update(summed);
            out.collect(context.getCurrentKey() + "\t" + counted + ":" + summed);
        }
    }
}
