import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.KeyValue;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;

/**
 * Reads "WORD INCREMENT" values and writes (word, count so far) for each, with exactly_once_v2, through a repartition
 * topic and a RocksDB store with a changelog. Runs until it is killed.
 *
 * <p>Arguments: bootstrap servers, input topic, output topic, state directory, and optionally the group protocol.
 */
public final class Count {
    private Count() {}

    public static void main(String[] args) {
        Properties settings = new Properties();
        settings.put("bootstrap.servers", args[0]);
        settings.put("application.id", args[1]);
        settings.put("state.dir", args[3]);
        settings.put("processing.guarantee", "exactly_once_v2");
        settings.put("default.key.serde", Serdes.StringSerde.class);
        settings.put("default.value.serde", Serdes.StringSerde.class);
        settings.put("num.stream.threads", 2);
        settings.put("commit.interval.ms", 500);
        settings.put("statestore.cache.max.bytes", 0); // emit every update
        if (args.length > 4) {
            settings.put("group.protocol", args[4]);
        } else {
            settings.put("session.timeout.ms", 6000);
            settings.put("heartbeat.interval.ms", 500);
        }
        settings.put("enable.metrics.push", false);

        StreamsBuilder builder = new StreamsBuilder();
        builder.<String, String>stream(args[1])
                .map((key, value) -> KeyValue.pair(value.split(" ")[0], value.split(" ")[1]))
                .groupByKey()
                .reduce((total, increment) -> Long.toString(Long.parseLong(total) + Long.parseLong(increment)))
                .toStream()
                .to(args[2]);
        KafkaStreams streams = new KafkaStreams(builder.build(), settings);
        // An unexpected error ends the process, which fails the test.
        streams.setUncaughtExceptionHandler(error -> StreamThreadExceptionResponse.SHUTDOWN_CLIENT);
        // After a clean shutdown, the next run uses the local state.
        Runtime.getRuntime().addShutdownHook(new Thread(streams::close));
        streams.start();
    }
}
