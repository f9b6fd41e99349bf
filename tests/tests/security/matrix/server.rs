//! A secured broker for tests that also run against Apache Kafka.

use std::net::{Ipv4Addr, SocketAddr};

use kafka_protocol::messages::DescribeAclsRequest;
use kafka_protocol::messages::create_acls_request::AclCreation;
use ottla_tests::broker::{Broker, free_address};
use ottla_tests::client::Connection;
use ottla_tests::cluster::wait_for;
use ottla_tests::security::{ADMIN, Security};

use crate::connect::secure::Kafka;

const SETTINGS: &[(&str, &str)] = &[
    ("listener.name.ssl.ssl.client.auth", "required"),
    ("ssl.principal.mapping.rules", "RULE:^CN=(.*)$/$1/"),
    ("connection.failed.authentication.delay.ms", "0"),
    ("transaction.state.log.num.partitions", "1"),
    ("transaction.state.log.replication.factor", "1"),
    ("share.coordinator.state.topic.num.partitions", "1"),
    ("share.coordinator.state.topic.replication.factor", "1"),
    ("share.coordinator.state.topic.min.isr", "1"),
];

/// Whether [`Server::start`] starts Apache Kafka.
pub fn is_kafka() -> bool {
    std::env::var_os("OTTLA_SECURED_REFERENCE").is_some()
}

pub struct Server {
    pub security: Security,
    /// The SASL_SSL listener.
    pub sasl: SocketAddr,
    /// The listener that requires a client certificate. Its common name is the user.
    pub mutual_tls: SocketAddr,
    _process: Box<dyn std::any::Any>,
}

impl Server {
    pub async fn start(overrides: &[(&str, &str)]) -> Server {
        let security = Security::generate();
        let settings = SETTINGS.iter().chain(overrides).copied();
        if is_kafka() {
            return Server::start_kafka(security, settings).await;
        }
        let (mut broker, mutual_tls) = (Broker::prepare(&[]), free_address());
        broker.secure(&security);
        broker.set(
            "listeners",
            &format!("{},SSL://{mutual_tls}", broker.listener()),
        );
        broker.set_all(settings);
        broker.restart().await;
        Server {
            security,
            sasl: broker.address,
            mutual_tls,
            _process: Box::new(broker),
        }
    }

    async fn start_kafka(
        security: Security,
        settings: impl Iterator<Item = (&str, &str)>,
    ) -> Server {
        // Kafka talks to itself in plaintext. It reads a JWKS file only if a system property allows that, so it keeps its
        // default validator, which refuses all signed tokens.
        let mut properties = format!(
            "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
             super.users=User:{ADMIN};User:ANONYMOUS\n"
        );
        let mut keys = security.tls_settings(Ipv4Addr::LOCALHOST.into());
        keys.extend(security.sasl_settings("SASL_SSL"));
        keys.retain(|(key, _)| !key.ends_with("callback.handler.class"));
        properties.extend(keys.iter().map(|(key, value)| format!("{key}={value}\n")));
        properties.extend(settings.map(|(key, value)| format!("{key}={value}\n")));
        let kafka = Kafka::start(&properties).await;
        for address in [kafka.sasl, kafka.tls] {
            let opened = async || Connection::open(address).await.map_err(|e| e.to_string());
            wait_for("Kafka's listeners", opened).await;
        }
        Server {
            security,
            sasl: kafka.sasl,
            mutual_tls: kafka.tls,
            _process: Box::new(kafka),
        }
    }

    /// A connection of a user of the PLAIN mechanism.
    pub async fn connect(&self, user: &str) -> Connection {
        self.security.connect(self.sasl, user).await
    }

    /// Creates ACLs that do not exist yet, and waits until the broker applies them.
    pub async fn grant(&self, acls: &[AclCreation]) {
        let mut admin = self.connect(ADMIN).await;
        let expected = acl_count(&mut admin).await + acls.len();
        admin.create_acls(acls).await.unwrap();
        self.wait_for_acls(expected).await;
    }

    pub async fn wait_for_acls(&self, expected: usize) {
        let applied = async || match acl_count(&mut self.connect(ADMIN).await).await {
            count if count == expected => Ok(()),
            count => Err(format!("{count} of {expected}")),
        };
        wait_for("the ACLs are applied", applied).await;
    }
}

/// The filter that matches all ACLs.
pub fn all_acls() -> DescribeAclsRequest {
    const ANY: i8 = 1;
    DescribeAclsRequest::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY)
}

pub async fn acl_count(admin: &mut Connection) -> usize {
    let response = admin.call(3, &all_acls()).await.unwrap();
    assert_eq!(response.error_code, 0);
    response.resources.iter().map(|r| r.acls.len()).sum()
}
