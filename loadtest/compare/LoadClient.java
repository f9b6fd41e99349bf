import java.io.BufferedInputStream;
import java.io.DataInputStream;
import java.io.FileDescriptor;
import java.io.FileOutputStream;
import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.ConsumerConfig;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerConfig;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigException;
import org.apache.kafka.common.errors.TimeoutException;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * The producers and consumers of `--client java`. Reads a job and then commands from stdin, writes events to stdout,
 * and exits when stdin closes. The harness does all counting; src/scenario/java/ has the other side of each message.
 */
public class LoadClient {
    private static final int START = 0, CLOSE = 1, GIVE_UP = 2;
    private static final byte READY = 0, ACKNOWLEDGED = 1, FAILED = 2, FINISHED = 3, READ = 4, ARRIVED = 5;
    /** Offsets in a record's stamp; see src/stamp.rs. */
    private static final int RUN_ID = 4, CONNECTION = 28, PARTITION = 32, SEQUENCE = 36, DUE_US = 44, STAMP_BYTES = 52;
    private static final int EXIT_FAILURE = 1, EXIT_USAGE = 2;
    private static final Duration FLUSH_TIMEOUT = Duration.ofSeconds(30), POLL_TIMEOUT = Duration.ofSeconds(1);
    /** The consumer's warm-up ends after a second in which the JIT worked for less than this. */
    private static final long QUIET_JIT_MS = 100;
    private static final int WARM_UP_SECONDS_MAX = 15;

    private final Map<String, Object> producerConfig, consumerConfig;
    private final String topic;
    private final long runId, recordsPerProducer, intervalNs, sleepMinNs, warmUpRecords;
    private final int producerCount, consumerCount;
    private final boolean waitsForEach, timesArrivals;
    private final Map<TopicPartition, Long> firstOffsets = new HashMap<>();
    private final byte[][] values;

    private final Events events = new Events();
    private final List<KafkaProducer<byte[], byte[]>> producers = new ArrayList<>();
    private final CountDownLatch started = new CountDownLatch(1);
    /** The run's start on this process's clock. All times in events are nanoseconds since then. */
    private long originNs;
    private volatile boolean closed;

    public static void main(String[] args) throws IOException {
        System.setOut(System.err);
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> exit(error));
        var in = new DataInputStream(new BufferedInputStream(System.in));
        var client = new LoadClient(in);
        new Thread(client.events::writeForever).start();
        new Thread(client::prepare).start();
        for (int command; (command = in.read()) >= 0; ) {
            switch (command) {
                case START -> {
                    client.originNs = System.nanoTime() - in.readLong();
                    client.started.countDown();
                }
                case CLOSE -> client.closed = true;
                case GIVE_UP -> new Thread(() -> client.producers.forEach(producer -> producer.close(Duration.ZERO))).start();
                default -> throw new IOException("unknown command " + command);
            }
        }
        Runtime.getRuntime().halt(0);
    }

    private static synchronized void exit(Throwable error) {
        var message = new StringBuilder(error.toString());
        for (; error.getCause() != null; error = error.getCause()) {
            message.append(": ").append(error.getCause());
        }
        System.err.println(message);
        Runtime.getRuntime().halt(error instanceof ConfigException ? EXIT_USAGE : EXIT_FAILURE);
    }

    private LoadClient(DataInputStream in) throws IOException {
        producerConfig = readProperties(in);
        consumerConfig = readProperties(in);
        Set<String> producerKeys = ProducerConfig.configNames(), consumerKeys = ConsumerConfig.configNames();
        readProperties(in).forEach((key, value) -> {
            if (!producerKeys.contains(key) && !consumerKeys.contains(key)) {
                throw new ConfigException(key + " is not a property of the Java producer or consumer");
            }
            // Each client ignores the keys of the other.
            producerConfig.put(key, value);
            consumerConfig.put(key, value);
        });
        topic = readText(in);
        runId = in.readLong();
        producerCount = (int) in.readLong();
        recordsPerProducer = in.readLong();
        intervalNs = in.readLong();
        sleepMinNs = in.readLong();
        waitsForEach = in.readLong() != 0;
        consumerCount = (int) in.readLong();
        timesArrivals = in.readLong() != 0;
        warmUpRecords = in.readLong();
        for (long partition = 0, count = in.readLong(); partition < count; partition++) {
            firstOffsets.put(new TopicPartition(topic, (int) partition), in.readLong());
        }
        values = new byte[(int) in.readLong()][];
        for (int i = 0; i < values.length; i++) {
            values[i] = readBytes(in);
        }
    }

    private static byte[] readBytes(DataInputStream in) throws IOException {
        return in.readNBytes((int) in.readLong());
    }

    private static String readText(DataInputStream in) throws IOException {
        return new String(readBytes(in), StandardCharsets.UTF_8);
    }

    private static Map<String, Object> readProperties(DataInputStream in) throws IOException {
        var properties = new HashMap<String, Object>();
        for (long count = in.readLong(); count > 0; count--) {
            properties.put(readText(in), readText(in));
        }
        return properties;
    }

    /** Creates the clients and loads their metadata, so that neither is measured. */
    private void prepare() {
        for (int i = 0; i < producerCount; i++) {
            int number = i;
            var producer = new KafkaProducer<>(producerConfig, new ByteArraySerializer(), new ByteArraySerializer());
            producer.partitionsFor(topic);
            producers.add(producer);
            runAfterStart(() -> produce(number, producer));
        }
        for (int i = 0; i < consumerCount; i++) {
            int number = i;
            var consumer = new KafkaConsumer<>(consumerConfig, new ByteArrayDeserializer(), new ByteArrayDeserializer());
            consumer.assign(firstOffsets.keySet());
            firstOffsets.forEach(consumer::seek);
            if (warmUpRecords > 0) {
                warmUp(consumer);
            }
            // Connects to every leader without fetching, and waits for the warm-up's last fetch.
            consumer.endOffsets(firstOffsets.keySet());
            runAfterStart(() -> {
                while (true) {
                    report(number, consumer.poll(POLL_TIMEOUT), events);
                }
            });
        }
        // Moves the clients to the old generation, so that no later collection copies them.
        System.gc();
        events.ready();
    }

    private void runAfterStart(Runnable work) {
        new Thread(() -> {
            try {
                started.await();
            } catch (InterruptedException error) {
                throw new IllegalStateException(error);
            }
            work.run();
        }).start();
    }

    private long now() {
        return System.nanoTime() - originNs;
    }

    private void produce(int number, KafkaProducer<byte[], byte[]> producer) {
        int partitions = firstOffsets.size();
        // `send` copies the value into a batch, so one array serves all records.
        byte[] value = new byte[values[0].length];
        var stamp = ByteBuffer.wrap(value);
        long sent = 0, firstDue = intervalNs * number / producerCount;
        while (sent < recordsPerProducer && !closed) {
            long now = now(), send = sent, due = intervalNs == 0 ? now : firstDue + send * intervalNs;
            if (due > now) {
                LockSupport.parkNanos(Math.min(Math.max(due - now, sleepMinNs), POLL_TIMEOUT.toNanos()));
                continue;
            }
            int partition = (int) ((number + send) % partitions);
            System.arraycopy(values[(int) ((number + send) % values.length)], 0, value, 0, value.length);
            stamp.putInt(CONNECTION, number).putInt(PARTITION, partition);
            stamp.putLong(SEQUENCE, send / partitions).putLong(DUE_US, due / 1000);
            sent++;
            try {
                var result = producer.send(new ProducerRecord<>(topic, partition, null, value), (metadata, error) -> {
                    if (error == null) {
                        events.acknowledged(now(), due);
                    } else {
                        events.failed(number, now(), due, send, errorCode(error));
                    }
                });
                if (waitsForEach) {
                    result.get();
                }
            } catch (ExecutionException reportedByTheCallback) {
                // The next record is sent regardless.
            } catch (KafkaException | IllegalStateException | InterruptedException error) {
                if (!closed) {
                    exit(error);
                }
                events.failed(number, now(), due, send, -1);
            }
        }
        // Every callback has run when this returns.
        producer.close(FLUSH_TIMEOUT);
        events.finished(number, now(), sent);
    }

    /** The broker's error code, or -1 if it did not respond in time. */
    private static int errorCode(Exception error) {
        return error instanceof TimeoutException ? -1 : Errors.forException(error).code();
    }

    /** Reads the topic's first records repeatedly, so that the JIT compiles the consumer and the rest stays uncached. */
    private void warmUp(KafkaConsumer<byte[], byte[]> consumer) {
        var jit = ManagementFactory.getCompilationMXBean();
        for (int second = 0; second < WARM_UP_SECONDS_MAX; second++) {
            long end = System.nanoTime() + 1_000_000_000, jitMs = jit.getTotalCompilationTime();
            var discarded = new Events();
            while (System.nanoTime() < end) {
                for (long read = 0; read < warmUpRecords && System.nanoTime() < end; ) {
                    var records = consumer.poll(POLL_TIMEOUT);
                    report(0, records, discarded);
                    read += records.count();
                }
                firstOffsets.forEach(consumer::seek);
            }
            if (jit.getTotalCompilationTime() - jitMs < QUIET_JIT_MS) {
                return;
            }
        }
    }

    private void report(int number, ConsumerRecords<byte[], byte[]> records, Events events) {
        long now = now();
        for (var next : records.nextOffsets().entrySet()) {
            var ofPartition = records.records(next.getKey());
            long bytes = 0;
            for (var record : ofPartition) {
                byte[] value = record.value();
                bytes += value == null ? 0 : value.length;
                if (timesArrivals && value != null && value.length >= STAMP_BYTES) {
                    var stamp = ByteBuffer.wrap(value);
                    if (stamp.getLong(RUN_ID) == runId) {
                        events.arrived(now, stamp.getLong(DUE_US) * 1000);
                    }
                }
            }
            events.read(number, now, next.getKey().partition(), next.getValue().offset(), ofPartition.size(), bytes);
        }
    }

    /** Collects events, each a kind and some longs, and writes them in length-prefixed frames. */
    private static final class Events {
        private static final long FRAME_INTERVAL_NS = 10_000_000;
        private static final int EVENT_BYTES_MAX = 64, FRAME_BYTES = 64 << 10;

        private ByteBuffer frame = ByteBuffer.allocate(FRAME_BYTES).putInt(0);

        synchronized void ready() {
            add(READY);
        }

        synchronized void acknowledged(long now, long due) {
            add(ACKNOWLEDGED).putLong(now).putLong(due);
        }

        synchronized void failed(int producer, long now, long due, long send, int code) {
            add(FAILED).putLong(producer).putLong(now).putLong(due).putLong(send).putLong(code);
        }

        synchronized void finished(int producer, long now, long sent) {
            add(FINISHED).putLong(producer).putLong(now).putLong(sent);
        }

        synchronized void read(int consumer, long now, int partition, long nextOffset, int records, long bytes) {
            add(READ).putLong(consumer).putLong(now).putLong(partition).putLong(nextOffset).putLong(records).putLong(bytes);
        }

        synchronized void arrived(long now, long due) {
            add(ARRIVED).putLong(now).putLong(due);
        }

        private ByteBuffer add(byte kind) {
            if (frame.remaining() < EVENT_BYTES_MAX) {
                frame = ByteBuffer.allocate(frame.capacity() * 2).put(frame.flip());
            }
            return frame.put(kind);
        }

        private synchronized ByteBuffer swap(ByteBuffer empty) {
            var full = frame;
            frame = empty.clear().putInt(0);
            return full;
        }

        void writeForever() {
            var out = new FileOutputStream(FileDescriptor.out);
            for (var spare = ByteBuffer.allocate(FRAME_BYTES); ; LockSupport.parkNanos(FRAME_INTERVAL_NS)) {
                spare = swap(spare);
                int length = spare.position() - Integer.BYTES;
                try {
                    if (length > 0) {
                        out.write(spare.putInt(0, length).array(), 0, spare.position());
                    }
                } catch (IOException error) {
                    exit(error);
                }
            }
        }
    }
}
