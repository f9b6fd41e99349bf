//! Subjects, versions and compatibility levels in a schema registry with Confluent's API.

use std::collections::HashMap;

use ottla_client::rest_client::{Method, RestClient, RestError};
pub use ottla_connect::converter::registry::Reference;
use ottla_connect::converter::registry::{SchemaId, references::Stored};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

type Result<T, E = RestError> = std::result::Result<T, E>;

const SUBJECT_SOFT_DELETED: i64 = 40404;
const VERSION_SOFT_DELETED: i64 = 40406;

/// A registry omits the type of an Avro schema.
fn avro() -> String {
    "AVRO".into()
}

#[derive(Debug, Deserialize, Serialize)]
pub struct Schema {
    #[serde(alias = "schemaType", default = "avro")]
    pub schema_type: String,
    pub schema: String,
    #[serde(default)]
    pub references: Vec<Reference>,
}

impl Schema {
    fn body(&self) -> Value {
        json!({"schemaType": self.schema_type, "schema": self.schema, "references": self.references})
    }
}

#[derive(Debug, Deserialize, Serialize)]
pub struct Version {
    pub subject: String,
    pub version: i32,
    pub id: i32,
    #[serde(flatten)]
    pub schema: Schema,
}

/// A subject with its latest version, if the registry lists that.
#[derive(Debug, Default, Deserialize, Serialize)]
pub struct Subject {
    pub subject: String,
    pub version: Option<i32>,
    pub id: Option<i32>,
    #[serde(alias = "schemaType")]
    pub schema_type: Option<String>,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct Usage {
    pub subject: String,
    pub version: i32,
}

#[derive(Debug, Serialize)]
pub struct Identified {
    pub id: i32,
    #[serde(flatten)]
    pub schema: Schema,
    pub subjects: Vec<Usage>,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct Check {
    #[serde(alias = "is_compatible")]
    pub compatible: bool,
    #[serde(default)]
    pub messages: Vec<String>,
}

#[derive(Debug, Serialize)]
pub struct Compatibility {
    pub level: String,
    /// Whether the subject has no level of its own.
    pub inherited: bool,
}

pub async fn list(registry: &RestClient) -> Result<Vec<Subject>> {
    let mut names: Vec<String> = registry.get(&["subjects"]).await?;
    names.sort();
    // Some registries lack this route, or limit its results.
    let latest = registry.request(Method::GET, &["schemas"], &[("latestOnly", "true")], None);
    let latest: Vec<Subject> = latest.await.unwrap_or_default();
    let mut latest: HashMap<_, _> = latest
        .into_iter()
        .map(|each| (each.subject.clone(), each))
        .collect();
    let describe = |subject| match latest.remove(&subject) {
        Some(found) => Subject {
            schema_type: Some(found.schema_type.unwrap_or_else(avro)),
            ..found
        },
        None => Subject {
            subject,
            ..Subject::default()
        },
    };
    Ok(names.into_iter().map(describe).collect())
}

pub async fn versions(registry: &RestClient, subject: &str) -> Result<Vec<i32>> {
    registry.get(&["subjects", subject, "versions"]).await
}

/// `version` is a number or `latest`.
pub async fn get(registry: &RestClient, subject: &str, version: &str) -> Result<Version> {
    registry
        .get(&["subjects", subject, "versions", version])
        .await
}

pub async fn get_by_id(registry: &RestClient, id: i32) -> Result<Identified> {
    let text = id.to_string();
    Ok(Identified {
        id,
        schema: registry.get(&["schemas", "ids", &text]).await?,
        subjects: registry.get(&["schemas", "ids", &text, "versions"]).await?,
    })
}

/// The subject selects the context. A dead letter or a mirrored record has the schema of another subject.
pub async fn fetch_root(registry: &RestClient, id: SchemaId, subject: &str) -> Result<Stored> {
    let (kind, id) = match id {
        SchemaId::Number(id) => ("ids", id.to_string()),
        SchemaId::Guid(id) | SchemaId::GlueVersion(id) => ("guids", id.to_string()),
    };
    let path = ["schemas", kind, &id];
    match registry
        .request(Method::GET, &path, &[("subject", subject)], None)
        .await
    {
        Err(error) if error.status == Some(404) => registry.get(&path).await,
        other => other,
    }
}

pub async fn fetch_reference(
    registry: &RestClient,
    reference: Reference,
) -> Result<Stored, String> {
    let version = reference.version.to_string();
    let path = ["subjects", &reference.subject, "versions", &version];
    let stored = registry
        .request(Method::GET, &path, &[("deleted", "true")], None)
        .await;
    stored.map_err(|error| format!("reference {:?}: {error}", reference.name))
}

/// Returns the existing version if the subject has this schema already.
pub async fn register(registry: &RestClient, subject: &str, schema: &Schema) -> Result<Version> {
    let body = schema.body();
    let sent = registry
        .send(
            Method::POST,
            &["subjects", subject, "versions"],
            &[],
            Some(&body),
        )
        .await;
    if let Err(mut error) = sent {
        if error.status == Some(409)
            && let Ok(Check { messages, .. }) = check(registry, subject, schema).await
            && !messages.is_empty()
        {
            error.message = format!("the schema is not compatible. {}", messages.join(". "));
        }
        return Err(error);
    }
    // Not every registry returns the version with the id.
    registry
        .request(Method::POST, &["subjects", subject], &[], Some(&body))
        .await
}

/// Checks the schema against the versions that the subject's compatibility level covers.
pub async fn check(registry: &RestClient, subject: &str, schema: &Schema) -> Result<Check> {
    let path = ["compatibility", "subjects", subject, "versions"];
    let (query, body) = ([("verbose", "true")], schema.body());
    let check: Check = registry
        .request(Method::POST, &path, &query, Some(&body))
        .await?;
    let messages = check
        .messages
        .iter()
        .filter_map(|message| readable(message))
        .collect();
    Ok(Check { messages, ..check })
}

/// Takes the description out of `{errorType:'…', description:'…'}`, and drops the copy of the old schema.
fn readable(message: &str) -> Option<String> {
    let fields = message
        .strip_prefix('{')
        .and_then(|rest| rest.strip_suffix('}'));
    match fields.and_then(|fields| fields.split_once(':')) {
        Some(("oldSchema" | "compatibility" | "validateFields", _)) => None,
        Some(("oldSchemaVersion", version)) => {
            Some(format!("Compared with version {}", version.trim()))
        }
        Some(("errorType", rest)) => {
            let text = rest
                .split_once("description:")
                .map_or(rest, |(_, text)| text);
            let text = text.split(", additionalInfo:").next()?;
            let unquoted = text
                .strip_prefix(['\'', '"'])
                .and_then(|text| text.strip_suffix(['\'', '"']));
            Some(unquoted.unwrap_or(text).to_owned())
        }
        _ => Some(message.to_owned()),
    }
}

fn config_path(subject: Option<&str>) -> Vec<&str> {
    ["config"].into_iter().chain(subject).collect()
}

/// The subject's or the registry's own settings.
async fn own_config(registry: &RestClient, subject: Option<&str>) -> Result<Value> {
    match registry.get(&config_path(subject)).await {
        Err(error) if error.status == Some(404) => Ok(Value::Null),
        other => other,
    }
}

/// Without a subject, the registry's default level.
pub async fn compatibility(registry: &RestClient, subject: Option<&str>) -> Result<Compatibility> {
    #[derive(Deserialize)]
    struct Config {
        #[serde(rename = "compatibilityLevel")]
        level: String,
    }
    if let Ok(Config { level }) = serde_json::from_value(own_config(registry, subject).await?) {
        return Ok(Compatibility {
            level,
            inherited: false,
        });
    }
    let (path, query) = (config_path(subject), [("defaultToGlobal", "true")]);
    let Config { level } = registry.request(Method::GET, &path, &query, None).await?;
    Ok(Compatibility {
        level,
        inherited: true,
    })
}

/// Without a level, the inherited one applies again.
pub async fn set_compatibility(
    registry: &RestClient,
    subject: Option<&str>,
    level: Option<&str>,
) -> Result<()> {
    let path = config_path(subject);
    if let Some(level) = level {
        let body = json!({"compatibility": level});
        registry.send(Method::PUT, &path, &[], Some(&body)).await?;
    } else if let Value::Object(mut others) = own_config(registry, subject).await?
        && others.remove("compatibilityLevel").is_some()
    {
        // The API deletes all settings at once, so the others are written back.
        registry.send(Method::DELETE, &path, &[], None).await?;
        if !others.is_empty() {
            registry
                .send(Method::PUT, &path, &[], Some(&others.into()))
                .await?;
        }
    }
    Ok(())
}

/// Deletes one version or all. Unless the deletion is permanent, records that use the schema can still be decoded.
pub async fn delete(
    registry: &RestClient,
    subject: &str,
    version: Option<u32>,
    permanent: bool,
) -> Result<()> {
    let version = version.map(|version| version.to_string());
    let mut path = vec!["subjects", subject];
    if let Some(version) = &version {
        path.extend(["versions", version]);
    }
    if let Err(error) = registry.send(Method::DELETE, &path, &[], None).await
        && !(permanent
            && matches!(
                error.code,
                Some(SUBJECT_SOFT_DELETED | VERSION_SOFT_DELETED)
            ))
    {
        return Err(error);
    }
    if permanent {
        registry
            .send(Method::DELETE, &path, &[("permanent", "true")], None)
            .await?;
    }
    Ok(())
}
