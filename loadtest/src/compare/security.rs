//! `--security`, `--acls` and `--quota-bytes`: the same certificate, users, ACLs and quota for every contender.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::{AlterClientQuotasRequest, CreateAclsRequest, DescribeAclsRequest};
use kafka_protocol::protocol::{Decodable, Request, StrBytes};

use super::broker::START_TIMEOUT_MS;
use super::cluster::Node;
use crate::args::{CompareArgs, Protocol};
use crate::client::access::{Access, QUEUE_KBYTES, parse_properties};
use crate::client::connection::Connection;
use crate::client::{CLIENT_ID, version};
use crate::error::{LoadError, Result};

/// The super user. Brokers log in to each other with it.
const ADMIN: &str = "admin";
/// The user of the measured clients.
const USER: &str = "loadtest";
const LOGIN_MODULE: &str = "org.apache.kafka.common.security.plain.PlainLoginModule";
const AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
/// Pinned, so that the brokers' preferences do not decide the result.
const CIPHER_SUITE: &str = "TLS_AES_256_GCM_SHA384";

/// Kafka's codes of resource types, pattern types, operations and permissions.
const TOPIC: i8 = 2;
const GROUP: i8 = 3;
const TRANSACTIONAL_ID: i8 = 5;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const ALL: i8 = 2;
const READ: i8 = 3;
const WRITE: i8 = 4;
const ALLOW: i8 = 3;
/// Kafka's controller refuses more than 10,000 records at once.
const ACLS_PER_REQUEST: usize = 1_000;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub struct Security {
    pub protocol: Protocol,
    /// The access of the super user.
    pub admin: Access,
    /// The properties of the measured clients.
    pub client_config: PathBuf,
    /// Lines of `server.properties`.
    pub broker_properties: Vec<String>,
    acls: Option<u32>,
    quota_bytes: Option<u64>,
}

impl Security {
    /// Writes a certificate and the clients' properties into `folder`.
    pub fn generate(args: &CompareArgs, folder: &Path) -> Result<Security> {
        let protocol = args.security;
        let password = uuid::Uuid::new_v4().to_string();
        let login =
            |user| format!(r#"{LOGIN_MODULE} required username="{user}" password="{password}""#);
        let mut broker = Vec::new();
        let mut client = vec![format!("security.protocol={}", protocol.name())];
        if protocol == Protocol::SaslSsl {
            let (key_store, certificate) = certificate(folder)?;
            client.push("ssl.truststore.type=PEM".into());
            client.push(format!("ssl.truststore.location={}", certificate.display()));
            broker.extend_from_slice(&client[1..]);
            broker.push("ssl.keystore.type=PEM".into());
            broker.push(format!("ssl.keystore.location={}", key_store.display()));
            broker.push(format!("ssl.cipher.suites={CIPHER_SUITE}"));
        }
        if protocol != Protocol::Plaintext {
            let name = protocol.name();
            broker.push(format!("inter.broker.listener.name={name}"));
            broker.push("sasl.enabled.mechanisms=PLAIN".into());
            broker.push("sasl.mechanism.inter.broker.protocol=PLAIN".into());
            broker.push("sasl.mechanism.controller.protocol=PLAIN".into());
            let users = format!(r#"user_{ADMIN}="{password}" user_{USER}="{password}""#);
            for listener in [name.to_lowercase().as_str(), "controller"] {
                let key = format!("listener.name.{listener}.plain.sasl.jaas.config");
                broker.push(format!("{key}={} {users};", login(ADMIN)));
            }
            client.push("sasl.mechanism=PLAIN".into());
        }
        if args.acls.is_some() {
            broker.push(format!("authorizer.class.name={AUTHORIZER}"));
            broker.push(format!("super.users=User:{ADMIN}"));
        }
        if let Some(bytes) = args.quota_bytes {
            // Two seconds of records, so that the producer can empty its queue when the run ends.
            client.push(format!("{QUEUE_KBYTES}={}", (bytes / 512).min(1 << 20)));
        }
        let properties =
            |user| format!("{}\nsasl.jaas.config={};\n", client.join("\n"), login(user));
        let client_config = folder.join("client.properties");
        write(&client_config, properties(USER).as_bytes())?;
        Ok(Security {
            protocol,
            admin: Access::new(&parse_properties(&properties(ADMIN)))?,
            client_config,
            broker_properties: broker,
            acls: args.acls,
            quota_bytes: args.quota_bytes,
        })
    }

    /// Creates the quota and the ACLs, and waits until every broker has the ACLs.
    pub async fn apply(&self, nodes: &[Node]) -> Result<()> {
        let mut admin = Connection::open(&self.admin, &nodes[0].client).await?;
        if let Some(bytes) = self.quota_bytes {
            set_quota(&mut admin, bytes).await?;
        }
        let Some(count) = self.acls else {
            return Ok(());
        };
        for batch in acls(count).chunks(ACLS_PER_REQUEST) {
            let request = CreateAclsRequest::default().with_creations(batch.to_vec());
            let response = call(&mut admin, version::CREATE_ACLS, &request).await?;
            for result in response.results {
                LoadError::check(result.error_code, || "creating ACLs".to_string())?;
            }
        }
        for node in nodes {
            wait_for_last_acl(&mut Connection::open(&self.admin, &node.client).await?).await?;
        }
        Ok(())
    }
}

/// A self-signed certificate for loopback. Returns the key store and the certificate.
fn certificate(folder: &Path) -> Result<(PathBuf, PathBuf)> {
    let (key_store, certificate) = (folder.join("broker.pem"), folder.join("ca.pem"));
    let output = Command::new("openssl")
        .args("req -x509 -newkey rsa:2048 -nodes -days 30 -subj /CN=broker -keyout -".split(' '))
        .args(["-addext", "subjectAltName=IP:127.0.0.1", "-out"])
        .arg(&certificate)
        .output()
        .map_err(|cause| LoadError::system("cannot start openssl", cause))?;
    if !output.status.success() {
        let cause = String::from_utf8_lossy(&output.stderr);
        return Err(LoadError::Usage(format!("openssl failed: {cause}")));
    }
    let public = fs::read(&certificate)
        .map_err(|cause| LoadError::system("cannot read the new certificate", cause))?;
    write(&key_store, &[output.stdout, public].concat())?;
    Ok((key_store, certificate))
}

fn write(path: &Path, contents: &[u8]) -> Result<()> {
    fs::write(path, contents)
        .map_err(|cause| LoadError::system(format!("cannot write {}", path.display()), cause))
}

/// Literal and prefixed ACLs of 100 users on other topics, followed by the three that the measured user needs.
fn acls(count: u32) -> Vec<AclCreation> {
    let allow = |user: &str, resource, name: String, pattern, operation| {
        AclCreation::default()
            .with_principal(format!("User:{user}").into())
            .with_host(StrBytes::from_static_str("*"))
            .with_resource_type(resource)
            .with_resource_name(name.into())
            .with_resource_pattern_type(pattern)
            .with_operation(operation)
            .with_permission_type(ALLOW)
    };
    let own = [
        allow(USER, TOPIC, "loadtest-".into(), PREFIXED, ALL),
        allow(USER, GROUP, "*".into(), LITERAL, ALL),
        allow(USER, TRANSACTIONAL_ID, "*".into(), LITERAL, ALL),
    ];
    // The names sort on both sides of the measured topic's, and share its prefix.
    let others = (own.len() as u32..count).map(|n| {
        let prefix = ["audit", "loadtest", "payments"][n as usize % 3];
        let pattern = if n % 4 == 0 { PREFIXED } else { LITERAL };
        let operation = if n % 5 < 2 { WRITE } else { READ };
        let user = format!("service-{}", n % 100);
        allow(&user, TOPIC, format!("{prefix}-{n}"), pattern, operation)
    });
    others.chain(own).collect()
}

async fn wait_for_last_acl(broker: &mut Connection) -> Result<()> {
    let request = DescribeAclsRequest::default()
        .with_resource_type_filter(TRANSACTIONAL_ID)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(LITERAL)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ALL)
        .with_permission_type(ALLOW);
    let deadline = Instant::now() + Duration::from_millis(START_TIMEOUT_MS);
    while Instant::now() < deadline {
        let response = call(broker, version::DESCRIBE_ACLS, &request).await?;
        LoadError::check(response.error_code, || "describing ACLs".to_string())?;
        if !response.resources.is_empty() {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let address = &broker.address;
    Err(LoadError::Timeout(format!(
        "{address} does not get the ACLs"
    )))
}

async fn set_quota(admin: &mut Connection, bytes: u64) -> Result<()> {
    let entity = EntityData::default()
        .with_entity_type(StrBytes::from_static_str("client-id"))
        .with_entity_name(Some(StrBytes::from_static_str(CLIENT_ID)));
    let rate = OpData::default()
        .with_key(StrBytes::from_static_str("producer_byte_rate"))
        .with_value(bytes as f64);
    let entry = EntryData::default()
        .with_entity(vec![entity])
        .with_ops(vec![rate]);
    let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);
    let response = call(admin, version::ALTER_CLIENT_QUOTAS, &request).await?;
    let mut codes = response.entries.iter().map(|entry| entry.error_code);
    codes.try_for_each(|code| LoadError::check(code, || "setting the quota".to_string()))
}

/// Decodes without checking lengths first, because the harness started these brokers itself.
async fn call<R: Request>(
    broker: &mut Connection,
    version: i16,
    request: &R,
) -> Result<R::Response> {
    let mut body = broker.request(version, request).await?.freeze();
    R::Response::decode(&mut body, version).map_err(|error| LoadError::Malformed {
        address: broker.address.clone(),
        what: error.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn there_are_as_many_distinct_acls_as_asked_for() {
        for count in [3, 4, 10_000] {
            let acls = acls(count);
            let distinct = acls
                .iter()
                .map(|acl| (acl.resource_type, &acl.resource_name));
            assert_eq!(distinct.collect::<BTreeSet<_>>().len(), count as usize);
            assert_eq!(acls[acls.len() - 1].resource_type, TRANSACTIONAL_ID);
        }
    }
}
