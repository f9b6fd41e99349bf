use std::collections::BTreeSet;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;

use super::Operation::*;
use super::*;

const NAMES: &[&str] = &["*", "a", "ab", "abc", "b", "é", "*a", "hard"];
const PRINCIPALS: &[&str] = &["User:alice", "User:bob", "User:*", "Group:alice"];
const HOSTS: &[&str] = &["*", "*", "10.0.0.1", "0:0:0:0:0:0:0:1", "::1"];
/// Client addresses, and how Java prints them.
const ADDRESSES: &[(&str, &str)] = &[
    ("10.0.0.1", "10.0.0.1"),
    ("::ffff:10.0.0.1", "10.0.0.1"),
    ("::1", "0:0:0:0:0:0:0:1"),
];
const OPERATIONS: &[Operation] = &[
    All,
    Read,
    Write,
    Create,
    Delete,
    Alter,
    Describe,
    DescribeConfigs,
    AlterConfigs,
];
const TYPES: &[ResourceType] = &[ResourceType::Topic, ResourceType::User];

fn rule() -> impl Strategy<Value = Rule<'static>> {
    let pattern = (select(TYPES), select(NAMES), any::<bool>());
    let entry = (select(PRINCIPALS), select(HOSTS), select(OPERATIONS));
    (pattern, entry, prop::bool::weighted(0.7)).prop_map(
        |((resource_type, name, prefixed), (principal, host, operation), allow)| Rule {
            resource_type,
            name,
            prefixed,
            principal,
            host,
            operation,
            allow,
        },
    )
}

/// Scans all ACLs of one resource type for one caller.
struct Model<'a> {
    rules: Vec<&'a Rule<'a>>,
    allow_if_no_acl: bool,
    host: &'a str,
}

impl Model<'_> {
    fn is_own(&self, rule: &Rule) -> bool {
        ["User:alice", "User:*"].contains(&rule.principal) && [self.host, "*"].contains(&rule.host)
    }

    fn allows(&self, operation: Operation, name: &str) -> bool {
        let matches = |rule: &&&Rule| match rule.prefixed {
            true => name.starts_with(rule.name),
            false => rule.name == name || rule.name == "*",
        };
        let mut matching: Vec<_> = self.rules.iter().filter(matches).collect();
        if matching.is_empty() {
            return self.allow_if_no_acl;
        }
        let implying: &[Operation] = match operation {
            Describe => &[Read, Write, Delete, Alter],
            DescribeConfigs => &[AlterConfigs],
            _ => &[],
        };
        matching.retain(|rule| {
            let implies = rule.allow && implying.contains(&rule.operation);
            self.is_own(rule) && (implies || [operation, All].contains(&rule.operation))
        });
        !matching.is_empty() && matching.iter().all(|rule| rule.allow)
    }

    fn allows_any(&self, operation: Operation) -> bool {
        let applies =
            |rule: &&Rule| self.is_own(rule) && [operation, All].contains(&rule.operation);
        let own = self.rules.iter().copied().filter(applies);
        let (allows, denies): (Vec<&Rule>, Vec<&Rule>) = own.partition(|rule| rule.allow);
        let is_wildcard = |rule: &Rule| !rule.prefixed && rule.name == "*";
        let overrides = |deny: &Rule, allow: &Rule| match deny.prefixed {
            true => !is_wildcard(allow) && allow.name.starts_with(deny.name),
            false => is_wildcard(deny) || !allow.prefixed && allow.name == deny.name,
        };
        let survives = |allow: &&Rule| !denies.iter().any(|deny| overrides(deny, allow));
        self.allows(operation, "hardcode") || allows.iter().any(survives)
    }
}

fn compare(index: &Index, rules: &BTreeSet<Rule>) {
    let alice = Principal::user("alice");
    for &resource_type in TYPES {
        for &(address, host) in ADDRESSES {
            let address = address.parse().unwrap();
            let of_type = rules.iter().filter(|r| r.resource_type == resource_type);
            let model = Model {
                rules: of_type.collect(),
                allow_if_no_acl: index.allow_if_no_acl,
                host,
            };
            for name in NAMES.iter().chain(&["", "abcd", "c"]) {
                let granted = index.granted(&alice, address, resource_type, name);
                for &op in &OPERATIONS[1..] {
                    let expected = model.allows(op, name);
                    assert_eq!(granted.contains(op), expected, "{op:?} {name} {address}");
                }
            }
            for &op in &OPERATIONS[1..] {
                let granted = index.grants_any(&alice, address, op, resource_type);
                assert_eq!(granted, model.allows_any(op), "{op:?} {address}");
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(25), ..ProptestConfig::default() })]
    #[test]
    fn agrees_with_a_scan_of_all_acls(added in vec(rule(), 0..60), allow_if_no_acl: bool) {
        let (mut index, mut rules) = (Index::new(allow_if_no_acl), BTreeSet::new());
        for rule in &added {
            if rules.insert(*rule) {
                index.insert(*rule);
            }
        }
        for removed in added.chunks(15) {
            compare(&index, &rules);
            for rule in removed {
                if rules.remove(rule) {
                    index.remove(*rule);
                }
            }
        }
        compare(&index, &rules);
        for of_type in &index.types {
            prop_assert!(of_type.principals.is_empty() && of_type.all_users.addresses.is_empty());
            prop_assert!(of_type.protected.is_empty() && of_type.protected.prefix_lengths.is_empty());
        }
    }
}

#[test]
fn hosts_are_spelled_as_java_prints_them() {
    for host in ["10.0.0.1", "2001:db8:0:0:0:0:0:ab"] {
        assert_eq!(address_of(host), Some(host.parse().unwrap()));
    }
    for host in [
        "2001:db8::ab",
        "2001:DB8:0:0:0:0:0:AB",
        "0:0:0:0:0:ffff:a00:1",
        "10.0.0.0/8",
        "localhost",
    ] {
        assert_eq!(address_of(host), None, "{host}");
    }
}
