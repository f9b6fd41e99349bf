import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.kafka.clients.admin.ListOffsetsOptions;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.admin.TransactionState;
import org.apache.kafka.clients.consumer.CloseOptions;
import org.apache.kafka.clients.consumer.CommitFailedException;
import org.apache.kafka.clients.consumer.ConsumerGroupMetadata;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.IsolationLevel;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.InvalidProducerEpochException;
import org.apache.kafka.common.errors.InvalidTxnStateException;
import org.apache.kafka.common.errors.ProducerFencedException;
import org.apache.kafka.common.errors.RecordTooLargeException;
import org.apache.kafka.common.errors.TimeoutException;

/** Transactional producers and read_committed consumers. This client uses version 2 of the protocol (KIP-890). */
final class Transactions {
    static final IsolationLevel COMMITTED = IsolationLevel.READ_COMMITTED;
    static final IsolationLevel UNCOMMITTED = IsolationLevel.READ_UNCOMMITTED;

    private Transactions() {}

    /** An initialized producer. By default its transactions do not time out within a check. */
    static KafkaProducer<String, String> producer(String id) {
        return producer(id, 600_000);
    }

    private static KafkaProducer<String, String> producer(String id, int timeoutMs) {
        KafkaProducer<String, String> producer =
                Clients.producer("transactional.id", id, "transaction.timeout.ms", "" + timeoutMs, "retry.backoff.ms", "20");
        try {
            producer.initTransactions();
        } catch (KafkaException e) {
            producer.close();
            throw e;
        }
        return producer;
    }

    /** Begins a transaction with one acknowledged record in partition 0, and returns its offset. */
    static long begin(KafkaProducer<String, String> producer, String topic, String value) throws Exception {
        producer.beginTransaction();
        return producer.send(new ProducerRecord<>(topic, 0, null, value)).get().offset();
    }

    /** The metadata of a consumer that has not joined its group. */
    static ConsumerGroupMetadata withoutMember(String group) {
        try (KafkaConsumer<String, String> consumer = Clients.consumer(group)) {
            return consumer.groupMetadata();
        }
    }

    static long endOffset(TopicPartition partition, IsolationLevel level) throws Exception {
        return Clients.ADMIN.listOffsets(Map.of(partition, OffsetSpec.latest()), new ListOffsetsOptions(level))
                .partitionResult(partition).get().offset();
    }

    static List<String> read(String topic, IsolationLevel level) throws Exception {
        return read(new TopicPartition(topic, 0), level);
    }

    /** The values up to the current high watermark. At read_committed this waits for open transactions to end. */
    private static List<String> read(TopicPartition partition, IsolationLevel level) throws Exception {
        long end = endOffset(partition, UNCOMMITTED);
        List<String> values = new ArrayList<>();
        try (KafkaConsumer<String, String> consumer = reader(partition, level)) {
            Suite.waitFor("offset " + end + " of " + partition, () -> {
                consumer.poll(Duration.ofMillis(20)).forEach(record -> values.add(record.value()));
                return consumer.position(partition) >= end;
            });
            consumer.close(CloseOptions.timeout(Duration.ZERO));
        }
        return values;
    }

    private static KafkaConsumer<String, String> reader(TopicPartition partition, IsolationLevel level) {
        KafkaConsumer<String, String> consumer =
                Clients.consumer(partition.topic(), "isolation.level", level.toString(), "fetch.max.wait.ms", "50");
        consumer.assign(List.of(partition));
        consumer.seek(partition, 0);
        return consumer;
    }

    private static List<String> values(List<ConsumerRecord<String, String>> records) {
        return records.stream().map(ConsumerRecord::value).toList();
    }

    public static void commitAndAbortAcrossPartitions() throws Exception {
        String topic = Clients.topic("atomic", 3);
        try (KafkaProducer<String, String> producer = producer(topic)) {
            for (String value : List.of("first", "aborted", "last")) {
                producer.beginTransaction();
                for (int partition = 0; partition < 3; partition++) {
                    producer.send(new ProducerRecord<>(topic, partition, null, value));
                }
                producer.flush();
                if (value.equals("aborted")) {
                    producer.abortTransaction();
                } else {
                    producer.commitTransaction();
                }
            }
        }
        for (int partition = 0; partition < 3; partition++) {
            Suite.equal(List.of("first", "last"), read(new TopicPartition(topic, partition), COMMITTED));
        }
        Suite.equal(List.of("first", "aborted", "last"), read(topic, UNCOMMITTED));
        Suite.equal(6L, endOffset(new TopicPartition(topic, 0), COMMITTED)); // each marker takes an offset
    }

    public static void anOpenTransactionHoldsBackLaterRecords() throws Exception {
        String topic = Clients.topic("stable", 1);
        TopicPartition partition = new TopicPartition(topic, 0);
        try (KafkaProducer<String, String> plain = Clients.producer(); KafkaProducer<String, String> open = producer(topic);
                KafkaConsumer<String, String> consumer = reader(partition, COMMITTED)) {
            plain.send(new ProducerRecord<>(topic, "before")).get();
            begin(open, topic, "open");
            plain.send(new ProducerRecord<>(topic, "after")).get();
            Suite.equal(List.of("before"), values(Clients.poll(consumer, 1)));
            Suite.equal(Map.of(partition, 1L), consumer.endOffsets(List.of(partition)));
            Suite.equal(3L, endOffset(partition, UNCOMMITTED));
            Suite.equal(0, consumer.poll(Duration.ofMillis(100)).count());
            open.commitTransaction();
            Suite.equal(List.of("open", "after"), values(Clients.poll(consumer, 2)));
            Suite.equal(Map.of(partition, 4L), consumer.endOffsets(List.of(partition)));
        }
    }

    public static void aNewProducerFencesTheOldOne() throws Exception {
        String topic = Clients.topic("fence", 1);
        try (KafkaProducer<String, String> zombie = producer(topic)) {
            begin(zombie, topic, "zombie");
            try (KafkaProducer<String, String> successor = producer(topic)) {
                Suite.throwsError(ProducerFencedException.class, zombie::commitTransaction);
                begin(successor, topic, "successor");
                successor.commitTransaction();
            }
        }
        Suite.equal(List.of("successor"), read(topic, COMMITTED));
    }

    @Suite.Full
    public static void aFencedProducerCannotAppend() throws Exception {
        String topic = Clients.topic("fenced-append", 1);
        try (KafkaProducer<String, String> zombie = producer(topic)) {
            begin(zombie, topic, "before");
            producer(topic).close();
            Suite.fails(InvalidProducerEpochException.class, () -> zombie.send(new ProducerRecord<>(topic, "after")).get());
        }
        Suite.equal(List.of("before"), read(topic, UNCOMMITTED));
    }

    public static void aTimeoutAboveTheMaximumIsRefused() {
        KafkaException error = Suite.fails(KafkaException.class, () -> producer(Clients.unique("timeout"), 900_001));
        Suite.check(error.getMessage().contains("transaction timeout is larger than the maximum"), error);
    }

    @Suite.Full
    public static void aTransactionTimesOut() throws Exception {
        String topic = Clients.topic("timeout", 1);
        try (KafkaProducer<String, String> slow = producer(topic, 5000)) {
            begin(slow, topic, "late");
            TransactionAdmin.waitForState(topic, TransactionState.COMPLETE_ABORT);
            Suite.equal(List.of(), read(topic, COMMITTED));
            // Kafka 4.4 lacks the fix of KAFKA-20785.
            boolean isKafka = "1".equals(System.getenv("OTTLA_REFERENCE"));
            Class<? extends Throwable> error = isKafka ? InvalidTxnStateException.class : ProducerFencedException.class;
            Suite.throwsError(error, slow::commitTransaction);
        }
        try (KafkaProducer<String, String> restarted = producer(topic)) {
            begin(restarted, topic, "recovered");
            restarted.commitTransaction();
        }
        Suite.equal(List.of("recovered"), read(topic, COMMITTED));
    }

    @Suite.Full
    public static void aProducerContinuesAfterARejectedRecord() throws Exception {
        String topic = Clients.topic("abortable", 1, "max.message.bytes", "1000");
        try (KafkaProducer<String, String> producer = producer(topic)) {
            begin(producer, topic, "aborted");
            Suite.fails(RecordTooLargeException.class, () -> producer.send(new ProducerRecord<>(topic, "x".repeat(2000))).get());
            Suite.throwsError(KafkaException.class, producer::commitTransaction);
            producer.abortTransaction();
            begin(producer, topic, "committed");
            producer.commitTransaction();
        }
        Suite.equal(List.of("committed"), read(topic, COMMITTED));
    }

    private static void consumeTransformProduce(String protocol) throws Exception {
        String input = Clients.topic("input", 1);
        String output = Clients.topic("output", 1);
        TopicPartition partition = new TopicPartition(input, 0);
        Clients.fill(input, 0, 3);
        try (KafkaProducer<String, String> producer = producer(input);
                KafkaConsumer<String, String> consumer = Clients.consumer(
                        input, "group.protocol", protocol, "max.poll.records", "1", "session.timeout.ms", "45000",
                        "fetch.max.wait.ms", "50")) {
            consumer.subscribe(List.of(input));
            for (boolean commit : List.of(true, false, true, true)) {
                ConsumerRecord<String, String> record = Clients.poll(consumer, 1).get(0);
                begin(producer, output, "out-" + record.value());
                producer.sendOffsetsToTransaction(Map.of(partition, new OffsetAndMetadata(record.offset() + 1)), consumer.groupMetadata());
                if (commit) {
                    producer.commitTransaction();
                } else {
                    producer.abortTransaction();
                }
                long committed = consumer.committed(Set.of(partition)).get(partition).offset();
                Suite.equal(record.offset() + (commit ? 1 : 0), committed);
                consumer.seek(partition, committed);
            }
        }
        Suite.equal(List.of("out-0", "out-1", "out-2"), read(output, COMMITTED));
    }

    @Suite.Full
    public static void offsetsOfAClassicGroup() throws Exception {
        consumeTransformProduce("classic");
    }

    public static void offsetsOfAConsumerGroup() throws Exception {
        consumeTransformProduce("consumer");
    }

    @Suite.Full
    public static void pendingOffsetsBlockAStableFetch() throws Exception {
        String topic = Clients.topic("pending", 1);
        TopicPartition partition = new TopicPartition(topic, 0);
        try (KafkaProducer<String, String> producer = producer(topic); KafkaConsumer<String, String> consumer = Clients.consumer(topic)) {
            consumer.commitSync(Map.of(partition, new OffsetAndMetadata(1)));
            producer.beginTransaction();
            producer.sendOffsetsToTransaction(Map.of(partition, new OffsetAndMetadata(2)), consumer.groupMetadata());
            Suite.fails(TimeoutException.class, () -> consumer.committed(Set.of(partition), Duration.ofSeconds(1)));
            // The admin client does not require stable offsets by default.
            Suite.equal(1L, Clients.ADMIN.listConsumerGroupOffsets(topic).partitionsToOffsetAndMetadata().get().get(partition).offset());
            producer.commitTransaction();
            Suite.equal(2L, consumer.committed(Set.of(partition)).get(partition).offset());
        }
    }

    @Suite.Full
    public static void aFormerMemberCannotCommitOffsets() throws Exception {
        for (String protocol : List.of("classic", "consumer")) {
            String topic = Clients.topic("former-" + protocol, 1);
            Clients.fill(topic, 0, 1);
            ConsumerGroupMetadata stale;
            try (KafkaConsumer<String, String> consumer = Clients.consumer(topic, "group.protocol", protocol)) {
                consumer.subscribe(List.of(topic));
                Clients.poll(consumer, 1);
                stale = consumer.groupMetadata();
            }
            Suite.waitFor("an empty group", () -> ConsumerProtocol.memberIds(topic).isEmpty());
            try (KafkaProducer<String, String> producer = producer(topic)) {
                producer.beginTransaction();
                Map<TopicPartition, OffsetAndMetadata> offsets = Map.of(new TopicPartition(topic, 0), new OffsetAndMetadata(1));
                Suite.throwsError(CommitFailedException.class, () -> producer.sendOffsetsToTransaction(offsets, stale));
                producer.abortTransaction();
            }
        }
    }
}
