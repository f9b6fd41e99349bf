//! Temporary credentials from STS, through the AWS SDK's client and our HTTP client.

use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use aws_sdk_sts::config::http::{HttpRequest, HttpResponse};
use aws_sdk_sts::config::retry::RetryConfig;
use aws_sdk_sts::config::{
    BehaviorVersion, Builder, Credentials, IdentityCache, Region, StalledStreamProtectionConfig,
};
use aws_sdk_sts::error::{ConnectorError, SdkError};
use aws_sdk_sts::{Client, types};
use aws_smithy_runtime_api::client::http::{
    HttpConnector, HttpConnectorFuture, SharedHttpConnector, http_client_fn,
};
use object_store::aws::AwsCredentialProvider;
use object_store::client::HttpClient;
use ottla_connect::error::ConnectError;
use reqwest::StatusCode;

use super::errors::{AwsConnector, AwsError, Service, send};
use super::session::{Issuer, Refreshing, Session};
use super::without_logs;
use crate::base::system::read_text;
use crate::clients::egress_policy::{Guard, trace};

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

/// Who assumes a role.
#[derive(Debug)]
pub enum Caller<C = AwsCredentialProvider> {
    Credentials(C),
    /// The token file. It is read for each request, because Kubernetes rotates it.
    WebIdentity(PathBuf),
}

/// The role's credentials, obtained with `caller`'s and refreshed before they expire.
pub fn assume_role(
    role: &Role<'_>,
    caller: AwsCredentialProvider,
    guard: &Guard,
) -> Result<AwsCredentialProvider, ConnectError> {
    provider(role, Caller::Credentials(caller), guard)
}

pub fn provider(
    role: &Role<'_>,
    caller: Caller,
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
        "" => super::endpoint("sts", role.region)?,
        given if given.contains("://") => given.to_owned(),
        host => format!("https://{host}"),
    };
    let url = guard
        .check(&endpoint)
        .map_err(|e| ConnectError::config(format!("STS endpoint: {e}")))?;
    let region = url.host_str().and_then(region_of).unwrap_or(role.region);
    let session_name = match (role.session_name, &caller) {
        ("", Caller::Credentials(_)) => "ottla-connect",
        ("", Caller::WebIdentity(_)) => "WebIdentitySession",
        (name, _) => name,
    };
    let client = AwsConnector(guard.clone(), Service::Credentials).client();
    let transport = SharedHttpConnector::new(Transport(client));
    // `Refreshing` caches and backs off, and the HTTP client has the timeouts.
    let config = Builder::new()
        .behavior_version(BehaviorVersion::latest())
        .region(Region::new(region.to_owned()))
        .endpoint_url(url)
        .http_client(http_client_fn(move |_, _| transport.clone()))
        .identity_cache(IdentityCache::no_cache())
        .retry_config(RetryConfig::disabled())
        .stalled_stream_protection(StalledStreamProtectionConfig::disabled());
    Ok(Arc::new(Refreshing::new(AssumeRole {
        arn: role.arn.to_owned(),
        session_name: session_name.to_owned(),
        external_id: Some(role.external_id.to_owned()).filter(|id| !id.is_empty()),
        duration_seconds: role.duration_seconds.try_into().unwrap_or(i32::MAX),
        caller,
        config,
    })))
}

/// The region that a host of Amazon's STS, or of a VPC endpoint for it, expects in signatures.
pub(super) fn region_of(host: &str) -> Option<&str> {
    if host == GLOBAL_HOST {
        return Some("us-east-1");
    }
    let (labels, _) = host.split_once(".amazonaws.com")?;
    labels
        .split('.')
        .skip_while(|label| !matches!(*label, "sts" | "sts-fips"))
        .nth(1)
}

#[derive(Debug)]
struct AssumeRole {
    arn: String,
    session_name: String,
    external_id: Option<String>,
    duration_seconds: i32,
    caller: Caller,
    config: Builder,
}

impl AssumeRole {
    async fn request(&self) -> Result<Option<types::Credentials>, AwsError> {
        let config = self.config.clone();
        match &self.caller {
            Caller::Credentials(provider) => {
                let keys = provider
                    .get_credential()
                    .await
                    .map_err(|e| AwsError::from_cause(&e))?;
                let keys = Credentials::new(
                    &keys.key_id,
                    &keys.secret_key,
                    keys.token.clone(),
                    None,
                    "ottla",
                );
                let request = Client::from_conf(config.credentials_provider(keys).build())
                    .assume_role()
                    .role_arn(&self.arn)
                    .role_session_name(&self.session_name)
                    .duration_seconds(self.duration_seconds)
                    .set_external_id(self.external_id.clone());
                Ok(without_logs(request.send())
                    .await
                    .map_err(classify)?
                    .credentials)
            }
            Caller::WebIdentity(file) => {
                let token = read_text(file)
                    .map_err(|e| AwsError::permanent(format!("{}: {e}", file.display())))?;
                let request = Client::from_conf(config.build())
                    .assume_role_with_web_identity()
                    .role_arn(&self.arn)
                    .role_session_name(&self.session_name)
                    .web_identity_token(token.trim());
                Ok(without_logs(request.send())
                    .await
                    .map_err(classify)?
                    .credentials)
            }
        }
    }
}

#[async_trait]
impl Issuer for AssumeRole {
    fn name(&self) -> String {
        format!("assuming role {}", self.arn)
    }

    async fn issue(&self) -> Result<Session, AwsError> {
        let issued = self.request().await?;
        let issued =
            issued.ok_or_else(|| AwsError::permanent("the response has no Credentials"))?;
        let expires = issued.expiration.try_into().ok();
        Session::new(
            issued.access_key_id(),
            issued.secret_access_key(),
            Some(issued.session_token()),
            expires,
        )
    }
}

/// [`Transport`] has classified its own errors. Any other is a request that cannot be built, or a malformed response.
fn classify<E: Error + 'static>(error: SdkError<E>) -> AwsError {
    match &error {
        SdkError::DispatchFailure(failure) if failure.is_io() => AwsError::from_cause(&error),
        _ => AwsError::permanent(trace(&error)),
    }
}

/// Sends the SDK's requests under the egress policy. A rejected request becomes an [`AwsError`].
#[derive(Debug)]
struct Transport(HttpClient);

impl HttpConnector for Transport {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        let client = self.0.clone();
        HttpConnectorFuture::new(async move {
            let request = request
                .try_into_http1x()
                .map_err(|e| ConnectorError::user(e.into()))?;
            let request = request.map(|body| body.bytes().unwrap_or_default().to_vec().into());
            let body = send(&client, request)
                .await
                .map_err(|e| ConnectorError::io(e.into()))?;
            Ok(HttpResponse::new(StatusCode::OK.into(), body.into()))
        })
    }
}
