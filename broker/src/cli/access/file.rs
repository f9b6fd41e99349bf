//! The JSON file of `ottla access apply`: users with the source of their passwords and their ACLs, quotas and topics.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read;
use std::path::Path;

use ottla_admin::acls::{Acl, CLUSTER_NAME, Operation, PatternType, ResourceType, Rule};
use ottla_admin::topics::NewTopic;
use ottla_admin::{Named, users};
use ottla_proto::config::properties;
use ottla_proto::limits::ADMIN_ANSWER_BYTES;
use ottla_security::Principal;
use ottla_security::acl::rights::Kind;
use serde::Deserialize;

use super::quotas::{self, Quotas};
use super::topics;

/// What the file asks for.
#[derive(Default)]
pub struct Wanted {
    /// A file without users also works on a cluster without an authorizer.
    pub has_users: bool,
    /// Every principal of the file. Their ACLs become exactly `acls`.
    pub principals: BTreeSet<String>,
    pub acls: BTreeSet<Acl>,
    pub passwords: Vec<(String, String)>,
    pub deleted: Vec<String>,
    /// `None` leaves the cluster's quotas as they are.
    pub quotas: Option<Quotas>,
    pub topics: Vec<NewTopic>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    users: Option<BTreeMap<String, User>>,
    quotas: Option<Vec<quotas::Entry>>,
    topics: Option<BTreeMap<String, topics::Entry>>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct User {
    password_variable: Option<String>,
    acls: Vec<Entry>,
    deleted: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Entry {
    topic: Option<String>,
    group: Option<String>,
    transactional_id: Option<String>,
    cluster: bool,
    connector: Option<String>,
    subject: Option<String>,
    secret: Option<String>,
    storage: Option<String>,
    model: Option<String>,
    prefixed: bool,
    deny: bool,
    host: Option<String>,
    operations: Vec<String>,
}

pub fn read(path: &Path) -> Result<Wanted, String> {
    parse(&read_bytes(path)?, |name| std::env::var(name).ok())
}

pub fn read_bytes(path: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| {
            file.take(ADMIN_ANSWER_BYTES as u64 + 1)
                .read_to_end(&mut bytes)
        })
        .map_err(|error| format!("cannot read the file: {error}"))?;
    if bytes.len() > ADMIN_ANSWER_BYTES {
        return Err(format!(
            "the file is larger than {ADMIN_ANSWER_BYTES} bytes"
        ));
    }
    Ok(bytes)
}

fn parse(bytes: &[u8], variable: impl Fn(&str) -> Option<String>) -> Result<Wanted, String> {
    let text = properties::decode(bytes).map_err(|error| error.to_string())?;
    let document: Document = serde_json::from_str(&text).map_err(|error| error.to_string())?;
    if document.users.is_none() && document.quotas.is_none() && document.topics.is_none() {
        return Err("the file has no users, quotas or topics".into());
    }
    let mut wanted = Wanted {
        has_users: document.users.is_some(),
        ..Wanted::default()
    };
    if let Some(entries) = document.quotas {
        let quotas = wanted.quotas.insert(Quotas::new());
        for (number, entry) in (1..).zip(entries) {
            let added = entry.add_to(quotas);
            added.map_err(|reason| format!("quota {number}: {reason}"))?;
        }
    }
    for (name, entry) in document.topics.into_iter().flatten() {
        let topic = entry.into_topic(&name);
        let topic = topic.map_err(|reason| format!("topic {name:?}: {reason}"))?;
        wanted.topics.push(topic);
    }
    for (name, user) in document.users.into_iter().flatten() {
        wanted
            .add(&name, user, &variable)
            .map_err(|reason| format!("user {name:?}: {reason}"))?;
    }
    Ok(wanted)
}

impl Wanted {
    fn add(
        &mut self,
        name: &str,
        user: User,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<(), String> {
        users::check_name(name).map_err(|error| error.message)?;
        let principal = Principal::user(name).to_string();
        self.principals.insert(principal.clone());
        if user.deleted {
            self.deleted.push(name.to_owned());
            return Ok(());
        }
        if let Some(source) = user.password_variable {
            // A Secret that was made from a file usually ends with a line break.
            let password =
                variable(&source).map(|text| text.trim_end_matches(['\r', '\n']).to_owned());
            let password = password.filter(|password| !password.is_empty());
            let password =
                password.ok_or_else(|| format!("the variable {source:?} is unset or empty"))?;
            self.passwords.push((name.to_owned(), password));
        }
        for entry in user.acls {
            self.acls.extend(entry.acls(&principal)?);
        }
        Ok(())
    }
}

impl Entry {
    fn acls(self, principal: &str) -> Result<Vec<Acl>, String> {
        let resources = [
            (ResourceType::Topic, self.topic),
            (ResourceType::Group, self.group),
            (ResourceType::TransactionalId, self.transactional_id),
            (
                ResourceType::Cluster,
                self.cluster.then(|| CLUSTER_NAME.to_owned()),
            ),
        ];
        let tagged = [
            (Kind::Connector, self.connector),
            (Kind::Subject, self.subject),
            (Kind::Secret, self.secret),
            (Kind::Storage, self.storage),
            (Kind::Model, self.model),
        ];
        let tagged = tagged
            .into_iter()
            .filter_map(|(tag, name)| Some((ResourceType::Topic, Some(tag), name?)));
        let mut named = resources
            .into_iter()
            .filter_map(|(kind, name)| Some((kind, None, name?)))
            .chain(tagged);
        let (Some((kind, tag, name)), None) = (named.next(), named.next()) else {
            return Err(
                "an ACL needs exactly one of topic, group, transactionalId, cluster, connector, subject, secret, storage and model".into(),
            );
        };
        if let Some(tag) = tag {
            self.operations
                .iter()
                .try_for_each(|word| check_operation(tag, word))?;
        }
        if matches!(tag, Some(Kind::Storage | Kind::Model)) && name != "*" && !name.contains("://")
        {
            return Err(format!(
                "{name:?} is not a URL, such as s3://BUCKET/PREFIX/, file:///DIRECTORY/ or sagemaker://ENDPOINT"
            ));
        }
        let rule = Rule {
            principal: principal.to_owned(),
            resource_type: kind,
            name,
            prefixed: self.prefixed,
            deny: self.deny,
            host: self.host.unwrap_or_else(|| "*".into()),
            operations: self.operations,
        };
        let acls = rule.acls().map_err(|error| error.message)?;
        Ok(match tag {
            Some(kind) => acls.into_iter().map(|acl| with_tag(kind, acl)).collect(),
            None => acls,
        })
    }
}

fn check_operation(kind: Kind, word: &str) -> Result<(), String> {
    if Operation::parse(word)
        .is_ok_and(|op| op == Operation::All || kind.operations().contains(&op))
    {
        return Ok(());
    }
    let valid = Vec::from_iter(kind.operations().iter().map(|op| op.name())).join(", ");
    let kind = kind.tag().trim_end_matches(':');
    Err(format!(
        "{word:?} is not an operation on a {kind}; use one of ALL, {valid}"
    ))
}

/// The topic ACL that stands for an ACL on a resource that Kafka lacks.
fn with_tag(kind: Kind, mut acl: Acl) -> Acl {
    if acl.name == "*" {
        acl.name.clear();
        acl.pattern_type = PatternType::Prefixed;
    }
    acl.name.insert_str(0, kind.tag());
    acl
}

#[cfg(test)]
mod tests {
    use ottla_admin::acls::PatternType::{Literal, Prefixed};
    use ottla_admin::acls::Permission::{Allow, Deny};
    use proptest::prelude::*;

    use super::*;

    const FILE: &str = r#"{"users": {
        "shop": {"passwordVariable": "SHOP", "acls": [
            {"topic": "orders-", "prefixed": true, "operations": ["Read", "DESCRIBE_CONFIGS"]},
            {"cluster": true, "deny": true, "host": "10.0.0.1", "operations": ["All"]}]},
        "former": {"deleted": true, "acls": [{"topic": "*", "operations": ["Read"]}]}},
        "quotas": [{"user": "payer", "config": {"producer_byte_rate": 1000}},
            {"defaultUser": true, "config": {"consumer_byte_rate": 5}}],
        "topics": {"refunds": {"partitions": 3, "config": {"retention.ms": -1}}}}"#;

    fn parsed(bytes: &[u8]) -> Result<Wanted, String> {
        parse(bytes, |name| (name == "SHOP").then(|| "secret\n".into()))
    }

    #[test]
    fn a_file_gives_users_and_acls_however_it_was_saved() {
        let windows = format!("\u{feff}{}", FILE.replace('\n', "\r\n"));
        let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [FILE.as_bytes(), windows.as_bytes(), &utf16] {
            let wanted = parsed(bytes).unwrap();
            assert_eq!(wanted.passwords, [("shop".into(), "secret".into())]);
            assert_eq!(wanted.deleted, ["former"]);
            assert_eq!(
                wanted.principals,
                ["User:former".into(), "User:shop".into()].into()
            );
            let acls: Vec<_> = wanted
                .acls
                .iter()
                .map(|a| {
                    (
                        &*a.name,
                        a.pattern_type,
                        &*a.host,
                        a.operation as i8,
                        a.permission,
                    )
                })
                .collect();
            let expected = [
                ("orders-", Prefixed, "*", 3, Allow),
                ("orders-", Prefixed, "*", 10, Allow),
                (CLUSTER_NAME, Literal, "10.0.0.1", 2, Deny),
            ];
            assert_eq!(acls, expected);
            assert_eq!(wanted.quotas.unwrap().len(), 2);
            assert_eq!(wanted.topics[0].configs["retention.ms"], "-1");
        }
    }

    #[test]
    fn a_mistake_is_named() {
        for (from, to, expected) in [
            ("SHOP", "OTHER", "\"OTHER\" is unset"),
            ("\"deny\"", "\"denied\"", "unknown field `denied`"),
            (
                "DESCRIBE_CONFIGS",
                "ClusterAction",
                "not an operation on a TOPIC",
            ),
            ("orders-", "orders-*", "is not a pattern"),
            (
                "\"topic\": \"orders-",
                "\"group\": \"orders-*",
                "is not a pattern",
            ),
            ("10.0.0.1", "10.0.0.0/8", "is not an IP address"),
            ("\"prefixed\"", "\"cluster\"", "exactly one of"),
            ("\"shop\"", "\"User:shop\"", "without \"User:\""),
            ("[\"All\"]", "[]", "needs a resource name and operations"),
            ("producer_byte_rate", "rate", "quota 1: rate is not a quota"),
            ("1000", "0", "must be positive"),
            (
                "\"user\": \"payer\"",
                "\"defaultUser\": true",
                "quota 2: an earlier entry",
            ),
            ("\"user\": \"payer\",", "", "it needs a user"),
            (
                "\"payer\"",
                "\"payer\", \"defaultUser\": true",
                "both a name",
            ),
            (": 3", ": 0", "topic \"refunds\": partitions"),
            ("-1", "null", "retention.ms must be a string"),
            (FILE, "{}", "no users, quotas or topics"),
        ] {
            let error = parsed(FILE.replace(from, to).as_bytes()).err().unwrap();
            assert!(error.contains(expected), "{to}: {error}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn a_damaged_file_grants_nothing_to_others(at in 0..FILE.len(), byte: u8) {
            let mut bytes = FILE.as_bytes().to_vec();
            bytes[at] = byte;
            if let Ok(wanted) = parsed(&bytes) {
                prop_assert!(wanted.acls.iter().all(|acl| wanted.principals.contains(&acl.principal)));
            }
        }
    }
}
