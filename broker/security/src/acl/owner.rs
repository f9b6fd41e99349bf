//! A client that works for a connector's owner says so in its client id: `ottla-owner:USER:CONNECTOR:CLIENT_ID`.
//!
//! The broker then allows only what both the login and the owner may do. The claim only removes rights, so it needs no
//! proof.

use super::{Operation, Operations, ResourceType};
use crate::Principal;

const PREFIX: &str = "ottla-owner:";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    pub principal: Principal,
    connector: String,
}

impl Owner {
    /// What precedes the client's own id.
    pub fn client_id_prefix(user: &str, connector: &str) -> String {
        let escape = |text: &str| text.replace('%', "%25").replace(':', "%3A");
        format!("{PREFIX}{}:{}:", escape(user), escape(connector))
    }

    pub fn of_client_id(id: &str) -> Option<Owner> {
        let mut parts = id.strip_prefix(PREFIX)?.split(':');
        let mut next = || {
            parts
                .next()
                .unwrap_or_default()
                .replace("%3A", ":")
                .replace("%25", "%")
        };
        Some(Owner {
            principal: Principal::user(&next()),
            connector: next(),
        })
    }

    /// The client's own id, to which quotas apply.
    pub fn strip(id: &str) -> &str {
        let own = id
            .strip_prefix(PREFIX)
            .and_then(|rest| rest.splitn(3, ':').nth(2));
        own.unwrap_or(id)
    }

    /// What the owner needs no ACL for: the resources that the worker names after the connector.
    pub fn implied(&self, kind: ResourceType, name: &str) -> Operations {
        let after = |prefix: &str| {
            name.strip_prefix(prefix)?
                .strip_prefix(self.connector.as_str())
        };
        let is_own = match (kind, after("connect-")) {
            (ResourceType::Group, Some(""))
            | (ResourceType::Topic, Some("-changelog" | "-repartition")) => true,
            (ResourceType::TransactionalId, Some(rest)) => rest
                .strip_prefix('-')
                .is_some_and(|n| n.parse::<u32>().is_ok()),
            (ResourceType::Group | ResourceType::Topic, None) => after("ottla-replay-") == Some(""),
            _ => false,
        };
        if is_own {
            return Operations::EVERY;
        }
        // A rule follows the offsets of the rule before it, which also needs Describe on their topic. The worker's
        // readers without offsets look up a coordinator.
        match kind == ResourceType::Group
            && (name.starts_with("connect-") || name.starts_with("ottla-"))
        {
            true => Operations::of(&[Operation::Describe]),
            false => Operations::NONE,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TEXT: &str = "(:|%|3A|25|é|a|ottla-owner:){0,8}";

    proptest! {
        #[test]
        fn no_name_or_client_id_changes_the_owner(user in TEXT, connector in TEXT, own in TEXT) {
            let id = Owner::client_id_prefix(&user, &connector) + &own;
            let principal = Principal::user(&user);
            prop_assert_eq!(Owner::of_client_id(&id), Some(Owner { principal, connector }));
            prop_assert_eq!(Owner::strip(&id), &own);
            prop_assert_eq!(Owner::of_client_id(&own).is_some(), own.starts_with(PREFIX));
        }
    }

    #[test]
    fn a_connector_has_no_resource_of_one_with_a_longer_name() {
        use ResourceType::{Group, Topic, TransactionalId};
        let owner = Owner::of_client_id("ottla-owner:alice:configs:").unwrap();
        let has = |kind, name: &str| owner.implied(kind, name).contains(Operation::Read);
        for (kind, pattern) in [
            (Group, "connect-N"),
            (Group, "ottla-replay-N"),
            (Topic, "ottla-replay-N"),
            (Topic, "connect-N-changelog"),
            (Topic, "connect-N-repartition"),
            (TransactionalId, "connect-N-7"),
        ] {
            for name in ["configs", "configs-1", "configs-", "configs-changelog"] {
                assert_eq!(
                    has(kind, &pattern.replace('N', name)),
                    name == "configs",
                    "{pattern} {name}"
                );
            }
        }
        assert!(!has(Topic, "connect-configs"));
    }
}
