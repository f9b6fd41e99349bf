//! Every API that the broker advertises, against callers who must be refused. `matrix/probes.txt` holds the requests and
//! Kafka's error codes. An advertised version without a probe fails the tests.

mod notation;
mod response;
pub mod server;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use bytes::Bytes;
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::{
    AlterClientQuotasRequest, ApiKey, FindCoordinatorRequest, InitProducerIdRequest,
};
use ottla_tests::batch::{Batch, Record, now_ms};
use ottla_tests::client::{ClientError, Connection, Topic, checked, code, text};
use ottla_tests::places::settled;
use ottla_tests::security::{
    ADMIN, Authority, Login, Operation, Resource, Sasl, Scram, SigningKey, allowing,
};
use ottla_tests::within;
use tokio::task::JoinSet;
use uuid::Uuid;

use notation::{Names, Probe, probes};
use response::{Response, contains};
use server::{Server, is_kafka};

const TEST_SECONDS: u64 = 900;
const PREFIXED: i8 = 4;
/// The start of every name that a user without ACLs must not learn.
const SECRET: &str = "secret-";
/// The first versions of these APIs are advertised for old clients' sake, and always fail.
const FIRST_SERVED: [(ApiKey, i16); 4] = [
    (ApiKey::Produce, 3),
    (ApiKey::Fetch, 4),
    (ApiKey::OffsetCommit, 1),
    (ApiKey::OffsetFetch, 1),
];

/// As long as the names that [`populate`] creates.
const MISSING: Names = Names {
    topic: "secret-topic-2",
    topic_id: Uuid::from_u128(u128::MAX / 7),
    group: "secret-group-2",
    txn: "secret-txn-2",
    user: "secret-user-2",
    producer: (4711, 0),
};

/// Each probe, with the versions of it that the broker serves.
async fn matrix(server: &Server) -> Vec<(Probe, Vec<i16>)> {
    let advertised = server.connect(ADMIN).await.api_versions().await.unwrap();
    let mut matrix: Vec<_> = probes().into_iter().map(|p| (p, Vec::new())).collect();
    for api in advertised.api_keys {
        let first = FIRST_SERVED.iter().find(|(k, _)| *k as i16 == api.api_key);
        for version in api.min_version.max(first.map_or(0, |(_, v)| *v))..=api.max_version {
            let mut is_probed = false;
            for (probe, versions) in &mut matrix {
                if probe.api == api.api_key && probe.versions.contains(&version) {
                    versions.push(version);
                    is_probed = true;
                }
            }
            let key = api.api_key;
            assert!(is_probed || is_kafka(), "API {key} v{version} has no probe");
        }
    }
    for (probe, versions) in &matrix {
        assert!(!versions.is_empty(), "line {} is never used", probe.line);
    }
    matrix
}

fn lowest_and_highest(versions: &[i16]) -> BTreeSet<i16> {
    [versions[0], versions[versions.len() - 1]].into()
}

/// Creates a topic with a record, groups with an offset, a transactional id, and a user with a quota and an ACL.
async fn populate(server: &Server) -> Names {
    let (topic, group) = ("secret-topic-1", "secret-group-1");
    let (txn, user) = ("secret-txn-1", "secret-user-1");
    let mut admin = server.connect(ADMIN).await;
    let new_topic = Topic {
        name: topic,
        partitions: 1,
        configs: &[],
    };
    let topic_id = admin.create_topic(new_topic).await.unwrap();
    let batch = Batch::plain(vec![Record::of("secret-record", now_ms())]).encode();
    let producer = settled("the set-up", async || {
        let mut admin = server.connect(ADMIN).await;
        let produced = admin.produce(topic, 0, batch.clone()).await?;
        checked("Produce", produced.error_code, ())?;
        admin.find_coordinator(group).await?;
        admin.commit(group, topic, 0, 1).await?;
        admin.commit("secret-group-idle", topic, 0, 1).await?;
        let find = FindCoordinatorRequest::default().with_key(text(txn));
        admin.call(3, &find.with_key_type(1)).await?;
        let init = InitProducerIdRequest::default()
            .with_transactional_id(Some(text(txn).into()))
            .with_transaction_timeout_ms(60_000);
        let response = admin.call(4, &init).await?;
        let producer = (response.producer_id.0, response.producer_epoch);
        checked("InitProducerId", response.error_code, producer)
    });
    let producer = producer.await;
    let created = admin.set_scram_password(Scram::Sha256, user, "password");
    created.await.unwrap();
    let entity = EntityData::default()
        .with_entity_type(text("user"))
        .with_entity_name(Some(text(user)));
    let rate = OpData::default().with_key(text("producer_byte_rate"));
    let entry = EntryData::default()
        .with_entity(vec![entity])
        .with_ops(vec![rate.with_value(1e6)]);
    let quota = AlterClientQuotasRequest::default().with_entries(vec![entry]);
    assert_eq!(
        admin.call(1, &quota).await.unwrap().entries[0].error_code,
        0
    );
    let acl = allowing(user, Operation::Read, Resource::Topic(topic));
    server.grant(&[acl]).await;
    Names {
        topic,
        topic_id,
        group,
        txn,
        user,
        producer,
    }
}

async fn exchange(connection: &mut Connection, frame: &[u8]) -> Result<Bytes, ClientError> {
    connection.write(frame).await?;
    connection.read_frame().await
}

async fn ask(connection: &mut Connection, probe: &Probe, version: i16, names: &Names) -> Response {
    let frame = exchange(connection, &probe.frame(version, names)).await;
    let frame = frame.unwrap_or_else(|error| panic!("{}: {error}", label(probe, version)));
    Response::new(probe.api, version, frame, names.topic_id)
}

fn label(probe: &Probe, version: i16) -> String {
    format!("{} v{version} (line {})", probe.name, probe.line)
}

/// What the super user sees of the resources that the probes try to change or create.
async fn observe(server: &Server, matrix: &[(Probe, Vec<i16>)], names: &Names) -> Vec<String> {
    let (mut admin, mut state) = (server.connect(ADMIN).await, Vec::new());
    for (probe, versions) in matrix.iter().filter(|(probe, _)| probe.has("observes")) {
        for names in [names, &MISSING] {
            let response = ask(&mut admin, probe, versions[versions.len() - 1], names).await;
            assert!(!response.is_denied(), "line {}", probe.line);
            state.push(response.decoded.unwrap());
        }
    }
    state
}

async fn assert_unchanged(
    server: &Server,
    matrix: &[(Probe, Vec<i16>)],
    names: &Names,
    before: &[String],
) {
    for (before, after) in before.iter().zip(observe(server, matrix, names).await) {
        assert_eq!(*before, after);
    }
}

/// The body with the given names replaced by the missing ones.
fn as_if_missing(body: &[u8], names: &Names) -> Vec<u8> {
    let mut body = body.to_vec();
    for word in ["TOPIC", "TOPIC_ID", "GROUP", "TXN", "USER"] {
        let (old, new) = (names.value(word), MISSING.value(word));
        while let Some(at) = body.windows(old.len()).position(|bytes| bytes == old) {
            body[at..at + new.len()].copy_from_slice(new);
        }
    }
    body
}

/// The first secret name in the response that the request did not contain.
fn leak(request: &[u8], response: &[u8]) -> Option<String> {
    let starts = (0..response.len()).filter(|at| response[*at..].starts_with(SECRET.as_bytes()));
    // Eleven bytes tell the kinds of names apart.
    let mut found = starts.map(|at| &response[at..response.len().min(at + 11)]);
    let leaked = found.find(|name| !contains(request, name))?;
    Some(String::from_utf8_lossy(leaked).into_owned())
}

/// Returns the differences from what the probes expect.
async fn without_acls(server: &Server, matrix: &[(Probe, Vec<i16>)], names: &Names) -> Vec<String> {
    let (mut alice, mut problems) = (server.connect("alice").await, Vec::new());
    // After a login, a handshake starts another one.
    for (probe, versions) in matrix
        .iter()
        .filter(|m| m.0.api != ApiKey::SaslHandshake as i16)
    {
        for &version in versions {
            let mut problem = |what| problems.push(format!("{}: {what}", label(probe, version)));
            let existing = ask(&mut alice, probe, version, names).await;
            let missing = ask(&mut alice, probe, version, &MISSING).await;
            let if_missing = if probe.has("missing") {
                "missing"
            } else {
                "denied"
            };
            for (response, key) in [(&existing, "denied"), (&missing, if_missing)] {
                let (found, expected) = (&response.errors, &probe.codes(key, version));
                if found != expected {
                    problem(format!("{key}: errors {found:?}, not {expected:?}"));
                }
            }
            if let Some(name) = leak(&probe.frame(version, names), &existing.body) {
                problem(format!("reveals {name}"));
            }
            // Kafka's messages quote the position in the request's buffer.
            if !is_kafka()
                && existing.errors == missing.errors
                && as_if_missing(&existing.body, names) != missing.body
            {
                problem(format!(
                    "{:?} differs from {:?}",
                    existing.body, missing.body
                ));
            }
        }
    }
    problems
}

/// The ACL of an entry such as `topic:Read`. It covers all secret names of its type.
fn acl(user: &str, need: &str) -> AclCreation {
    use Operation::*;
    let (resource, operation) = need.split_once(':').unwrap();
    let operations = [
        Read,
        Write,
        Create,
        Delete,
        Alter,
        Describe,
        ClusterAction,
        DescribeConfigs,
        AlterConfigs,
        IdempotentWrite,
    ];
    let named = |known: &Operation| format!("{known:?}") == operation;
    let operation = operations.into_iter().find(named).expect(need);
    let resource = match resource {
        "cluster" => return allowing(user, operation, Resource::Cluster),
        "topic" => Resource::Topic(SECRET),
        "group" => Resource::Group(SECRET),
        "txn" => Resource::TransactionalId(SECRET),
        _ => panic!("unknown resource in {need}"),
    };
    allowing(user, operation, resource).with_resource_pattern_type(PREFIXED)
}

/// A user's ACLs, and the entry of `needs` that the user lacks, if any.
type Case<'a> = (Vec<&'a str>, Option<&'a str>);

/// For each ACL that the probe needs, a user who lacks only that one. Then a user who has them all.
fn cases(probe: &Probe, version: i16) -> Vec<Case<'_>> {
    let needs = probe.words("needs", version);
    let lacked = needs.iter().copied().map(Some).chain([None]);
    let case = |lacked| {
        let held = needs.iter().filter(|need| Some(**need) != lacked);
        let held = held.map(|need| need.split('=').next().unwrap());
        (held.collect(), lacked)
    };
    lacked.map(case).collect()
}

/// Returns the differences from what the probes expect.
async fn with_acls(server: &Server, matrix: &[(Probe, Vec<i16>)], names: &Names) -> Vec<String> {
    let matrix = || matrix.iter().filter(|(probe, _)| probe.has("needs"));
    let all = matrix().flat_map(|(probe, versions)| cases(probe, versions[0]));
    let sets: BTreeSet<_> = all.map(|(held, _)| held).collect();
    let (mut users, mut acls) = (BTreeMap::new(), Vec::new());
    for (number, held) in sets.into_iter().enumerate() {
        let user = format!("user{number}");
        acls.extend(held.iter().map(|need| acl(&user, need)));
        let identity = server.security.authority.issue(&format!("CN={user}"), &[]);
        let login = server.security.tls().with_certificate(&identity);
        let connection = Connection::open_as(server.mutual_tls, &login).await;
        users.insert(held, connection.unwrap());
    }
    server.grant(&acls).await;

    let mut problems = Vec::new();
    for (probe, versions) in matrix() {
        for version in lowest_and_highest(versions) {
            for (held, lacked) in cases(probe, version) {
                let response = ask(users.get_mut(&held).unwrap(), probe, version, names).await;
                let listed = probe.words("lists", version);
                let lists = |word: &&str| contains(&response.body, names.value(word));
                let is_expected = match lacked.map(|need| need.split_once('=')) {
                    // A listing is proof enough, and its sizes may look like error codes.
                    None if response.decoded.is_none() && !listed.is_empty() => {
                        listed.iter().all(lists)
                    }
                    None => !response.is_denied() && listed.iter().all(lists),
                    Some(None) => !listed.iter().any(lists),
                    Some(Some((_, code))) => response.errors == [code.parse().unwrap()].into(),
                };
                if !is_expected {
                    let (label, errors) = (label(probe, version), response.errors);
                    problems.push(format!("{label}: with {held:?}: errors {errors:?}"));
                }
            }
        }
    }
    problems
}

#[tokio::test]
async fn every_api_needs_exactly_the_acls_that_it_needs_in_kafka() {
    within(TEST_SECONDS, "the ACL matrix", async {
        let server = Server::start(&[("auto.create.topics.enable", "true")]).await;
        let (names, matrix) = (populate(&server).await, matrix(&server).await);
        let before = observe(&server, &matrix, &names).await;
        let mut problems = without_acls(&server, &matrix, &names).await;
        assert_unchanged(&server, &matrix, &names, &before).await;
        problems.extend(with_acls(&server, &matrix, &names).await);
        assert!(problems.is_empty(), "{}", problems.join("\n"));
    })
    .await;
}

/// A caller who claims to be the super user, and cannot prove it.
#[derive(Clone)]
struct Stranger {
    name: &'static str,
    address: SocketAddr,
    tls: Login,
    sasl: Option<Sasl>,
}

impl Stranger {
    /// Ignores a failed login and sends the request. Returns the response, unless the broker closes the connection.
    async fn send(&self, frame: &[u8]) -> Option<Bytes> {
        let attempt = async {
            let mut connection = Connection::open_as(self.address, &self.tls).await?;
            if let Some(sasl) = &self.sasl {
                let failed = code::SASL_AUTHENTICATION_FAILED;
                let login = connection.log_in(sasl).await;
                let is_refused =
                    matches!(login, Err(ClientError::Login { code, .. }) if code == failed);
                assert!(is_refused, "{}: {login:?}", self.name);
            }
            exchange(&mut connection, frame).await
        };
        match attempt.await {
            Err(error) if error.is_disconnect() => None,
            response => Some(response.expect(self.name)),
        }
    }
}

fn strangers(server: &Server) -> [Stranger; 6] {
    let Server { security, .. } = server;
    let with_sasl = |name, sasl| Stranger {
        name,
        address: server.sasl,
        tls: security.tls(),
        sasl,
    };
    let with_tls = |name, tls| Stranger {
        name,
        address: server.mutual_tls,
        tls,
        sasl: None,
    };
    let subject = format!("CN={ADMIN}");
    let expired = security.authority.issue_expired(&subject, &[]);
    let foreign = Authority::new("Ottla test CA").issue(&subject, &[]);
    let forged = SigningKey::es256("first").token(ADMIN);
    [
        with_sasl("no login", None),
        with_sasl("wrong password", Some(Sasl::plain(ADMIN, "guess"))),
        with_sasl("forged token", Some(Sasl::Bearer(forged))),
        with_tls("no certificate", security.tls()),
        with_tls("expired", security.tls().with_certificate(&expired)),
        with_tls("foreign", security.tls().with_certificate(&foreign)),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn no_api_answers_a_caller_who_has_not_logged_in() {
    within(TEST_SECONDS, "the login matrix", async {
        let server = Server::start(&[("auto.create.topics.enable", "true")]).await;
        let (names, matrix) = (populate(&server).await, matrix(&server).await);
        let before = observe(&server, &matrix, &names).await;
        // The lowest and the highest version of each API.
        let mut frames = BTreeMap::new();
        for (probe, versions) in &matrix {
            for version in lowest_and_highest(versions) {
                let frame = || probe.frame(version, &names);
                let of_api = frames.entry(probe.api).or_insert_with(BTreeMap::new);
                of_api.entry(version).or_insert_with(frame);
            }
        }
        let mut callers = JoinSet::new();
        for stranger in strangers(&server) {
            let frames = frames.clone();
            callers.spawn(async move {
                let mut answered = BTreeSet::new();
                for (key, frames) in frames {
                    let versions: Vec<i16> = frames.keys().copied().collect();
                    for version in lowest_and_highest(&versions) {
                        if let Some(response) = stranger.send(&frames[&version]).await {
                            assert_eq!(leak(&[], &response), None);
                            answered.insert(key);
                        }
                    }
                }
                (stranger.name, answered)
            });
        }
        for (name, answered) in callers.join_all().await {
            let before_login = [ApiKey::SaslHandshake as i16, ApiKey::ApiVersions as i16];
            let expected = if name == "no login" {
                &before_login[..]
            } else {
                &[]
            };
            assert_eq!(Vec::from_iter(answered), expected, "{name}");
        }
        assert_unchanged(&server, &matrix, &names, &before).await;
    })
    .await;
}
