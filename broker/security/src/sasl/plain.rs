//! The server side of PLAIN (RFC 4616), with the users of `user_NAME="password"` JAAS options.

use std::collections::BTreeMap;

use super::{Failure, Login, Mechanism, Step, secrets_equal};
use crate::jaas::Entry;

pub struct Users(BTreeMap<String, String>);

impl Users {
    pub fn new(entries: &[Entry]) -> Users {
        // Reversed, so that the first entry that names a user wins.
        let options = entries.iter().rev().flat_map(Entry::options);
        let users = options.filter_map(|(name, password)| {
            Some((name.strip_prefix("user_")?.into(), password.into()))
        });
        Users(users.collect())
    }

    pub fn contains(&self, user: &str) -> bool {
        self.0.contains_key(user)
    }

    pub fn check(&self, message: &str) -> Result<Step, Failure> {
        let parts: Vec<&str> = message.splitn(4, '\0').collect();
        let [authorization_id, user, password] = parts[..] else {
            let message = format!(
                "Invalid SASL/PLAIN response: expected 3 tokens, got {}",
                parts.len()
            );
            return Err(Failure::new(message, None, "malformed PLAIN message"));
        };
        if user.is_empty() {
            return Err(Failure::new(
                "Authentication failed: username not specified",
                None,
                "empty user name",
            ));
        }
        if password.is_empty() {
            return Err(Failure::new(
                "Authentication failed: password not specified",
                Some(user),
                "empty password",
            ));
        }
        let expected = self.0.get(user);
        let matches = secrets_equal(
            password.as_bytes(),
            expected.map_or(b"", |known| known.as_bytes()),
        );
        if !matches {
            let cause = if expected.is_some() {
                "wrong password"
            } else {
                "unknown user"
            };
            return Err(Failure::new(
                "Authentication failed: Invalid username or password",
                Some(user),
                cause,
            ));
        }
        if !authorization_id.is_empty() && authorization_id != user {
            return Err(Failure::impersonation(user));
        }
        Ok(Step::Done {
            bytes: Vec::new(),
            login: Login::new(user, Mechanism::Plain),
        })
    }
}
