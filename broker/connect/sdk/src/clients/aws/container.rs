//! Credentials from a container's agent: ECS task roles and EKS Pod Identity.

use std::fmt;
use std::path::PathBuf;

use async_trait::async_trait;
use object_store::client::{HttpClient, HttpRequest, HttpRequestBody};
use reqwest::Url;
use reqwest::header::{AUTHORIZATION, HeaderValue};

use super::errors::{AwsError, send};
use super::session::{Issuer, Session};
use crate::base::system::read_text;

#[derive(Debug, PartialEq, Eq)]
pub struct Endpoint {
    pub url: Url,
    pub authorization: Option<Authorization>,
}

#[derive(PartialEq, Eq)]
pub enum Authorization {
    Token(String),
    /// Read for each request, because Kubernetes rotates it.
    File(PathBuf),
}

impl fmt::Debug for Authorization {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Authorization::Token(_) => f.write_str("Token"),
            Authorization::File(path) => write!(f, "File({})", path.display()),
        }
    }
}

impl Authorization {
    fn header(&self) -> Result<HeaderValue, String> {
        let token = match self {
            Authorization::Token(token) => token.clone(),
            Authorization::File(path) => {
                read_text(path).map_err(|e| format!("{}: {e}", path.display()))?
            }
        };
        HeaderValue::from_bytes(token.trim().as_bytes())
            .map_err(|_| "the authorization token contains a control character".into())
    }
}

#[derive(Debug)]
pub struct Container {
    pub endpoint: Endpoint,
    pub client: HttpClient,
}

#[async_trait]
impl Issuer for Container {
    fn name(&self) -> String {
        "container credentials".into()
    }

    async fn issue(&self) -> Result<Session, AwsError> {
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        let uri = self.endpoint.url.as_str().parse();
        *request.uri_mut() =
            uri.map_err(|_| AwsError::permanent("the address is not a valid URI"))?;
        if let Some(authorization) = &self.endpoint.authorization {
            let header = authorization.header().map_err(AwsError::permanent)?;
            request.headers_mut().insert(AUTHORIZATION, header);
        }
        let body = send(&self.client, request).await?;
        let json: serde_json::Value = serde_json::from_str(&body).unwrap_or_default();
        Session::read(|name| json.get(name)?.as_str())
    }
}
