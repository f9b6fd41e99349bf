use std::time::Duration;

use ottla_tests::broker::Broker;
use ottla_tests::client::{Connection, Topic};
use ottla_tests::security::ADMIN;
use ottla_tests::within;
use rdkafka::ClientConfig;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};

use super::Folder;

const WAIT: Duration = Duration::from_secs(60);
/// 2026-01-01T00:00:00Z
const START: i64 = 1_767_225_600_000;

const RULE: &str = "SELECT p.n, b.reason,
  COUNT(*) OVER (PARTITION BY p.card ORDER BY p.ts RANGE INTERVAL '1' HOUR PRECEDING) AS recent
FROM payments p LEFT JOIN blocklist b ON p.card = b.card";

#[tokio::test(flavor = "multi_thread")]
async fn a_range_of_committed_records_is_read_from_a_secured_broker() {
    within(300, "backtest of a topic", async {
        let (broker, security) = Broker::start_secured(&[]).await;
        let mut connection = Connection::open(broker.address).await.unwrap();
        for (name, partitions) in [("raw", 3), ("blocked", 1), ("listed", 1)] {
            let configs = &[("retention.ms", "-1")];
            let topic = Topic {
                name,
                partitions,
                configs,
            };
            connection.create_topic(topic).await.unwrap();
        }
        let mut config: ClientConfig = security.librdkafka_settings(ADMIN).into_iter().collect();
        config
            .set("bootstrap.servers", broker.address.to_string())
            .set("transactional.id", "t");
        let producer: ThreadedProducer<DefaultProducerContext> = config.create().unwrap();
        producer.init_transactions(WAIT).unwrap();
        // Payment n is at minute n, in partition n % 2. Partition 2 stays empty.
        let pay = |numbers: &[i64]| {
            producer.begin_transaction().unwrap();
            for n in numbers {
                let ts = START + n * 60_000;
                let value = format!(r#"{{"n":{n},"card":"c{}","ts":{ts}}}"#, n / 4);
                let record = BaseRecord::<(), _>::to("raw").payload(&value).timestamp(ts);
                producer.send(record.partition((n % 2) as i32)).unwrap();
            }
            producer.flush(WAIT).unwrap();
        };
        pay(&[0, 1, 2, 3, 4, 5]);
        for (key, value) in [
            ("c0", Some(r#"{"reason":"x"}"#)),
            ("c1", Some("corrected below")),
            ("c1", Some(r#"{"reason":"lost"}"#)),
            ("c0", None),
        ] {
            let mut record = BaseRecord::<str, str>::to("blocked").key(key);
            record.payload = value;
            producer.send(record).unwrap();
        }
        let listed = BaseRecord::<str, str>::to("listed").key("c1");
        producer.send(listed.payload("not JSON")).unwrap();
        producer.commit_transaction(WAIT).unwrap();
        pay(&[6, 7]);
        producer.abort_transaction(WAIT).unwrap();
        pay(&[8, 9]);

        let properties = std::fs::read_to_string(security.java_properties(ADMIN)).unwrap();
        let by_key = "SELECT p.n FROM payments p JOIN listed b ON p.card = b.card";
        let folder = Folder::with(&[
            ("rule.sql", RULE),
            ("key.sql", by_key),
            ("client.properties", &properties),
        ]);
        let run = |topic: &str, range: &str| {
            let address = broker.address;
            folder.run(&format!(
                "rule.sql --input payments=topic:{topic} --input blocklist=topic:blocked \
                 --bootstrap-server {address} --command-config client.properties{range}"
            ))
        };
        assert_eq!(
            run("raw", "")
                .ends(0, "read 6,")
                .rows("n recent reason _partition _offset"),
            "0 1 null 0 0; 1 2 null 1 0; 2 3 null 0 1; 3 4 null 1 1; 4 1 lost 0 2; 5 2 lost 1 2"
        );
        let by_time = run(
            "raw",
            " --from 2026-01-01T00:01:00Z --to 2026-01-01T00:04:00Z",
        );
        assert_eq!(by_time.ends(0, "read 3,").rows("n"), "1; 2; 3");
        let by_offset = run("raw", " --from 1 --to 2 --partition 1");
        assert_eq!(by_offset.ends(0, "read 1,").rows("n _topic"), "3 raw");
        run("raw", " --from 2030-01-01").ends(0, "it has no records");
        run("absent", "").ends(2, "topic absent: UnknownTopicOrPartition");
        let joined = folder.run(&format!(
            "key.sql --input payments=topic:raw --input listed=topic:listed \
             --bootstrap-server {} --command-config client.properties",
            broker.address
        ));
        assert_eq!(joined.ends(0, "read 6,").rows("n"), "4; 5");
        let committed = connection.committed("ottla-sql-backtest", "raw", 0).await;
        assert_eq!(committed.unwrap(), -1);
    })
    .await;
}
