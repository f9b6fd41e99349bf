//! A client of Confluent's Schema Registry API.

mod history;

use bytes::Bytes;
use ottla_connect::config::Props;
use ottla_connect::converter::registry::references::{Stored, resolve};
use ottla_connect::converter::registry::{Reference, Registered};
use ottla_connect::error::ConnectError;
use ottla_schema::Format;
use reqwest::Method;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::keys::URL;
use super::login::Login;
use super::lookup::{Outage, Retrier};
use super::{Http, UNKNOWN};
use crate::clients::egress_policy::path_part;
use crate::clients::http::Cluster;

pub const GUIDS: &str = "/schemas/guids/";

pub struct Confluent {
    nodes: Cluster,
    login: Login,
}

#[derive(Deserialize)]
struct Found {
    version: i32,
}

impl Confluent {
    pub fn new(http: &Http, props: &Props) -> Result<Confluent, ConnectError> {
        Ok(Confluent {
            nodes: http.cluster(URL, props.get(URL).map_or("", String::as_str), None)?,
            login: Login::new(http, props)?,
        })
    }

    /// The schema at this path with all its references, or why records cannot use it.
    pub async fn schema(&self, path: &str, retrier: &Retrier) -> Result<Registered, String> {
        let root = self.get(path, retrier).await.ok_or(UNKNOWN)?;
        resolve(root, |reference| self.referenced(reference, retrier)).await
    }

    async fn referenced(&self, reference: Reference, retrier: &Retrier) -> Result<Stored, String> {
        let Reference {
            subject, version, ..
        } = &reference;
        let path = format!(
            "/subjects/{}/versions/{version}?deleted=true",
            path_part(subject)
        );
        self.get(&path, retrier).await.ok_or_else(|| {
            format!("The schema references version {version} of subject {subject:?}, which the registry does not have")
        })
    }

    /// Includes soft-deleted versions, so that a deletion does not change how old records are read.
    pub async fn version(
        &self,
        subject: &str,
        schema: &Registered,
        retrier: &Retrier,
    ) -> Option<i32> {
        let path = format!("/subjects/{}?deleted=true", path_part(subject));
        // Registries that know only Avro refuse the other fields.
        let mut body = json!({"schema": schema.text});
        if schema.format != Format::Avro {
            body["schemaType"] = json!(schema.format.as_str());
        }
        if !schema.references.is_empty() {
            body["references"] = json!(schema.references);
        }
        let body = Bytes::from(body.to_string());
        let found = retrier.run(|| self.send::<Found>(Method::POST, &path, body.clone()));
        Some(found.await?.version)
    }

    async fn get(&self, path: &str, retrier: &Retrier) -> Option<Stored> {
        retrier
            .run(|| self.send(Method::GET, path, Bytes::new()))
            .await
    }

    async fn is_registry(&self) -> Result<bool, Outage> {
        let headers = self.login.headers().await?;
        let answer = self
            .nodes
            .send(Method::GET, "/schemas/types", headers, Bytes::new())
            .await;
        let types = serde_json::from_slice::<Vec<String>>(&answer.map_err(Outage::new)?.body);
        Ok(types.is_ok_and(|types| types.iter().any(|name| name == "AVRO")))
    }

    /// `None` only if the registry's own error code says that the subject, version or schema is missing or invalid.
    async fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Option<T>, Outage> {
        let headers = self.login.headers().await?;
        let answer = self.nodes.send(method.clone(), path, headers, body).await;
        let answer = answer.map_err(Outage::new)?;
        let unexpected = || Outage::unexpected(&format!("{method} {path}"), &answer);
        if answer.is_success() {
            return serde_json::from_slice(&answer.body)
                .map(Some)
                .map_err(|_| unexpected());
        }
        let error: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
        match (answer.status, error["error_code"].as_i64()) {
            (404, Some(40401..=40403)) | (422, Some(42201 | 42202 | 42208)) => return Ok(None),
            // Corrupt data can look like a GUID, also to a registry that has no such route.
            (404, Some(404)) if path.starts_with(GUIDS) && self.is_registry().await? => {
                return Ok(None);
            }
            (401 | 403, _) => self.login.refused(),
            _ => {}
        }
        Err(unexpected())
    }
}
