import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.CreatePartitionsOptions;
import org.apache.kafka.clients.admin.CreateTopicsOptions;
import org.apache.kafka.clients.admin.FeatureUpdate;
import org.apache.kafka.clients.admin.NewPartitionReassignment;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.RecordsToDelete;
import org.apache.kafka.clients.admin.UpdateFeaturesOptions;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.ElectionType;
import org.apache.kafka.common.KafkaFuture;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.BrokerIdNotRegisteredException;
import org.apache.kafka.common.errors.GroupIdNotFoundException;
import org.apache.kafka.common.errors.UnknownTopicOrPartitionException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * {@code Calls BROKERS TOPIC}: for each API that a line of input names, a new client makes a call that needs it. The output has
 * "ok" or the exception for each. tests/tests/error_table changes one response meanwhile.
 */
public final class Calls {
    private static final Duration POLL = Duration.ofMillis(20);
    private static final Duration WAIT = Duration.ofSeconds(60);

    private final String brokers;
    private final TopicPartition partition;

    private Calls(String brokers, String topic) {
        this.brokers = brokers;
        this.partition = new TopicPartition(topic, 0);
    }

    public static void main(String[] args) throws Exception {
        Calls calls = new Calls(args[0], args[1]);
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String api = input.readLine(); api != null; api = input.readLine()) {
            try {
                calls.call(api);
                System.out.println("ok");
            } catch (RuntimeException | ExecutionException e) {
                System.out.println(e.toString().replace('\n', ' '));
            }
        }
    }

    private Map<String, Object> settings(Map<String, Object> more) {
        Map<String, Object> all = new HashMap<>(more);
        all.putAll(Map.of("bootstrap.servers", brokers, "retry.backoff.ms", "5", "reconnect.backoff.ms", "5"));
        return all;
    }

    private void call(String api) throws ExecutionException, InterruptedException {
        switch (api) {
            case "Metadata", "InitProducerId", "Produce" -> produce();
            case "Fetch", "ListOffsets", "OffsetForLeaderEpoch", "FindCoordinator", "JoinGroup", "SyncGroup", "Heartbeat",
                    "LeaveGroup", "OffsetFetch", "OffsetCommit" -> consume(api);
            default -> {
                try (Admin admin = Admin.create(settings(Map.of()))) {
                    administer(admin, api).get();
                } catch (ExecutionException e) {
                    boolean absent = e.getCause() instanceof GroupIdNotFoundException
                            || e.getCause() instanceof BrokerIdNotRegisteredException
                            || api.equals("DeleteTopics") && e.getCause() instanceof UnknownTopicOrPartitionException;
                    if (!absent) {
                        throw e;
                    }
                }
            }
        }
    }

    private void produce() throws ExecutionException, InterruptedException {
        try (var producer = new KafkaProducer<>(settings(Map.of()), new StringSerializer(), new StringSerializer())) {
            producer.send(new ProducerRecord<>(partition.topic(), "value")).get();
        }
    }

    private void consume(String api) {
        Map<String, Object> settings = settings(Map.of(
                "group.id", UUID.randomUUID().toString(), "group.protocol", "classic", "auto.offset.reset", "earliest",
                "enable.auto.commit", "false", "heartbeat.interval.ms", "10", "fetch.max.wait.ms", "10"));
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(partition.topic()));
            readFirst(consumer);
            if (api.equals("OffsetForLeaderEpoch")) {
                consumer.seek(partition, new OffsetAndMetadata(0, Optional.of(1), ""));
                readFirst(consumer);
            }
            for (int i = 0; api.equals("Heartbeat") && i < 5; i++) {
                consumer.poll(POLL);
            }
            consumer.commitSync();
        }
    }

    private static void readFirst(KafkaConsumer<String, String> consumer) {
        long deadline = System.nanoTime() + WAIT.toNanos();
        ConsumerRecords<String, String> records = consumer.poll(POLL);
        while (records.isEmpty() && System.nanoTime() < deadline) {
            records = consumer.poll(POLL);
        }
        if (records.isEmpty() || records.iterator().next().offset() != 0) {
            throw new IllegalStateException("the first record was not read");
        }
    }

    /** The broker has carried out the request whose response is changed, so each call is one that can be repeated. */
    private KafkaFuture<?> administer(Admin admin, String api) {
        String topic = partition.topic();
        return switch (api) {
            case "DescribeGroups" -> admin.describeClassicGroups(List.of("absent")).all();
            case "ListGroups" -> admin.listGroups().all();
            case "DeleteGroups" -> admin.deleteConsumerGroups(List.of("absent")).all();
            case "OffsetDelete" -> admin.deleteConsumerGroupOffsets("absent", Set.of(partition)).all();
            case "DeleteRecords" -> admin.deleteRecords(Map.of(partition, RecordsToDelete.beforeOffset(0))).all();
            case "DescribeProducers" -> admin.describeProducers(List.of(partition)).all();
            case "CreateTopics" -> admin.createTopics(
                    List.of(new NewTopic("new", 1, (short) 1)), new CreateTopicsOptions().validateOnly(true)).all();
            case "DeleteTopics" -> admin.deleteTopics(List.of("absent")).all();
            case "CreatePartitions" -> admin.createPartitions(
                    Map.of(topic, NewPartitions.increaseTo(2)), new CreatePartitionsOptions().validateOnly(true)).all();
            case "IncrementalAlterConfigs" -> admin.incrementalAlterConfigs(Map.of(
                    new ConfigResource(ConfigResource.Type.TOPIC, topic),
                    List.of(new AlterConfigOp(new ConfigEntry("retention.ms", "-1"), AlterConfigOp.OpType.SET)))).all();
            case "AlterPartitionReassignments" -> admin.alterPartitionReassignments(
                    Map.of(partition, Optional.of(new NewPartitionReassignment(List.of(1))))).all();
            case "ListPartitionReassignments" -> admin.listPartitionReassignments().reassignments();
            case "ElectLeaders" -> admin.electLeaders(ElectionType.PREFERRED, null).partitions();
            case "DescribeConfigs" -> admin.describeConfigs(List.of(new ConfigResource(ConfigResource.Type.TOPIC, topic))).all();
            case "DescribeTopicPartitions" -> admin.describeTopics(List.of(topic)).allTopicNames();
            case "DescribeQuorum" -> admin.describeMetadataQuorum().quorumInfo();
            case "AddRaftVoter" -> admin.addRaftVoter(99, Uuid.randomUuid(), Set.of()).all();
            case "RemoveRaftVoter" -> admin.removeRaftVoter(99, Uuid.randomUuid()).all();
            case "UnregisterBroker" -> admin.unregisterBroker(99).all();
            case "UpdateFeatures" -> admin.updateFeatures(
                    Map.of("ottla.version", new FeatureUpdate((short) 3, FeatureUpdate.UpgradeType.UPGRADE)),
                    new UpdateFeaturesOptions().validateOnly(true)).all();
            default -> throw new IllegalArgumentException(api);
        };
    }
}
