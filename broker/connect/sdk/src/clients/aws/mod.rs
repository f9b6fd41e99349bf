//! AWS credentials, and which of AWS's errors a retry can fix.
//!
//! | file | contents |
//! | --- | --- |
//! | `environment.rs` | the worker's variables and profiles; endpoints |
//! | `source.rs` | which source of the default chain the worker's environment selects |
//! | `profile.rs` | the shared config and credentials files |
//! | `process.rs` | `credential_process` |
//! | `container.rs` | ECS task roles and EKS Pod Identity |
//! | `sts.rs` | AssumeRole and web identity |
//! | `session.rs` | caching and refreshing temporary credentials |
//! | `java.rs` | the provider classes of Java connectors |
//! | `msk/` | a Kafka client's IAM login |
//! | `errors.rs` | permanent and transient errors |

mod container;
mod environment;
mod errors;
pub mod java;
pub mod msk;
mod process;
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
use tracing::Dispatch;
use tracing::instrument::WithSubscriber;

use super::egress_policy::Guard;
use environment::Environment;
pub use errors::{
    AwsConnector, AwsError, Service, element, had_no_effect, is_denial, is_denied, is_permanent,
    is_transient,
};
use session::Refreshing;
use source::Source;
use sts::Caller;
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
    let env = Environment::read();
    let region = sts_region(&env, region, guard);
    let found =
        source::select(&env, guard).and_then(|source| provider(source, &env, &region, guard));
    Ok(found.unwrap_or_else(|why| Arc::new(Unavailable(why))))
}

/// Where the worker's own role is assumed: in the worker's region, because a private subnet may reach no other STS.
/// In the destination's region if the worker has none, or the egress policy does not allow its STS.
fn sts_region(env: &Environment, destination: &str, guard: &Guard) -> String {
    let is_allowed = |region: &String| {
        env.endpoint("sts", region)
            .is_ok_and(|url| guard.check(&url).is_ok())
    };
    env.region()
        .filter(is_allowed)
        .unwrap_or_else(|| destination.to_owned())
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
pub fn endpoint(service: &str, region: &str) -> Result<String, ConnectError> {
    Environment::read()
        .endpoint(service, region)
        .map_err(ConnectError::config)
}

pub fn default_region() -> Result<Option<String>, ConnectError> {
    let env = Environment::read();
    match (env.region(), env.malformed) {
        (None, Some(problem)) => Err(ConnectError::config(problem)),
        (region, _) => Ok(region),
    }
}

/// The SDK logs tokens and command lines at its lower levels, and the REST API can change log levels.
fn without_logs<F: Future>(future: F) -> impl Future<Output = F::Output> {
    future.with_subscriber(Dispatch::none())
}

/// For addresses from the worker's environment, which no connector can influence.
fn unrestricted() -> Guard {
    Guard {
        allow_link_local: true,
        ..Guard::default()
    }
}

fn provider(
    source: Source,
    env: &Environment,
    region: &str,
    guard: &Guard,
) -> Result<AwsCredentialProvider, String> {
    Ok(match source {
        Source::Keys(credential) => Arc::new(StaticCredentialProvider::new(credential)),
        Source::Profile(profile) => Arc::new(profile),
        Source::Container(endpoint) => {
            let client = AwsConnector(unrestricted(), Service::Credentials).client();
            Arc::new(Refreshing::new(container::Container { endpoint, client }))
        }
        Source::Process(process) => Arc::new(Refreshing::new(process)),
        Source::Role {
            arn,
            session_name,
            external_id,
            duration_seconds,
            caller,
        } => {
            let caller = match caller {
                Caller::Credentials(source) => {
                    Caller::Credentials(provider(*source, env, region, guard)?)
                }
                Caller::WebIdentity(file) => Caller::WebIdentity(file),
            };
            let role = Role {
                arn: &arn,
                session_name: &session_name,
                external_id: &external_id,
                duration_seconds,
                region,
                endpoint: &env.endpoint("sts", region)?,
            };
            // The connector's region can be part of this address, so the egress policy applies.
            sts::provider(&role, caller, guard).map_err(|e| e.message)?
        }
        Source::Instance { endpoint } => {
            let mut builder = AmazonS3Builder::new()
                .with_bucket_name("none")
                .with_region(region)
                .with_http_connector(AwsConnector(unrestricted(), Service::Credentials))
                .with_retry(RetryConfig {
                    max_retries: 0,
                    ..RetryConfig::default()
                });
            if let Some(endpoint) = endpoint {
                builder = builder.with_metadata_endpoint(endpoint.trim_end_matches('/'));
            }
            if let Some(fallback) = env.variable("AWS_IMDSV1_FALLBACK") {
                builder = builder.with_config(AmazonS3ConfigKey::ImdsV1Fallback, fallback);
            }
            builder
                .build()
                .map_err(|e| e.to_string())?
                .credentials()
                .clone()
        }
    })
}

/// Credentials that can be sent in HTTP headers. The signer panics on others.
fn checked(id: &str, secret: &str, token: Option<&str>) -> Result<AwsCredential, String> {
    let token = token.filter(|token| !token.is_empty());
    if id
        .chars()
        .chain(token.unwrap_or_default().chars())
        .any(|c| c.is_control() || !c.is_ascii())
    {
        return Err(
            "the AWS access key ID or session token contains a control character or is not ASCII"
                .into(),
        );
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
