//! SCRAM users and ACLs.

use std::net::SocketAddr;

use ottla_tests::client::code::TOPIC_AUTHORIZATION_FAILED as DENIED;
use ottla_tests::client::{ClientError, Connection};
use ottla_tests::places::Places;
use ottla_tests::security::{Login, Operation, Resource, Sasl, Scram, allowing, password};

const USERS: [(&str, Scram); 2] = [("alice", Scram::Sha256), ("bob", Scram::Sha512)];
const TOPICS: [&str; 2] = ["shop-orders", "shop-secrets"];
/// The error code of each user for each topic.
const ACCESS: [[i16; 2]; 2] = [[0, DENIED], [DENIED, 0]];
const OLD_PASSWORD: &str = "replaced";
const PREFIXED: i8 = 4;
const DENY: i8 = 2;

pub async fn write(places: &Places) {
    for topic in TOPICS {
        super::create_topic(places, topic).await;
    }
    let mut admin = places.any().await.expect("a connection");
    for (user, scram) in USERS {
        for password in [OLD_PASSWORD, &password(user)] {
            admin
                .set_scram_password(scram, user, password)
                .await
                .expect("a user");
        }
    }
    let acl = |user, topic| allowing(user, Operation::Describe, Resource::Topic(topic));
    let acls = [
        acl("alice", "shop-").with_resource_pattern_type(PREFIXED),
        acl("alice", TOPICS[1]).with_permission_type(DENY),
        acl("bob", TOPICS[0]),
        acl("bob", TOPICS[1]),
    ];
    admin.create_acls(&acls).await.expect("ACLs");
    admin
        .delete_acl(&acl("bob", TOPICS[0]))
        .await
        .expect("a deletion");
}

pub async fn check(listeners: &[SocketAddr]) {
    for listener in listeners {
        for ((user, scram), codes) in USERS.into_iter().zip(ACCESS) {
            let log_in = async |password: &str| {
                let login = Login::default().with_sasl(Sasl::scram(scram, user, password));
                Connection::open_as(*listener, &login).await
            };
            let mut connection = log_in(&password(user)).await.expect("a login");
            for (topic, code) in TOPICS.into_iter().zip(codes) {
                let metadata = connection.metadata(topic).await.expect("a response");
                assert_eq!(metadata.topics[0].error_code, code, "{user} on {topic}");
            }
            let error = log_in(OLD_PASSWORD).await.err();
            assert!(
                matches!(error, Some(ClientError::Login { .. })),
                "{error:?}"
            );
        }
    }
}
