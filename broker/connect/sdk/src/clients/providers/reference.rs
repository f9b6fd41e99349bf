//! What follows the provider's name in `${NAME:...}`.

use std::collections::HashMap;
use std::time::Duration;

use serde_json::value::RawValue;

use super::definition::{Definition, Service, check_region, parse_ttl};
use crate::clients::http::decoded;

/// As in `arn:aws:secretsmanager:REGION:ACCOUNT:secret:NAME`.
const COLONS_IN_SECRET_ARN: usize = 6;

/// What one request reads.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Item {
    /// The name or ARN of a secret or parameter, or `BUCKET/KEY`.
    pub name: String,
    pub region: Option<String>,
}

#[derive(Debug)]
pub struct Reference {
    pub item: Item,
    /// In a secret's JSON object.
    pub key: Option<String>,
    pub ttl: Option<Duration>,
}

impl Reference {
    pub fn parse(text: &str, provider: &Definition) -> Result<Reference, String> {
        let (text, ttl) = match text.split_once('?') {
            None => (text, provider.ttl),
            Some((text, option)) => {
                let ttl = option
                    .strip_prefix("ttl=")
                    .ok_or("the only option is ?ttl=MILLISECONDS")?;
                (text, Some(parse_ttl(ttl)?))
            }
        };
        let (item, key) = match provider.service {
            Service::SecretsManager => {
                let inner = if text.starts_with("arn:") {
                    COLONS_IN_SECRET_ARN
                } else {
                    0
                };
                let colon = text.match_indices(':').nth(inner);
                let (at, _) = colon.ok_or("expected a secret, a colon and a key")?;
                let name = match &provider.prefix {
                    Some(prefix) => format!("{prefix}/{}", text[..at].trim_start_matches('/')),
                    None => text[..at].to_owned(),
                };
                (Item::named(&name)?, Some(text[at + 1..].to_owned()))
            }
            Service::ParameterStore => (Item::named(text.strip_prefix(':').unwrap_or(text))?, None),
            Service::S3 => (Item::object(text)?, None),
        };
        item.region.as_deref().map_or(Ok(()), check_region)?;
        if provider
            .allowed
            .as_ref()
            .is_some_and(|allowed| !allowed.is_match(&item.name))
        {
            return Err(format!("{} is not in the allow list", item.name));
        }
        Ok(Reference { item, key, ttl })
    }

    /// Its value, given its item's. `None` if the key is missing. An error quotes nothing of the secret.
    pub fn select(&self, content: &str) -> Result<Option<String>, String> {
        let Some(key) = &self.key else {
            return Ok(Some(content.to_owned()));
        };
        let fields: HashMap<String, &RawValue> =
            serde_json::from_str(content).map_err(|_| "the secret is not a JSON object")?;
        match fields.get(key).map(|value| value.get()) {
            None | Some("null") => Ok(None),
            Some(json) if json.starts_with(['{', '[']) => {
                Err(format!("the key {key} has an object or an array"))
            }
            // A number, such as the port in a secret of RDS, keeps its digits.
            Some(json) => Ok(Some(
                serde_json::from_str(json).unwrap_or_else(|_| json.to_owned()),
            )),
        }
    }
}

impl Item {
    fn named(encoded: &str) -> Result<Item, String> {
        let name = decoded(encoded).filter(|name| !name.is_empty());
        let name = name.ok_or("the name is empty, or its URL encoding is invalid")?;
        let region = name
            .strip_prefix("arn:")
            .and_then(|arn| arn.split(':').nth(2));
        let region = region
            .filter(|region| !region.is_empty())
            .map(str::to_owned);
        Ok(Item { name, region })
    }

    fn object(text: &str) -> Result<Item, String> {
        let parts = text
            .split_once(':')
            .filter(|(region, _)| !region.contains('/'));
        let (region, path) = parts.unwrap_or(("", text));
        let path = path.strip_prefix('/').unwrap_or(path);
        if !path.contains('/') || path.split('/').any(|part| matches!(part, "" | "." | "..")) {
            return Err(
                "expected REGION:BUCKET/KEY, where no part of the key is empty, . or ..".into(),
            );
        }
        Ok(Item {
            name: path.to_owned(),
            region: (!region.is_empty()).then(|| region.to_owned()),
        })
    }
}
