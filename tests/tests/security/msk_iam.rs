//! IAM policies as ACLs on a real broker, and IAM logins at a stand-in for Amazon MSK (`tests/aws/msk/`).

use std::process::Command;

use kafka_protocol::messages::MetadataRequest;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use ottla_tests::broker::{Broker, binary, free_address};
use ottla_tests::client::{Connection, Topic, text};
use ottla_tests::cluster::wait_for;
use ottla_tests::security::Operation::{self, Describe, Read, Write};
use ottla_tests::security::{ADMIN, Sasl};
use ottla_tests::{installed, source_path, within};
use serde_json::json;

use crate::connect::search::{NOON_MS, topic};

const ARN: &str = "arn:aws:kafka:eu-west-1:111122223333";
const ROLE: &str = "arn:aws:iam::111122223333:role/shop";

#[tokio::test]
async fn a_role_with_a_token_gets_the_rights_of_its_policy() {
    within(180, "ottla access import-iam", async {
        let (broker, security) = Broker::start_secured(&[]).await;
        let topics = |names: &str| format!("{ARN}:topic/main/*/{names}");
        let policy = json!({"RoleName": "shop", "PolicyDocument": {"Statement": [
            {"Effect": "Allow", "Action": ["kafka-cluster:Connect", "kafka-cluster:*Cluster"], "Resource": "*"},
            {"Effect": "Allow", "Action": ["kafka-cluster:*Data", "kafka-cluster:DescribeTopic"],
             "Resource": [topics("shop.*"), topics("*.test"), format!("{ARN}:topic/other/*")]},
            {"Effect": "Allow", "Action": "kafka-cluster:ReadData", "Resource": topics("billing")},
            {"Effect": "Allow", "Action": "kafka-cluster:*Group", "Resource": format!("{ARN}:group/main/*")},
            {"Effect": "Deny", "Action": "kafka-cluster:WriteData", "Resource": topics("shop.prices")},
            {"Effect": "Deny", "Action": "kafka-cluster:DescribeTopic", "Resource": topics("shop.cards*")},
        ]}});
        let imported = Command::new(binary())
            .args(["access", "import-iam", "--user", ROLE])
            .args(["--cluster-arn", &format!("{ARN}:cluster/main/1a2b-1")])
            .arg(security.write("policy.json", policy.to_string()))
            .output()
            .unwrap();
        let report = String::from_utf8_lossy(&imported.stderr);
        assert_eq!(imported.status.code(), Some(1), "{report}");
        for part in ["AlterCluster", "\"*.test\"", "ReadData on topic \"billing\""] {
            assert!(report.contains(part), "{report}");
        }
        let applied = Command::new(binary())
            .args(["access", "apply", &security.write("users.json", &imported.stdout)])
            .args(["--bootstrap-server", &broker.address.to_string()])
            .args(["--command-config", &security.java_properties(ADMIN)])
            .output()
            .unwrap();
        assert!(applied.status.success(), "{applied:?}");

        let mut admin = security.connect(broker.address, ADMIN).await;
        let login = security.tls().with_sasl(Sasl::Bearer(security.signing_key.token(ROLE)));
        let rights: [(&str, &[Operation]); 5] = [
            ("shop.orders", &[Read, Write, Describe]),
            ("shop.prices", &[Read, Describe]),
            ("shop.cards.eu", &[]),
            ("billing", &[]),
            ("a.test", &[]),
        ];
        for (name, operations) in rights {
            admin.create_topic(Topic { name, partitions: 1, configs: &[] }).await.unwrap();
            let topic = MetadataRequestTopic::default().with_name(Some(text(name).into()));
            let request = MetadataRequest::default()
                .with_topics(Some(vec![topic]))
                .with_include_topic_authorized_operations(true);
            let expected: i32 = operations.iter().map(|op| 1 << *op as i32).sum();
            wait_for(name, async || {
                let mut role = Connection::open_as(broker.address, &login).await.unwrap();
                let topic = role.call(12, &request).await.unwrap().topics.remove(0);
                match topic.topic_authorized_operations.max(0) == expected {
                    true => Ok(()),
                    false => Err(format!("{topic:?}")),
                }
            })
            .await;
        }
    })
    .await;
}

async fn log_in(arguments: &[&str]) {
    let broker = Broker::start_with(&[("group.initial.rebalance.delay.ms", "0")]).await;
    topic(broker.address, "events", &[(None, Some("{}"), NOON_MS)]).await;
    let output = Command::new(installed("msk-signer").join("bin/python"))
        .args(["-B".as_ref(), source_path("aws/msk/logins.py").as_os_str()])
        .arg(binary())
        .arg(broker.address.to_string())
        .args(arguments)
        .output()
        .unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
}

#[tokio::test]
async fn commands_sign_as_the_python_library_does() {
    log_in(&["commands"]).await;
}

#[tokio::test]
async fn workers_sign_only_for_their_own_brokers_full_only() {
    log_in(&["workers", &free_address().port().to_string()]).await;
}

#[tokio::test]
async fn a_link_signs_with_the_identity_of_its_broker() {
    log_in(&["link", &free_address().port().to_string()]).await;
}

#[tokio::test]
async fn signatures_equal_those_of_the_java_library_full_only() {
    log_in(&["java", installed("msk-iam-auth").to_str().unwrap()]).await;
}
