//! One user's rights on connectors, subjects and secrets, derived from the cluster's ACLs.
//!
//! Kafka has no such resource types, so their ACLs are topic ACLs with names that no topic can have, such as
//! `connector:shop`. Connectors and subjects also follow the ACLs of the topic with their name.

use std::net::IpAddr;
use std::sync::Arc;

use super::Operation::{self, Alter, AlterConfigs, Delete, DescribeConfigs, Read, Write};
use super::ResourceType::{Cluster, Topic};
use super::{CLUSTER_NAME, Index, Rule};
use crate::Principal;

/// The key that makes a worker or a registry apply these rights.
pub const ENABLE: &str = "ottla.rest.acls.enable";
/// DescribeAcls for this principal type returns every ACL that applies to the user of that name.
pub const EFFECTIVE: &str = "OttlaEffective:";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    Connector,
    Subject,
    Secret,
}

impl Kind {
    /// What precedes the resource's name in an ACL.
    pub fn tag(self) -> &'static str {
        match self {
            Kind::Connector => "connector:",
            Kind::Subject => "subject:",
            Kind::Secret => "secret:",
        }
    }

    pub fn operations(self) -> &'static [Operation] {
        match self {
            Kind::Connector => &[Read, Alter],
            Kind::Subject => &[Read, Write, Delete, Alter],
            Kind::Secret => &[Read],
        }
    }
}

/// The ACLs that apply to one user.
pub struct Grants {
    principal: Principal,
    kafka: Index,
    /// The tagged ACLs are kept apart, so that a topic prefix such as `s` matches no secret.
    allowed: Index,
    denied: Index,
}

impl Grants {
    pub fn new(principal: Principal) -> Grants {
        let [kafka, allowed, denied] = [false; 3].map(Index::new);
        Grants {
            principal,
            kafka,
            allowed,
            denied,
        }
    }

    pub fn insert(&mut self, rule: Rule) {
        match (rule.name.contains(':'), rule.allow) {
            (false, _) => self.kafka.insert(rule),
            (true, true) => self.allowed.insert(rule),
            (true, false) => self.denied.insert(Rule {
                allow: true,
                ..rule
            }),
        }
    }
}

/// What a user may do from one address.
#[derive(Clone)]
pub struct Rights {
    grants: Arc<Grants>,
    address: IpAddr,
}

impl Rights {
    pub fn new(grants: Arc<Grants>, address: IpAddr) -> Rights {
        Rights { grants, address }
    }

    pub fn principal(&self) -> &Principal {
        &self.grants.principal
    }

    fn has_cluster(&self, operation: Operation) -> bool {
        self.grants
            .kafka
            .granted(self.principal(), self.address, Cluster, CLUSTER_NAME)
            .contains(operation)
    }

    /// Whether the user can change ACLs, and so has every right.
    pub fn is_administrator(&self) -> bool {
        self.has_cluster(Alter)
    }

    pub fn allows(&self, operation: Operation, kind: Kind, name: &str) -> bool {
        if self.is_administrator() {
            return true;
        }
        let granted =
            |index: &Index, name: &str| index.granted(self.principal(), self.address, Topic, name);
        let tagged = format!("{}{name}", kind.tag());
        if granted(&self.grants.denied, &tagged).contains(operation) {
            return false;
        }
        let allowed = granted(&self.grants.allowed, &tagged);
        if kind
            .operations()
            .iter()
            .any(|op| allowed.contains(*op) && (*op == operation || operation == Read))
        {
            return true;
        }
        let topic = name.strip_suffix("-value").or(name.strip_suffix("-key"));
        let topic = topic.filter(|_| kind == Kind::Subject).unwrap_or(name);
        let on_topic = granted(&self.grants.kafka, topic);
        match (kind, operation) {
            (Kind::Connector, Read) => on_topic.contains(DescribeConfigs),
            (Kind::Subject, Read) => on_topic.contains(Read) || on_topic.contains(Write),
            (Kind::Subject, Write | Delete) => on_topic.contains(operation),
            (Kind::Connector | Kind::Subject, Alter) => on_topic.contains(AlterConfigs),
            _ => false,
        }
    }

    /// The error names the missing right.
    pub fn require(&self, operation: Operation, kind: Kind, name: &str) -> Result<(), String> {
        let lacks = || self.lacks(operation, &format!("{}{name:.512}", kind.tag()));
        self.allows(operation, kind, name)
            .then_some(())
            .ok_or_else(lacks)
    }

    pub fn require_cluster(&self, operation: Operation) -> Result<(), String> {
        self.has_cluster(operation)
            .then_some(())
            .ok_or_else(|| self.lacks(operation, "the cluster"))
    }

    fn lacks(&self, operation: Operation, resource: &str) -> String {
        format!(
            "{} lacks the right {} on {resource}",
            self.principal(),
            operation.name()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::Kind::{Connector, Secret, Subject};
    use super::Operation::All;
    use super::*;

    #[test]
    fn rights_follow_topics_and_tagged_acls_and_a_denial_wins() {
        let mut grants = Grants::new(Principal::user("alice"));
        for (name, prefixed, operation, allow, host) in [
            ("s", true, All, true, "*"),
            ("orders", false, Read, true, "*"),
            ("bills-", true, All, true, "*"),
            ("connector:etl.", true, Alter, true, "*"),
            ("connector:", true, All, true, "10.0.0.1"),
            ("subject:shop-key", false, Delete, false, "*"),
            ("secret:env:A_", true, Read, true, "*"),
        ] {
            let (resource_type, principal) = (Topic, "User:alice");
            grants.insert(Rule {
                resource_type,
                name,
                prefixed,
                principal,
                host,
                operation,
                allow,
            });
        }
        let rights = Rights::new(Arc::new(grants), [127, 0, 0, 1].into());
        for (kind, name, expected) in [
            (Connector, "shop", &[Read, Alter][..]),
            (Connector, "etl.one", &[Read, Alter]),
            (Connector, "orders", &[]),
            (Subject, "orders-value", &[Read]),
            (Subject, ":.other:orders-value", &[]),
            (Subject, "bills-value", &[]),
            (Subject, "etl.one", &[]),
            (Subject, "shop-key", &[Read, Write, Alter]),
            (Secret, "env:A_TOKEN", &[Read]),
            (Secret, "store:B_TOKEN", &[]),
        ] {
            let found = kind
                .operations()
                .iter()
                .filter(|op| rights.allows(**op, kind, name));
            assert_eq!(Vec::from_iter(found.copied()), expected, "{name}");
        }
    }
}
