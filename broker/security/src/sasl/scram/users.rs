//! Users in the syntax of `kafka-storage format --add-scram`: `SCRAM-SHA-512=[name=admin,password=secret]`.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::{Credential, Hash, MAX_ITERATIONS, MIN_ITERATIONS, random_salt};
use crate::SettingsError;
use crate::sasl::Mechanism;

const FIELDS: [&str; 5] = ["name", "password", "saltedpassword", "salt", "iterations"];

pub struct NewUser {
    pub hash: Hash,
    pub name: String,
    secret: Secret,
    salt: Option<Vec<u8>>,
    iterations: u32,
}

enum Secret {
    Password(String),
    Salted(Vec<u8>),
}

impl NewUser {
    /// Blocks, like [`Hash::salted_password`].
    pub fn credential(&self) -> Credential {
        let salt = self.salt.clone().unwrap_or_else(random_salt);
        match &self.secret {
            Secret::Password(password) => {
                Credential::from_password(self.hash, password, salt, self.iterations)
            }
            Secret::Salted(salted) => Credential::new(self.hash, salted, salt, self.iterations),
        }
    }
}

/// Parses users that white space, commas or semicolons separate. An error never quotes the text.
pub fn parse_users(mut text: &str) -> Result<Vec<NewUser>, SettingsError> {
    let mut users: Vec<NewUser> = Vec::new();
    loop {
        text = text.trim_start_matches(|c: char| c.is_whitespace() || c == ',' || c == ';');
        if text.is_empty() {
            return Ok(users);
        }
        let failed = |why: &str| SettingsError(format!("user {}: {why}", users.len() + 1));
        let user = parse_user(&mut text).map_err(failed)?;
        if users
            .iter()
            .any(|known| known.hash == user.hash && known.name == user.name)
        {
            return Err(failed("this user and mechanism appear twice"));
        }
        users.push(user);
    }
}

fn parse_user(text: &mut &str) -> Result<NewUser, &'static str> {
    const FORM: &str =
        "expected SCRAM-SHA-256=[name=NAME,password=PASSWORD] or SCRAM-SHA-512=[...]";
    let (mechanism, rest) = text.split_once("=[").ok_or(FORM)?;
    let Some(Mechanism::Scram(hash)) = Mechanism::from_name(mechanism) else {
        return Err(FORM);
    };
    *text = rest;
    let fields = parse_fields(text)?;
    let field = |name| fields.get(name).copied().filter(|value| !value.is_empty());
    let decoded = |name| field(name).map(|value| STANDARD.decode(value)).transpose();
    let salt = decoded("salt").map_err(|_| "salt is not base64")?;
    let salted = decoded("saltedpassword").map_err(|_| "saltedpassword is not base64")?;
    let secret = match (field("password"), salted) {
        (Some(password), _) => Secret::Password(password.to_owned()),
        (None, None) => return Err("password or saltedpassword is required"),
        (None, Some(_)) if salt.is_none() => return Err("saltedpassword requires salt"),
        (None, Some(salted)) => Secret::Salted(salted),
    };
    let iterations = field("iterations").map_or(Some(MIN_ITERATIONS), |count| count.parse().ok());
    let iterations = iterations.filter(|count| (MIN_ITERATIONS..=MAX_ITERATIONS).contains(count));
    Ok(NewUser {
        hash,
        name: field("name").ok_or("name is required")?.to_owned(),
        secret,
        salt,
        iterations: iterations.ok_or("iterations must be between 4096 and 16384")?,
    })
}

/// Consumes `key=value,key="value"]`.
fn parse_fields<'a>(text: &mut &'a str) -> Result<BTreeMap<&'a str, &'a str>, &'static str> {
    const UNCLOSED: &str = "expected `,` or `]` after a value";
    let mut fields = BTreeMap::new();
    loop {
        let field = text
            .trim_start()
            .split_once('=')
            .filter(|(key, _)| FIELDS.contains(key));
        let (key, rest) = field.ok_or(
            "expected name=, password=, saltedpassword=, salt= or iterations=; put a value that contains `,` or `]` \
             in double quotes",
        )?;
        let (value, rest) = match rest.strip_prefix('"') {
            Some(quoted) => quoted
                .split_once('"')
                .ok_or("a quoted value is not closed")?,
            None => rest.split_at(rest.find([',', ']']).ok_or(UNCLOSED)?),
        };
        fields.insert(key, value);
        *text = rest.strip_prefix([',', ']']).ok_or(UNCLOSED)?;
        if rest.starts_with(']') {
            return Ok(fields);
        }
    }
}
