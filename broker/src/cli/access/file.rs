//! The JSON file of `ottla access apply`: users, the source of their passwords, and their ACLs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read;
use std::net::IpAddr;
use std::path::Path;

use ottla_proto::config::properties;
use ottla_proto::limits::ADMIN_ANSWER_BYTES;
use ottla_security::Principal;
use ottla_security::acl::{CLUSTER_NAME, Operation, ResourceType};
use serde::Deserialize;

const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const DENY: i8 = 2;
const ALLOW: i8 = 3;

/// One ACL, with Kafka's codes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Binding {
    pub principal: String,
    pub resource_type: i8,
    pub name: String,
    pub pattern_type: i8,
    pub host: String,
    pub operation: i8,
    pub permission: i8,
}

/// What the file asks for.
#[derive(Default)]
pub struct Wanted {
    /// Every principal of the file. Their ACLs become exactly `acls`.
    pub principals: BTreeSet<String>,
    pub acls: BTreeSet<Binding>,
    pub passwords: Vec<(String, String)>,
    pub deleted: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    users: BTreeMap<String, User>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct User {
    password_variable: Option<String>,
    acls: Vec<Acl>,
    deleted: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Acl {
    topic: Option<String>,
    group: Option<String>,
    transactional_id: Option<String>,
    cluster: bool,
    prefixed: bool,
    deny: bool,
    host: Option<String>,
    operations: Vec<String>,
}

pub fn read(path: &Path) -> Result<Wanted, String> {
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
    parse(&bytes, |name| std::env::var(name).ok())
}

fn parse(bytes: &[u8], variable: impl Fn(&str) -> Option<String>) -> Result<Wanted, String> {
    let text = properties::decode(bytes).map_err(|error| error.to_string())?;
    let document: Document = serde_json::from_str(&text).map_err(|error| error.to_string())?;
    let mut wanted = Wanted::default();
    for (name, user) in document.users {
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
        if name.is_empty() || name.starts_with("User:") {
            return Err("give the user's name, without \"User:\"".into());
        }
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
        for acl in user.acls {
            self.acls.extend(acl.bindings(&principal)?);
        }
        Ok(())
    }
}

impl Acl {
    fn bindings(self, principal: &str) -> Result<Vec<Binding>, String> {
        let resources = [
            (ResourceType::Topic, self.topic),
            (ResourceType::Group, self.group),
            (ResourceType::TransactionalId, self.transactional_id),
            (
                ResourceType::Cluster,
                self.cluster.then(|| CLUSTER_NAME.to_owned()),
            ),
        ];
        let mut named = resources
            .into_iter()
            .filter_map(|(kind, name)| Some((kind, name?)));
        let (Some((kind, name)), None) = (named.next(), named.next()) else {
            return Err(
                "an ACL needs exactly one of topic, group, transactionalId and cluster".into(),
            );
        };
        if name.is_empty() || self.operations.is_empty() {
            return Err("an ACL needs a resource name and operations".into());
        }
        if name.ends_with('*') && (self.prefixed || name != "*") {
            return Err(format!(
                "{name:?} is not a pattern; use \"*\" alone, or a prefix with prefixed: true"
            ));
        }
        let host = host(self.host.as_deref().unwrap_or("*"))?;
        let binding = |word: &String| {
            let operation = operation(word)
                .filter(|op| *op == Operation::All || kind.operations().contains(*op));
            let operation = operation
                .ok_or_else(|| format!("{word:?} is not an operation on a {}", kind.name()))?;
            Ok(Binding {
                principal: principal.to_owned(),
                resource_type: kind as i8,
                name: name.clone(),
                pattern_type: if self.prefixed { PREFIXED } else { LITERAL },
                host: host.clone(),
                operation: operation as i8,
                permission: if self.deny { DENY } else { ALLOW },
            })
        };
        self.operations.iter().map(binding).collect()
    }
}

/// An address as Java prints it. An ACL with any other host matches no client, so it would deny nothing.
fn host(text: &str) -> Result<String, String> {
    match text.parse::<IpAddr>().map(|address| address.to_canonical()) {
        Ok(IpAddr::V4(address)) => Ok(address.to_string()),
        Ok(IpAddr::V6(address)) => Ok(address.segments().map(|s| format!("{s:x}")).join(":")),
        Err(_) if text == "*" => Ok(text.to_owned()),
        Err(_) => Err(format!(
            "the host {text:?} is not an IP address; names and ranges are not supported"
        )),
    }
}

/// Accepts `DescribeConfigs` and `DESCRIBE_CONFIGS`.
fn operation(word: &str) -> Option<Operation> {
    let plain = |name: &str| name.replace('_', "").to_ascii_uppercase();
    (0..=i8::MAX)
        .filter_map(Operation::from_code)
        .find(|operation| plain(operation.name()) == plain(word))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FILE: &str = r#"{"users": {
        "shop": {"passwordVariable": "SHOP", "acls": [
            {"topic": "orders-", "prefixed": true, "operations": ["Read", "DESCRIBE_CONFIGS"]},
            {"cluster": true, "deny": true, "host": "10.0.0.1", "operations": ["All"]}]},
        "former": {"deleted": true, "acls": [{"topic": "*", "operations": ["Read"]}]}}}"#;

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
                        a.operation,
                        a.permission,
                    )
                })
                .collect();
            let expected = [
                ("orders-", PREFIXED, "*", 3, ALLOW),
                ("orders-", PREFIXED, "*", 10, ALLOW),
                (CLUSTER_NAME, LITERAL, "10.0.0.1", 2, DENY),
            ];
            assert_eq!(acls, expected);
        }
    }

    #[test]
    fn an_ipv6_host_is_spelled_as_the_authorizer_compares_it() {
        assert_eq!(host("FD00::1").unwrap(), "fd00:0:0:0:0:0:0:1");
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
