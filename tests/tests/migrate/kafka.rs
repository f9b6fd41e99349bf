//! Apache Kafka as the source, with transactions, ACLs, quotas and the consumer protocol.

use std::time::Duration;

use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::{AlterClientQuotasRequest, CreateAclsRequest};
use ottla_tests::broker::Broker;
use ottla_tests::client::text;
use ottla_tests::cluster::wait_for;
use ottla_tests::{installed, within};
use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};

use super::*;
use crate::connect::secure::{Kafka, SCRAM};

const WAIT: Duration = Duration::from_secs(120);
const PROPERTIES: &str = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
    super.users=User:ANONYMOUS\ntransaction.state.log.num.partitions=1\nlog.retention.ms=-1\n";

type Transactional = ThreadedProducer<DefaultProducerContext>;

/// Begins a transaction with the records that [`write`] writes.
fn begin(producer: &Transactional, letters: &str) {
    producer.begin_transaction().unwrap();
    for letter in letters.as_bytes().chunks(1) {
        let record = BaseRecord::to("orders").key(letter).payload(letter);
        producer.send(record.timestamp(letter[0].into())).unwrap();
    }
    producer.flush(WAIT).unwrap();
}

/// Lets the user `me` describe the topic `orders` and nothing else, and gives that user a quota.
async fn restrict(places: &Places) {
    let (topic, literal, describe, allow) = (2, 3, 8, 3);
    let acl = AclCreation::default()
        .with_resource_type(topic)
        .with_resource_name(text("orders"))
        .with_resource_pattern_type(literal)
        .with_principal(text("User:me"))
        .with_host(text("*"))
        .with_operation(describe)
        .with_permission_type(allow);
    let mut connection = places.any().await.unwrap();
    let request = CreateAclsRequest::default().with_creations(vec![acl]);
    assert_eq!(
        connection.call(2, &request).await.unwrap().results[0].error_code,
        0
    );
    let user = EntityData::default()
        .with_entity_type(text("user"))
        .with_entity_name(Some(text("me")));
    let rate = OpData::default()
        .with_key(text("producer_byte_rate"))
        .with_value(1e6);
    let entry = EntryData::default()
        .with_entity(vec![user])
        .with_ops(vec![rate]);
    let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);
    assert_eq!(
        connection.call(1, &request).await.unwrap().entries[0].error_code,
        0
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_and_permissions_of_real_kafka_full_only() {
    installed("kafka");
    within(1200, "migration from Kafka", async {
        let (kafka, target) = tokio::join!(Kafka::start(PROPERTIES), Broker::start());
        let (old, new) = (Places::of(&[kafka.plain]), Places::of(&[target.address]));
        let cluster = async || old.any().await.unwrap().metadata("orders").await.map_err(|e| e.to_string());
        wait_for("Kafka's metadata", cluster).await;
        create(&old, "orders", 1, &[]).await;
        restrict(&old).await;
        let mut client = ClientConfig::new();
        client.set("bootstrap.servers", kafka.plain.to_string());
        let mut config = client.clone();
        config.set("transactional.id", "shop").set("compression.type", "zstd");
        let producer: Transactional = config.set("transaction.timeout.ms", "600000").create().unwrap();
        producer.init_transactions(WAIT).unwrap();
        // Offsets: a b, commit, x y, abort, c, commit.
        for (letters, commits) in [("ab", true), ("xy", false), ("c", true)] {
            begin(&producer, letters);
            match commits {
                true => producer.commit_transaction(WAIT).unwrap(),
                false => producer.abort_transaction(WAIT).unwrap(),
            }
        }
        fill(&new, "orders", &[FOREVER], "abc").await;
        for (group, from, to) in [("middle", 3, 2), ("end", 8, 3)] {
            commit(&old, group, "orders", from).await;
            commit(&new, group, "orders", to).await;
        }
        // Kafka writes the last marker after it has acknowledged the commit.
        let passed = async || match verify(kafka.plain, target.address, &["--json"]) {
            run if run.code == 0 => Ok(run),
            run => Err(format!("{run:#?}")),
        };
        let run = wait_for("verify passes", passed).await;
        assert_eq!(run.json()["topics"][0]["source_records"], 3);
        begin(&producer, "d");
        let run = verify(kafka.plain, target.address, &["--json"]);
        assert_eq!(run.findings("difference", &["source_offset"]), ["open_transaction 8"]);

        client.set("group.id", "modern").set("group.protocol", "consumer");
        let consumer: BaseConsumer = client.set("auto.offset.reset", "earliest").create().unwrap();
        consumer.subscribe(&["orders"]).unwrap();
        let joined = async || consumer.poll(Duration::from_secs(1)).map(drop).ok_or("no record".to_owned());
        wait_for("the consumer reads", joined).await;
        let run = migrate(&["check", "--json", "--source", &kafka.plain.to_string()]);
        let keys = ["key", "protocol", "groups", "principals", "users", "entities"];
        let found = run.findings("difference", &keys);
        for expected in [
            "acls [User:me]",
            "broker_setting authorizer.class.name",
            "inherited_setting retention.ms",
            "listener SASL_SSL",
            "quotas [user=me]",
            "scram_users [me]",
        ] {
            assert!(found.contains(&expected.to_owned()), "{found:#?}");
        }
        assert!(!found.iter().any(|line| line.contains("modern")), "{found:#?}");
        // Ottla serves every group type that this Kafka offers.
        assert!(!run.findings("note", &[]).contains(&"features".to_owned()), "{run:#?}");
        assert!(run.findings("not_checked", &[]).is_empty(), "{run:#?}");

        let run = migrate(&["check", "--link", "--json", "--source", &kafka.plain.to_string()]);
        let notes = run.findings("note", &[]);
        for copied in ["acls", "inherited_setting", "quotas"] {
            assert!(notes.contains(&copied.to_owned()), "{run:#?}");
        }
        assert!(run.findings("difference", &[]).contains(&"scram_users".to_owned()));

        let file = kafka.path("client.properties");
        let properties = format!(
            "bootstrap.servers={}\nsecurity.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-512\nssl.truststore.location={}\n\
             sasl.jaas.config={SCRAM} \\\n  username=\"me\" \\\n  password=\"scram secret\";\n",
            kafka.sasl,
            kafka.path("ca.pem").display()
        );
        std::fs::write(&file, properties).unwrap();
        let restricted = ["--json", "--source-config", file.to_str().unwrap()];
        let run = migrate(&[&["check"], &restricted[..]].concat());
        let unread = ["acls", "broker_setting", "groups", "quotas", "scram_users", "topic_setting", "topics"];
        assert_eq!(run.findings("not_checked", &[]), unread);
        let actions = run.findings("not_checked", &["action"]);
        assert!(actions.iter().all(|line| line.contains(" Grant ")), "{run:#?}");
        assert_eq!(run.code, 2);
        let run = migrate(&[&["verify", "--target", &target.address.to_string()], &restricted[..]].concat());
        assert_eq!(run.findings("not_checked", &[]), ["groups", "records", "setting", "topics"]);
        assert!(run.code != 0 && !format!("{run:?}").contains("scram secret"));
    })
    .await;
}
