import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.time.Instant;
import java.util.Collection;
import java.util.HashMap;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.Set;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.kafka.clients.consumer.ConsumerGroupMetadata;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.utils.Utils;

/**
 * An idempotent producer, and a group whose members join, commit and leave, while who knows what happens to the brokers:
 * {@code Witness BROKERS TOPIC PARTITIONS GROUP MEMBERS}. Each thing done or seen is a line of words for the checker of
 * tests/harness/src/checker (tests/tests/chaos/java.rs reads them); times are nanoseconds since 1970. Ends when its standard input does.
 */
public final class Witness {
    private static final Duration PACE = Duration.ofMillis(15);
    /** Between two records of the last partition, which has a quiet producer of its own. */
    private static final int QUIET_PACES = 400;
    private static final Duration POLL = Duration.ofMillis(100);
    private static final Duration COMMIT_EVERY = Duration.ofMillis(300);
    private static final Duration CALL_WAIT = Duration.ofSeconds(5);
    private static final int STAY_MIN_MS = 4_000;
    private static final int STAY_MAX_MS = 20_000;

    private static final AtomicBoolean stopped = new AtomicBoolean();

    private Witness() {}

    public static void main(String[] args) throws Exception {
        // A client must not end before it is told to.
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        String brokers = args[0];
        String topic = args[1];
        int partitions = Integer.parseInt(args[2]);
        Thread[] clients = new Thread[2 + Integer.parseInt(args[4])];
        clients[0] = new Thread(() -> produce(brokers, topic, 0, partitions - 1, 1));
        clients[1] = new Thread(() -> produce(brokers, topic, partitions - 1, partitions, QUIET_PACES));
        for (int i = 2; i < clients.length; i++) {
            clients[i] = new Thread(() -> Member.joinAndLeave(brokers, topic, args[3]));
        }
        for (Thread client : clients) {
            client.start();
        }
        while (System.in.read() >= 0) {
            // Nothing is said; the end is what counts.
        }
        stopped.set(true);
        for (Thread client : clients) {
            client.join();
        }
    }

    private static void say(Object... words) {
        StringBuilder line = new StringBuilder();
        for (Object word : words) {
            line.append(word).append(' ');
        }
        synchronized (Witness.class) {
            System.out.println(line);
        }
    }

    private static long now() {
        Instant now = Instant.now();
        return now.getEpochSecond() * 1_000_000_000 + now.getNano();
    }

    private static Map<String, Object> settings(String brokers, Object... more) {
        Map<String, Object> all = new HashMap<>(Map.of(
                "bootstrap.servers", brokers, "reconnect.backoff.max.ms", "500", "metadata.max.age.ms", "1000", "request.timeout.ms", "10000"));
        String security = System.getProperty("witness.properties");
        if (security != null) {
            try {
                all.putAll(Utils.propsToStringMap(Utils.loadProps(security)));
            } catch (IOException e) {
                throw new UncheckedIOException(e);
            }
        }
        for (int i = 0; i < more.length; i += 2) {
            all.put((String) more[i], more[i + 1]);
        }
        return all;
    }

    private static void produce(String brokers, String topic, int from, int to, int paces) {
        Map<String, Object> settings = settings(
                brokers, "enable.idempotence", "true", "linger.ms", "2", "delivery.timeout.ms", "240000", "max.block.ms", "240000");
        try (KafkaProducer<byte[], byte[]> producer =
                new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer())) {
            for (long number = 0; !stopped.get(); number++) {
                for (int partition = from; partition < to; partition++) {
                    send(producer, topic, partition, number);
                }
                for (int i = 0; i < paces && !stopped.get(); i++) {
                    Thread.sleep(PACE.toMillis());
                }
            }
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
    }

    /** The value is the record's name: its producer (1 + the partition), the partition, its number. */
    private static void send(KafkaProducer<byte[], byte[]> producer, String topic, int partition, long number) {
        byte[] value = ByteBuffer.allocate(16).putInt(1 + partition).putInt(partition).putLong(number).array();
        say("send", partition, number, now());
        producer.send(new ProducerRecord<>(topic, partition, null, value), (metadata, error) -> {
            if (error != null) {
                say("failed", partition, number, now(), error);
            } else {
                say("ack", partition, number, now(), metadata.hasOffset() ? metadata.offset() : -1);
            }
        });
    }

    private static final class Member implements ConsumerRebalanceListener {
        /** Offsets of a partition that it owns; -1 is none yet. */
        private static final class Place {
            long next = -1;
            long committed = -1;
        }

        private final KafkaConsumer<byte[], byte[]> consumer;
        private final Map<TopicPartition, Place> places = new HashMap<>();

        private Member(KafkaConsumer<byte[], byte[]> consumer) {
            this.consumer = consumer;
        }

        static void joinAndLeave(String brokers, String topic, String group) {
            Random random = new Random();
            while (!stopped.get()) {
                Map<String, Object> settings = settings(
                        brokers, "group.id", group, "group.protocol", "classic", "auto.offset.reset", "earliest",
                        "enable.auto.commit", "false", "session.timeout.ms", "6000", "heartbeat.interval.ms", "500",
                        "allow.auto.create.topics", "false", "client.rack", "rack-" + random.nextInt(4));
                try (KafkaConsumer<byte[], byte[]> consumer =
                        new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
                    Member member = new Member(consumer);
                    consumer.subscribe(List.of(topic), member);
                    member.work(STAY_MIN_MS + random.nextInt(STAY_MAX_MS - STAY_MIN_MS));
                }
            }
        }

        private void work(long staysMs) {
            long end = System.nanoTime() + staysMs * 1_000_000;
            long nextCommit = System.nanoTime() + COMMIT_EVERY.toNanos();
            while (System.nanoTime() < end && !stopped.get()) {
                for (ConsumerRecord<byte[], byte[]> record : consumer.poll(POLL)) {
                    Place place = places.get(new TopicPartition(record.topic(), record.partition()));
                    long asked = place.next < 0 ? record.offset() : place.next;
                    say("read", record.partition(), record.offset(), now(), asked, hex(record.value()));
                    place.next = record.offset() + 1;
                }
                if (System.nanoTime() >= nextCommit) {
                    places.forEach(this::commit);
                    nextCommit = System.nanoTime() + COMMIT_EVERY.toNanos();
                }
            }
        }

        private void commit(TopicPartition partition, Place place) {
            if (place.next <= place.committed) {
                return;
            }
            say("commit", partition.partition(), place.next, now());
            try {
                consumer.commitSync(Map.of(partition, new OffsetAndMetadata(place.next)), CALL_WAIT);
            } catch (KafkaException e) {
                return; // The group has gone on without this member, or its coordinator is away.
            }
            say("committed", partition.partition(), place.next, now());
            place.committed = place.next;
        }

        @Override
        public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
            ConsumerGroupMetadata group = consumer.groupMetadata();
            for (TopicPartition partition : partitions) {
                say("owns", partition.partition(), group.generationId(), group.memberId());
                places.put(partition, new Place());
            }
            long asked = now();
            try {
                consumer.committed(Set.copyOf(partitions), CALL_WAIT).forEach((partition, found) -> {
                    Place place = places.get(partition);
                    place.next = found == null ? -1 : found.offset();
                    place.committed = place.next;
                    say("found", partition.partition(), place.next, asked, now());
                });
            } catch (KafkaException e) {
                // The coordinator is another one by now; the next member looks again.
            }
        }

        @Override
        public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
            places.keySet().removeAll(partitions);
        }
    }

    private static String hex(byte[] bytes) {
        return bytes == null ? "-" : HexFormat.of().formatHex(bytes);
    }
}
