-- The tables that Flink needs to run ../fraud/rules/velocity.sql against Ottla.

-- Flink commits its alerts at each checkpoint.
SET 'execution.checkpointing.interval' = '5 s';
SET 'execution.checkpointing.dir' = 'file://${CHECKPOINTS}';
SET 'state.backend.type' = 'hashmap';

CREATE TABLE payments (
  payment STRING,
  ts TIMESTAMP_LTZ(3),
  card STRING,
  amount DECIMAL(12, 2),
  merchant STRING,
  country STRING,
  WATERMARK FOR ts AS ts - INTERVAL '${LATENESS_SECONDS}' SECOND
) WITH (
  'connector' = 'kafka',
  'topic' = '${PAYMENTS_TOPIC}',
  'properties.bootstrap.servers' = '${BOOTSTRAP_SERVERS}',
  'properties.group.id' = '${ALERTS_TOPIC}',
  'properties.isolation.level' = 'read_committed',
  'scan.startup.mode' = 'earliest-offset',
  -- Remove this line for a job that keeps running.
  'scan.bounded.mode' = 'latest-offset',
  'format' = 'json',
  'json.timestamp-format.standard' = 'ISO-8601'
);

CREATE TABLE alerts (
  payment STRING,
  ts TIMESTAMP_LTZ(3),
  card STRING,
  amount DECIMAL(12, 2),
  merchant STRING,
  country STRING,
  recent_payments BIGINT,
  recent_amount DECIMAL(38, 2)
) WITH (
  'connector' = 'kafka',
  'topic' = '${ALERTS_TOPIC}',
  'properties.bootstrap.servers' = '${BOOTSTRAP_SERVERS}',
  'sink.delivery-guarantee' = 'exactly-once',
  'sink.transactional-id-prefix' = '${ALERTS_TOPIC}',
  -- Flink's default of one hour exceeds the broker's transaction.max.timeout.ms.
  'properties.transaction.timeout.ms' = '900000',
  'format' = 'json',
  'json.timestamp-format.standard' = 'ISO-8601',
  'json.encode.decimal-as-plain-number' = 'true'
);
