//! Temporary credentials from STS's AssumeRole.

use std::sync::Arc;

use async_trait::async_trait;
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{HttpClient, HttpRequest};
use ottla_connect::error::ConnectError;
use reqwest::header::{CONTENT_TYPE, HeaderValue};
use reqwest::{Method, Url};

use super::errors::{AwsConnector, AwsError, Service, element, send};
use super::session::{Issuer, Refreshing, Session};
use crate::clients::egress_policy::{Guard, path_part};

/// Requests to this host are signed for us-east-1.
const GLOBAL_HOST: &str = "sts.amazonaws.com";

/// The role to assume. Empty text selects the default.
pub struct Role<'a> {
    pub arn: &'a str,
    pub session_name: &'a str,
    pub external_id: &'a str,
    pub duration_seconds: i64,
    pub region: &'a str,
    pub endpoint: &'a str,
}

/// The role's credentials, obtained with `caller`'s and refreshed before they expire.
pub fn assume_role(
    role: &Role<'_>,
    caller: AwsCredentialProvider,
    guard: &Guard,
) -> Result<AwsCredentialProvider, ConnectError> {
    if !role
        .region
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
    {
        return Err(ConnectError::config(format!(
            "the STS region {} may contain only letters, digits, -, _ and .",
            role.region
        )));
    }
    let endpoint = match role.endpoint {
        "" => super::endpoint("sts", role.region),
        given if given.contains("://") => given.to_owned(),
        host => format!("https://{host}"),
    };
    let url = guard
        .check(&endpoint)
        .map_err(|e| ConnectError::config(format!("STS endpoint: {e}")))?;
    let region = match url.host_str() {
        Some(GLOBAL_HOST) => "us-east-1",
        _ => role.region,
    };
    let session_name = match role.session_name {
        "" => "ottla-connect",
        name => name,
    };
    let mut form = format!(
        "Action=AssumeRole&Version=2011-06-15&RoleArn={}&RoleSessionName={}&DurationSeconds={}",
        path_part(role.arn),
        path_part(session_name),
        role.duration_seconds
    );
    if !role.external_id.is_empty() {
        form += &format!("&ExternalId={}", path_part(role.external_id));
    }
    Ok(Arc::new(Refreshing::new(AssumeRole {
        arn: role.arn.to_owned(),
        region: region.to_owned(),
        url,
        form,
        caller,
        client: AwsConnector(guard.clone(), Service::Credentials).client(),
    })))
}

#[derive(Debug)]
struct AssumeRole {
    arn: String,
    region: String,
    url: Url,
    form: String,
    caller: AwsCredentialProvider,
    client: HttpClient,
}

#[async_trait]
impl Issuer for AssumeRole {
    fn name(&self) -> String {
        format!("assuming role {}", self.arn)
    }

    async fn issue(&self) -> Result<Session, AwsError> {
        let caller = self.caller.get_credential().await;
        let caller = caller.map_err(|e| AwsError::from_cause(&e))?;
        let mut request = HttpRequest::new(self.form.clone().into());
        *request.method_mut() = Method::POST;
        let uri = self.url.as_str().parse();
        *request.uri_mut() =
            uri.map_err(|_| AwsError::permanent("the STS endpoint is not a valid URI"))?;
        let form_type = HeaderValue::from_static("application/x-www-form-urlencoded");
        request.headers_mut().insert(CONTENT_TYPE, form_type);
        AwsAuthorizer::new(&caller, "sts", &self.region)
            .try_authorize(&mut request, None)
            .map_err(|e| AwsError::permanent(e.to_string()))?;
        let body = send(&self.client, request).await?;
        Session::read("SessionToken", |name| element(&body, name))
    }
}
