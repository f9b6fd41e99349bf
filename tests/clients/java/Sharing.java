import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Share groups (KIP-932). */
final class Sharing {
    private Sharing() {}

    /** A member of the group that has the topic's name. */
    private static KafkaShareConsumer<String, String> member(String topic, String isolation, String... settings) throws Exception {
        List<AlterConfigOp> configs = List.of(
                new AlterConfigOp(new ConfigEntry("share.auto.offset.reset", "earliest"), AlterConfigOp.OpType.SET),
                new AlterConfigOp(new ConfigEntry("share.isolation.level", isolation), AlterConfigOp.OpType.SET));
        Clients.ADMIN.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.GROUP, topic), configs)).all().get();
        KafkaShareConsumer<String, String> consumer = new KafkaShareConsumer<>(
                Clients.settings(Map.of("group.id", topic), settings), new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(topic));
        return consumer;
    }

    public static void membersThatStartTogetherShareTheWork() throws Exception {
        String topic = Clients.topic("share-together", 4);
        try (KafkaProducer<String, String> producer = Clients.producer()) {
            for (int partition = 0; partition < 4; partition++) {
                Clients.fill(producer, topic, partition, 100);
            }
        }
        // Long enough for both to join on a busy machine.
        AlterConfigOp interval = new AlterConfigOp(new ConfigEntry("share.assignment.interval.ms", "4000"), AlterConfigOp.OpType.SET);
        Clients.ADMIN.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.GROUP, topic), List.of(interval))).all().get();
        int[] counts = new int[2];
        try (KafkaShareConsumer<String, String> first = member(topic, "read_uncommitted");
                KafkaShareConsumer<String, String> second = member(topic, "read_uncommitted")) {
            Suite.waitFor("400 records", () -> {
                counts[0] += first.poll(Duration.ofMillis(50)).count();
                counts[1] += second.poll(Duration.ofMillis(50)).count();
                return counts[0] + counts[1] >= 400;
            });
        }
        Suite.equal(List.of(200, 200), List.of(counts[0], counts[1]));
    }

    public static void recordsAreAcceptedReleasedRejectedAndRenewed() throws Exception {
        String topic = Clients.topic("share", 1);
        Clients.fill(topic, 0, 4);
        List<AcknowledgeType> first = List.of(AcknowledgeType.ACCEPT, AcknowledgeType.RELEASE, AcknowledgeType.REJECT, AcknowledgeType.RENEW);
        List<String> seen = new ArrayList<>();
        try (KafkaShareConsumer<String, String> consumer = member(topic, "read_uncommitted",
                "share.acknowledgement.mode", "explicit", "share.acquire.mode", "record_limit", "max.poll.records", "3")) {
            Suite.waitFor("six deliveries", () -> {
                for (ConsumerRecord<String, String> record : consumer.poll(Duration.ofMillis(100))) {
                    boolean isNew = !seen.contains(record.offset() + "#1");
                    seen.add(record.offset() + "#" + record.deliveryCount().orElseThrow());
                    consumer.acknowledge(record, isNew ? first.get((int) record.offset()) : AcknowledgeType.ACCEPT);
                }
                consumer.commitSync().values().forEach(error -> Suite.check(error.isEmpty(), error));
                return seen.size() >= 6;
            });
            Suite.equal(30_000, consumer.acquisitionLockTimeoutMs().orElseThrow());
        }
        // A renewed record is returned again by poll, in the same delivery.
        Suite.equal(List.of("0#1", "1#1", "1#2", "2#1", "3#1", "3#1"), seen.stream().sorted().toList());
    }

    public static void readCommittedSkipsAbortedRecords() throws Exception {
        String topic = Clients.topic("share-committed", 1);
        try (KafkaProducer<String, String> producer = Clients.producer("transactional.id", topic)) {
            producer.initTransactions();
            for (String value : List.of("aborted", "first", "aborted", "last")) {
                producer.beginTransaction();
                producer.send(new ProducerRecord<>(topic, value)).get();
                if (value.equals("aborted")) {
                    producer.abortTransaction();
                } else {
                    producer.commitTransaction();
                }
            }
        }
        List<String> values = new ArrayList<>();
        try (KafkaShareConsumer<String, String> consumer = member(topic, "read_committed")) {
            Suite.waitFor("the last record", () -> {
                consumer.poll(Duration.ofMillis(100)).forEach(record -> values.add(record.value()));
                return values.contains("last");
            });
        }
        Suite.equal(List.of("first", "last"), values);
    }
}
