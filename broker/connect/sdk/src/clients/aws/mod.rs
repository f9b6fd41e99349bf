//! AWS credentials, and which of AWS's errors a retry can fix.
//!
//! | file | contents |
//! | --- | --- |
//! | `source.rs` | which source of the default chain the worker's environment selects |
//! | `profile.rs` | the shared credentials file |
//! | `container.rs` | ECS task roles and EKS Pod Identity |
//! | `sts.rs` | AssumeRole |
//! | `session.rs` | caching and refreshing temporary credentials |
//! | `errors.rs` | permanent and transient errors |

mod container;
mod errors;
mod profile;
mod session;
mod source;
mod sts;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use async_trait::async_trait;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredential, AwsCredentialProvider};
use object_store::{CredentialProvider, RetryConfig, StaticCredentialProvider};
use ottla_connect::error::ConnectError;

use super::egress_policy::Guard;
use errors::AwsError;
pub use errors::{AwsConnector, Service, element, had_no_effect, is_permanent, is_transient};
use session::Refreshing;
use source::Source;
pub use sts::{Role, assume_role};

/// A connector's own access key and secret key, or else the default chain. Own keys take nothing from the environment.
/// No request is sent until credentials are needed.
pub fn credentials(
    own: Option<(&str, &str)>,
    region: &str,
    guard: &Guard,
) -> Result<AwsCredentialProvider, ConnectError> {
    if let Some((id, secret)) = own {
        let credential = checked(id, secret, None).map_err(ConnectError::config)?;
        return Ok(Arc::new(StaticCredentialProvider::new(credential)));
    }
    // A configuration may be validated on a machine without credentials, so the error waits for the first request.
    let found = source::select(&variable, guard).and_then(|source| provider(source, region, guard));
    Ok(found.unwrap_or_else(|why| Arc::new(Unavailable(why))))
}

/// Gives the builder the default chain, for a command that is not subject to the egress policy.
pub fn chain(builder: AmazonS3Builder) -> AmazonS3Builder {
    let region = builder.get_config_value(&AmazonS3ConfigKey::Region);
    match credentials(
        None,
        region.as_deref().unwrap_or("us-east-1"),
        &unrestricted(),
    ) {
        Ok(credentials) => builder.with_credentials(credentials),
        Err(_) => builder,
    }
}

/// The address of a service in a region, unless the environment overrides it as it does for the AWS SDKs.
pub fn endpoint(service: &str, region: &str) -> String {
    variable(&format!("AWS_ENDPOINT_URL_{}", service.to_uppercase()))
        .or_else(|| variable("AWS_ENDPOINT_URL"))
        .unwrap_or_else(|| regional_endpoint(service, region))
}

pub fn default_region() -> Option<String> {
    variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"))
}

fn regional_endpoint(service: &str, region: &str) -> String {
    let china = if region.starts_with("cn-") { ".cn" } else { "" };
    format!("https://{service}.{region}.amazonaws.com{china}")
}

/// An environment variable that is set and not blank.
fn variable(name: &str) -> Option<String> {
    let value = std::env::var(name).ok()?;
    Some(value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// For addresses from the worker's environment, which no connector can influence.
fn unrestricted() -> Guard {
    Guard {
        allow_link_local: true,
        allowed_hosts: Vec::new(),
    }
}

fn provider(source: Source, region: &str, guard: &Guard) -> Result<AwsCredentialProvider, String> {
    let from_library = |builder: AmazonS3Builder, guard: Guard| {
        let store = builder
            .with_bucket_name("none")
            .with_region(region)
            .with_http_connector(AwsConnector(guard, Service::Credentials))
            .with_retry(RetryConfig {
                max_retries: 0,
                ..RetryConfig::default()
            })
            .build();
        store
            .map(|store| store.credentials().clone())
            .map_err(|e| e.to_string())
    };
    Ok(match source {
        Source::Keys(credential) => Arc::new(StaticCredentialProvider::new(credential)),
        Source::Profile(profile) => Arc::new(profile),
        Source::Container(endpoint) => {
            let client = AwsConnector(unrestricted(), Service::Credentials).client();
            Arc::new(Refreshing::new(container::Container { endpoint, client }))
        }
        Source::WebIdentity {
            token_file,
            role_arn,
        } => {
            let session_name = variable("AWS_ROLE_SESSION_NAME");
            let endpoint = variable("AWS_ENDPOINT_URL_STS")
                .unwrap_or_else(|| regional_endpoint("sts", region));
            let builder = AmazonS3Builder::new()
                .with_config(AmazonS3ConfigKey::WebIdentityTokenFile, token_file)
                .with_config(AmazonS3ConfigKey::RoleArn, role_arn)
                .with_config(
                    AmazonS3ConfigKey::RoleSessionName,
                    session_name.as_deref().unwrap_or("WebIdentitySession"),
                )
                .with_config(AmazonS3ConfigKey::StsEndpoint, endpoint);
            // The connector's region is part of this address.
            from_library(builder, guard.clone())?
        }
        Source::Instance { endpoint } => {
            let mut builder = AmazonS3Builder::new();
            if let Some(endpoint) = endpoint {
                builder = builder.with_metadata_endpoint(endpoint.trim_end_matches('/'));
            }
            if let Some(fallback) = variable("AWS_IMDSV1_FALLBACK") {
                builder = builder.with_config(AmazonS3ConfigKey::ImdsV1Fallback, fallback);
            }
            from_library(builder, unrestricted())?
        }
    })
}

/// Credentials that can be sent in HTTP headers. The signer panics on others.
fn checked(id: &str, secret: &str, token: Option<&str>) -> Result<AwsCredential, String> {
    let token = token.filter(|token| !token.is_empty());
    if id
        .chars()
        .chain(token.unwrap_or_default().chars())
        .any(char::is_control)
    {
        return Err("the AWS access key ID or session token contains a control character".into());
    }
    Ok(AwsCredential {
        key_id: id.to_owned(),
        secret_key: secret.to_owned(),
        token: token.map(str::to_owned),
    })
}

/// Why there are no credentials.
#[derive(Debug)]
struct Unavailable(String);

#[async_trait]
impl CredentialProvider for Unavailable {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        Err(AwsError::permanent(format!("no AWS credentials: {}", self.0)).into())
    }
}
