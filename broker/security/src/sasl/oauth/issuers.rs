//! `ottla.oauth.issuers`: issuers of tokens, each with user names of its own.

use serde_json::Value;

use super::claims::{self, Dialect, Expected, Rules, UserClaim};
use super::endpoint::Endpoint;
use super::key_cache::{KeyCache, Refresh};
use super::validator::Issuer;
use crate::sasl::settings;
use crate::{Lookup, SettingsError};

pub const KEY: &str = "ottla.oauth.issuers";
const TRUST_STORE: &str = "ssl.truststore.location";
const FIELDS: [&str; 7] = [
    "issuer",
    "jwks.url",
    "audience",
    "user.claim",
    "user.prefix",
    "subject.prefix",
    TRUST_STORE,
];

pub struct Listed {
    /// The `iss` claim of its tokens.
    pub name: String,
    /// The start of all its user names, and of no other issuer's.
    pub namespace: String,
    pub issuer: Issuer,
}

pub fn read(lookup: Lookup) -> Result<Vec<Listed>, SettingsError> {
    let Some(text) = settings::text(lookup, KEY) else {
        return Ok(Vec::new());
    };
    let failed = |why: String| SettingsError(format!("{KEY}: {why}"));
    // Parsed as any value first, because serde's type errors quote the input, and a URL may contain a password.
    let entries = match serde_json::from_str(&text) {
        Ok(Value::Array(entries)) => entries,
        Ok(_) => return Err(failed("expected a JSON array of objects".into())),
        Err(error) => return Err(failed(format!("not JSON: {error}"))),
    };
    let mut all: Vec<Listed> = Vec::new();
    for (entry, number) in entries.iter().zip(1..) {
        let listed = Listed::new(lookup, entry)
            .map_err(|error| failed(format!("issuer {number}: {error}")))?;
        if let Some(conflict) = all.iter().find_map(|other| other.conflict(&listed)) {
            return Err(failed(conflict));
        }
        all.push(listed);
    }
    Ok(all)
}

impl Listed {
    fn new(lookup: Lookup, entry: &Value) -> Result<Listed, SettingsError> {
        check_fields(entry).map_err(SettingsError)?;
        let optional = |field: &str| entry[field].as_str().filter(|text| !text.is_empty());
        let required = |field: &str| {
            optional(field).ok_or_else(|| SettingsError(format!("{field} is required")))
        };
        let name = required("issuer")?;
        let prefix = optional("user.prefix").unwrap_or_default();
        let namespace = [prefix, optional("subject.prefix").unwrap_or_default()].concat();
        // The colon keeps plain names, such as those of super users and nodes, out of every namespace.
        if !namespace.contains(':') {
            return Err(SettingsError(
                "user.prefix or subject.prefix must contain a colon, so that the issuer cannot name other users. For \
                 example, set \"user.prefix\": \"prod:\""
                    .into(),
            ));
        }
        let audiences = match entry["audience"].as_array() {
            Some(list) => list.iter().filter_map(Value::as_str).collect(),
            None => vec![required("audience")?],
        };
        let setting = format!("the settings of the issuer {name}");
        let user = UserClaim {
            path: claims::parse_path("user.claim", optional("user.claim").unwrap_or("sub"))?,
            prefix: prefix.to_owned(),
        };
        let audiences = audiences.into_iter().map(str::to_owned).collect();
        let rules = Rules {
            issuer: Some(Expected::new(name.to_owned(), &setting)),
            audiences: Some(Expected::new(audiences, &setting)),
            users: vec![user],
            dialect: Dialect::Kafka,
            clock_skew_seconds: claims::clock_skew_seconds(lookup)?,
        };
        let tls = |key: &str| optional(key).map(str::to_owned);
        let url_setting = format!("the jwks.url of {name}");
        let endpoint = Endpoint::parse(lookup, &url_setting, required("jwks.url")?, &tls)?;
        let keys = KeyCache::new(lookup, &url_setting, endpoint, Refresh::new(lookup)?)?;
        Ok(Listed {
            name: name.to_owned(),
            namespace,
            issuer: Issuer { keys, rules },
        })
    }

    fn conflict(&self, other: &Listed) -> Option<String> {
        let (own, others) = (&self.namespace, &other.namespace);
        if self.name == other.name {
            return Some(format!("{} is listed twice", self.name));
        }
        (own.starts_with(others) || others.starts_with(own)).then(|| {
            format!(
                "the user names of {} ({own}...) and {} ({others}...) overlap: give each its own user.prefix",
                self.name, other.name
            )
        })
    }
}

fn check_fields(entry: &Value) -> Result<(), String> {
    let is_list = |list: &Vec<Value>| !list.is_empty() && list.iter().all(Value::is_string);
    for (field, value) in entry.as_object().ok_or("expected a JSON object")? {
        if !FIELDS.contains(&field.as_str()) {
            return Err(format!("{field:?} is not one of {}", FIELDS.join(", ")));
        }
        if !(value.is_string() || field == "audience" && value.as_array().is_some_and(is_list)) {
            return Err(format!("{field} must be a string"));
        }
    }
    Ok(())
}
