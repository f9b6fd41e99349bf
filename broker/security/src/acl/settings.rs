//! The authorizer's configuration keys.

use std::collections::BTreeSet;

use crate::{Lookup, Principal, SettingsError};

const STANDARD_AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
/// The authorizer of ZooKeeper clusters, which applies the same rules.
const ACL_AUTHORIZER: &str = "kafka.security.authorizer.AclAuthorizer";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    super_users: BTreeSet<String>,
    /// `allow.everyone.if.no.acl.found`
    pub allow_if_no_acl: bool,
}

impl Settings {
    /// `None` if `authorizer.class.name` is empty. The other keys are not read then.
    pub fn new(lookup: Lookup) -> Result<Option<Settings>, SettingsError> {
        let value = |key| lookup(key).unwrap_or_default().trim().to_owned();
        match value("authorizer.class.name").as_str() {
            "" => return Ok(None),
            STANDARD_AUTHORIZER | ACL_AUTHORIZER => {}
            other => {
                return Err(SettingsError(format!(
                    "authorizer.class.name: {other} is not supported, because Java classes cannot be loaded. \
                     Use {STANDARD_AUTHORIZER}"
                )));
            }
        }
        let users = value("super.users");
        let users = users.split(';').map(str::trim).filter(|u| !u.is_empty());
        let super_users: BTreeSet<String> = users.map(str::to_owned).collect();
        if let Some(user) = super_users.iter().find(|user| !user.contains(':')) {
            return Err(SettingsError(format!(
                "super.users: \"{user}\" is not a principal. Write User:{user}, and separate principals with semicolons"
            )));
        }
        let allow_if_no_acl = value("allow.everyone.if.no.acl.found").eq_ignore_ascii_case("true");
        Ok(Some(Settings {
            super_users,
            allow_if_no_acl,
        }))
    }

    pub fn is_super_user(&self, principal: &Principal) -> bool {
        self.super_users.contains(principal.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(class: &str, users: &str, allow: &str) -> Result<Option<Settings>, SettingsError> {
        Settings::new(&|key| match key {
            "authorizer.class.name" => Some(class.to_owned()),
            "super.users" => Some(users.to_owned()),
            _ => Some(allow.to_owned()),
        })
    }

    #[test]
    fn super_users_are_separated_by_semicolons() {
        let users = " User:admin ; User:CN=broker,O=Acme;; ";
        let settings = read(STANDARD_AUTHORIZER, users, "TRUE ").unwrap().unwrap();
        assert!(settings.allow_if_no_acl);
        for (name, expected) in [
            ("admin", true),
            ("CN=broker,O=Acme", true),
            ("Admin", false),
            ("CN=broker", false),
        ] {
            assert_eq!(settings.is_super_user(&Principal::user(name)), expected);
        }
    }

    #[test]
    fn a_wildcard_is_not_a_super_user_pattern() {
        let settings = read(ACL_AUTHORIZER, "User:*", "yes").unwrap().unwrap();
        assert!(!settings.is_super_user(&Principal::user("alice")) && !settings.allow_if_no_acl);
    }

    #[test]
    fn bad_values_are_refused_only_with_an_authorizer() {
        assert_eq!(read(" ", "admin", "x"), Ok(None));
        let error = read(STANDARD_AUTHORIZER, "admin", "").unwrap_err();
        assert!(error.0.contains("Write User:admin"), "{error}");
        let error = read("com.acme.Ranger", "", "").unwrap_err();
        assert!(error.0.contains("com.acme.Ranger"), "{error}");
    }
}
