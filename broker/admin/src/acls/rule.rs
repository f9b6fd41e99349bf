//! Turns what a person asks for into ACLs, and rejects ACLs that could never match a request.

use std::net::IpAddr;

use ottla_security::Principal;
use serde::Deserialize;

use super::{Acl, Operation, PatternType, Permission, ResourceType};
use crate::{Error, Named, Result, names};

/// Allows or denies operations on one resource.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rule {
    pub principal: String,
    #[serde(with = "names")]
    pub resource_type: ResourceType,
    pub name: String,
    pub prefixed: bool,
    pub deny: bool,
    pub host: String,
    pub operations: Vec<String>,
}

impl Rule {
    /// One ACL for each operation.
    pub fn acls(&self) -> Result<Vec<Acl>> {
        let name = &self.name;
        if name.is_empty() || self.operations.is_empty() {
            return Err(Error::invalid(
                "an ACL needs a resource name and operations",
            ));
        }
        if name.ends_with('*') && (self.prefixed || name != "*") {
            return Err(Error::invalid(format!(
                "{name:?} is not a pattern; use \"*\" alone, or a prefixed ACL without the \"*\""
            )));
        }
        let principal = principal(&self.principal);
        if principal == "User:" || principal.starts_with("user:") {
            return Err(Error::invalid(format!(
                "{:?} is not a principal; give NAME or User:NAME",
                self.principal
            )));
        }
        let host = host(&self.host)?;
        let acl = |word: &String| {
            Ok(Acl {
                principal: principal.clone(),
                resource_type: self.resource_type,
                name: name.clone(),
                pattern_type: if self.prefixed {
                    PatternType::Prefixed
                } else {
                    PatternType::Literal
                },
                host: host.clone(),
                operation: operation(self.resource_type, word)?,
                permission: if self.deny {
                    Permission::Deny
                } else {
                    Permission::Allow
                },
            })
        };
        self.operations.iter().map(acl).collect()
    }
}

/// The operations that an ACL on this type can name.
pub fn operations(kind: ResourceType) -> impl Iterator<Item = Operation> {
    Operation::all().filter(move |op| *op == Operation::All || kind.operations().contains(*op))
}

fn operation(kind: ResourceType, word: &str) -> Result<Operation> {
    let parsed = Operation::parse(word).ok();
    operations(kind)
        .find(|op| Some(*op) == parsed)
        .ok_or_else(|| {
            let valid = names::joined(operations(kind));
            Error::invalid(format!(
                "{word:?} is not an operation on a {}; use one of {valid}",
                kind.name()
            ))
        })
}

/// A name without a type is a user's.
pub(super) fn principal(text: &str) -> String {
    match text.contains(':') {
        true => text.to_owned(),
        false => Principal::user(text).to_string(),
    }
}

/// An address as Java prints it. An ACL with any other host matches no client, so it would deny nothing.
pub(super) fn host(text: &str) -> Result<String> {
    match text.parse::<IpAddr>().map(|address| address.to_canonical()) {
        Ok(IpAddr::V4(address)) => Ok(address.to_string()),
        Ok(IpAddr::V6(address)) => Ok(address.segments().map(|s| format!("{s:x}")).join(":")),
        Err(_) if text == "*" => Ok(text.to_owned()),
        Err(_) => Err(Error::invalid(format!(
            "the host {text:?} is not an IP address; names and ranges are not supported"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ipv6_host_is_spelled_as_the_authorizer_compares_it() {
        assert_eq!(host("FD00::1").unwrap(), "fd00:0:0:0:0:0:0:1");
    }

    fn acls(text: &str) -> Result<Vec<Acl>> {
        let words = Vec::from_iter(text.split(' '));
        let rule = Rule {
            principal: words[0].into(),
            resource_type: ResourceType::parse(words[1])?,
            name: words[2].into(),
            prefixed: words[3] == "prefixed",
            host: words[4].into(),
            deny: words[5] == "deny",
            operations: words[6..].iter().map(|word| word.to_string()).collect(),
        };
        rule.acls()
    }

    #[test]
    fn a_rule_gives_one_acl_for_each_operation() {
        let denial = |operation| Acl {
            principal: "User:*".into(),
            resource_type: ResourceType::Topic,
            name: "shop.".into(),
            pattern_type: PatternType::Prefixed,
            host: "10.0.0.7".into(),
            operation,
            permission: Permission::Deny,
        };
        assert_eq!(
            acls("* topic shop. prefixed ::ffff:10.0.0.7 deny read describe-configs").unwrap(),
            [Operation::Read, Operation::DescribeConfigs].map(denial)
        );
        let grant = Acl {
            principal: "User:a:b".into(),
            resource_type: ResourceType::Group,
            name: "*".into(),
            pattern_type: PatternType::Literal,
            host: "*".into(),
            operation: Operation::All,
            permission: Permission::Allow,
        };
        assert_eq!(
            acls("User:a:b group * literal * allow All").unwrap(),
            [grant]
        );
    }

    #[test]
    fn a_denial_that_would_match_no_request_is_refused() {
        for (rule, cause) in [
            ("a topic orders-* literal * deny read", "not a pattern"),
            ("a topic * prefixed * deny read", "not a pattern"),
            ("a topic  prefixed * deny read", "needs a resource name"),
            ("a topic t literal * deny", "and operations"),
            ("user:a topic t literal * deny read", "not a principal"),
            ("User: topic t literal * deny read", "not a principal"),
            ("a topic t literal gateway deny read", "not an IP address"),
            ("a topic t literal 10.0.0.0/8 deny read", "not an IP"),
            ("a group g literal * deny read write", "not an operation"),
            ("a cluster c literal * deny read", "not an operation"),
        ] {
            let error = acls(rule).unwrap_err();
            assert!(error.message.contains(cause), "{rule}: {error}");
        }
    }
}
