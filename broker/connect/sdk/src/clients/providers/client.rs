//! Reads a secret, a parameter or an object.

use std::path::Path;
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use object_store::aws::AwsCredentialProvider;
use ottla_client::http::Failed;
use ottla_connect::error::ConnectError;
use reqwest::header::HeaderValue;
use reqwest::{Method, Request, Url};
use serde_json::{Value, json};

use super::definition::{Definition, Service};
use super::imports::Imports;
use super::reference::Item;
use crate::clients::certificates::lock;
use crate::clients::egress_policy::{Guard, path_part, trace};
use crate::clients::http::{self, Answer, Signer, exchange, typed};
use crate::clients::{aws, proxy};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Includes getting credentials.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const RESPONSE_BYTES_MAX: usize = 4 << 20;

#[derive(Clone, Debug, thiserror::Error)]
pub enum Failure {
    #[error("it does not exist")]
    Missing,
    #[error("{0}")]
    Permanent(String),
    #[error("{0}")]
    Transient(String),
}

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Failure {
        Failure::Permanent(error.message)
    }
}

impl From<Failed> for Failure {
    fn from(failed: Failed) -> Failure {
        match failed.permanent {
            true => Failure::Permanent(failed.reason),
            false => Failure::Transient(proxy::explain(&failed.reason)),
        }
    }
}

pub struct Client {
    pub definition: Definition,
    guard: Guard,
    http: OnceLock<Result<reqwest::Client, String>>,
    /// Selected again after a permanent failure, because the profile files may have changed.
    credentials: Mutex<Option<AwsCredentialProvider>>,
    /// Only for S3.
    imports: Option<Imports>,
}

impl Client {
    /// Sends no request.
    pub fn new(definition: Definition, guard: &Guard, spool: &Path) -> Result<Client, String> {
        let invalid = |why: String| format!("config.providers.{}: {why}", definition.name);
        if let Some(endpoint) = &definition.endpoint {
            guard
                .check(endpoint)
                .map_err(|refused| invalid(refused.to_string()))?;
        }
        let parent = definition.local_dir.as_deref().unwrap_or(spool);
        let imports = (definition.service == Service::S3)
            .then(|| Imports::new(parent))
            .transpose();
        let imports = imports.map_err(|error| invalid(format!("{}: {error}", parent.display())))?;
        Ok(Client {
            definition,
            guard: guard.clone(),
            http: OnceLock::new(),
            credentials: Mutex::default(),
            imports,
        })
    }

    /// Blocks. The value of an object is the path of its copy.
    pub fn read(&self, item: &Item) -> Result<String, Failure> {
        let read = self.send(item).and_then(|answer| match &self.imports {
            _ if answer.status != 200 => Err(rejection(&answer)),
            Some(imports) => imports
                .store(&item.name, &answer.body)
                .map_err(|error| Failure::Transient(format!("cannot store its copy: {error}"))),
            None => value(&answer)
                .ok_or_else(|| Failure::Transient("the response has no text value".into())),
        });
        if matches!(read, Err(Failure::Permanent(_))) {
            *lock(&self.credentials) = None;
        }
        read
    }

    fn send(&self, item: &Item) -> Result<Answer, Failure> {
        let definition = &self.definition;
        let region = match item.region.as_ref().or(definition.region.as_ref()) {
            Some(region) => region.clone(),
            None => aws::default_region()?.ok_or_else(|| {
                let (name, key) = (&definition.name, definition.parameters[0]);
                Failure::Permanent(format!(
                    "set config.providers.{name}.param.{key} or AWS_REGION"
                ))
            })?,
        };
        let service = match definition.service {
            Service::SecretsManager => "secrets manager",
            Service::ParameterStore => "ssm",
            Service::S3 => "s3",
        };
        let address = match &definition.endpoint {
            Some(address) => address.clone(),
            None => aws::endpoint(service, &region)?,
        };
        let url = self
            .guard
            .check(&address)
            .map_err(|refused| Failure::Permanent(refused.to_string()))?;
        let (mut request, body) = request(definition.service, url, &item.name);
        let signer = Signer {
            credentials: self.credentials(definition.region.as_ref().unwrap_or(&region))?,
            service: service.replace(' ', ""),
            region,
        };
        let client = self.http.get_or_init(|| {
            // Requests are rare, and a NAT gateway drops idle connections without notice.
            let builder = self.guard.builder().pool_max_idle_per_host(0);
            builder
                .connect_timeout(CONNECT_TIMEOUT)
                .build()
                .map_err(|error| trace(&error))
        });
        let client = client.clone().map_err(Failure::Permanent)?;
        let sent = http::wait(REQUEST_TIMEOUT, async move {
            signer.sign(&mut request, body).await?;
            exchange(&client, request, RESPONSE_BYTES_MAX).await
        });
        Ok(sent.map_err(Failure::Transient)??)
    }

    fn credentials(&self, region: &str) -> Result<AwsCredentialProvider, ConnectError> {
        let mut cached = lock(&self.credentials);
        if let Some(credentials) = &*cached {
            return Ok(credentials.clone());
        }
        let own = self
            .definition
            .keys
            .as_ref()
            .map(|(id, secret)| (id.as_str(), secret.reveal()));
        Ok(cached
            .insert(aws::credentials(own, region, &self.guard)?)
            .clone())
    }
}

/// The request, and its body for the signature.
fn request(service: Service, mut url: Url, name: &str) -> (Request, Bytes) {
    let (target, body) = match service {
        Service::SecretsManager => ("secretsmanager.GetSecretValue", json!({"SecretId": name})),
        Service::ParameterStore => (
            "AmazonSSM.GetParameter",
            json!({"Name": name, "WithDecryption": true}),
        ),
        Service::S3 => {
            // AWS signs a tilde as it is.
            let object = path_part(name).replace("%2F", "/").replace("%7E", "~");
            let path = format!("{}/{object}", url.path().trim_end_matches('/'));
            url.set_path(&path);
            return (Request::new(Method::GET, url), Bytes::new());
        }
    };
    let body = Bytes::from(body.to_string());
    let mut request = Request::new(Method::POST, url);
    *request.headers_mut() = typed("application/x-amz-json-1.1");
    request
        .headers_mut()
        .insert("x-amz-target", HeaderValue::from_static(target));
    *request.body_mut() = Some(body.clone().into());
    (request, body)
}

fn value(answer: &Answer) -> Option<String> {
    let body: Value = serde_json::from_slice(&answer.body).ok()?;
    match body["SecretString"]
        .as_str()
        .or(body["Parameter"]["Value"].as_str())
    {
        Some(text) => Some(text.to_owned()),
        None => String::from_utf8(STANDARD.decode(body["SecretBinary"].as_str()?).ok()?).ok(),
    }
}

/// Quotes only the code and the message: S3 echoes session tokens in other elements.
fn rejection(answer: &Answer) -> Failure {
    let text = String::from_utf8_lossy(&answer.body);
    let json: Value = serde_json::from_str(&text).unwrap_or_default();
    let code = json["__type"].as_str().or(aws::element(&text, "Code"));
    let code = code
        .and_then(|code| code.rsplit('#').next())
        .unwrap_or_default();
    let message = json["message"].as_str().or(json["Message"].as_str());
    let message = message
        .or(aws::element(&text, "Message"))
        .unwrap_or_default();
    let why = format!("status {} {code:.100} {message:.500}", answer.status)
        .trim_end()
        .to_owned();
    match code {
        "ResourceNotFoundException" | "ParameterNotFound" | "NoSuchKey" => Failure::Missing,
        _ if aws::is_transient(answer.status, code) => Failure::Transient(why),
        _ => Failure::Permanent(why),
    }
}
