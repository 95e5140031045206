// Starts the image with a module of Testcontainers for Java, prints its address, and stops it at the end of the input.
import org.testcontainers.kafka.ConfluentKafkaContainer;
import org.testcontainers.kafka.KafkaContainer;
import org.testcontainers.utility.DockerImageName;

public class Start {
    public static void main(String[] arguments) throws Exception {
        var image = DockerImageName.parse(arguments[1]);
        if (arguments[0].equals("apache")) {
            try (var kafka = new KafkaContainer(image.asCompatibleSubstituteFor("apache/kafka"))) {
                kafka.start();
                serve(kafka.getBootstrapServers());
            }
        } else {
            try (var kafka = new ConfluentKafkaContainer(image.asCompatibleSubstituteFor("confluentinc/cp-kafka"))) {
                kafka.start();
                serve(kafka.getBootstrapServers());
            }
        }
    }

    static void serve(String address) throws Exception {
        System.out.println(address);
        System.in.readAllBytes();
    }
}
