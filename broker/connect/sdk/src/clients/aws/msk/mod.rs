//! Signs a Kafka client's IAM login at Amazon MSK.

pub(in crate::clients) mod options;
mod region;
mod signature;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use object_store::aws::{AwsCredential, AwsCredentialProvider};
use ottla_client::Backoff;
use ottla_security::sasl::aws_iam::{self, Signer, Signing};
use ottla_security::{Lookup, SettingsError};
use tokio::sync::{Mutex, OnceCell};
use tokio::time::Instant;

use super::environment::Environment;
use super::errors::AwsError;
use super::source::{self, SESSION_SECONDS, Source};
use super::sts::Caller;
use super::{checked, is_permanent, provider, unrestricted};
use crate::clients::proxy::Proxy;
use options::{Identity, Options};

/// A token is valid for 15 minutes, but not beyond the life of its credentials.
const TOKEN_REUSE: Duration = Duration::from_secs(10);
const BACKOFF_FIRST: Duration = Duration::from_millis(500);

static PROXY: OnceLock<Proxy> = OnceLock::new();

/// Sends the STS requests of this process's IAM logins through its worker's proxy.
pub fn use_proxy(proxy: &Proxy) {
    PROXY.get_or_init(|| proxy.clone());
}

/// Lets every Kafka client of this process log in with IAM.
pub fn install() {
    aws_iam::install(create);
}

/// Reads no AWS file and sends no request before the first login.
fn create(lookup: Lookup) -> Result<Arc<dyn Signer>, SettingsError> {
    let servers = lookup("bootstrap.servers").unwrap_or_default();
    Ok(Arc::new(MskSigner {
        options: Options::read(lookup)?,
        bootstrap_region: region::in_text(&servers).map(str::to_owned),
        credentials: OnceCell::new(),
        shared_token: Mutex::new((None, Backoff::new(BACKOFF_FIRST, TOKEN_REUSE))),
    }))
}

/// A token or the error, and until when it is reused.
type Cached = (Result<String, String>, Instant);

struct MskSigner {
    options: Options,
    bootstrap_region: Option<String>,
    credentials: OnceCell<AwsCredentialProvider>,
    /// For librdkafka's clients, which ask several times a second.
    shared_token: Mutex<(Option<Cached>, Backoff)>,
}

impl MskSigner {
    fn region(&self, host: Option<&str>) -> Result<String, String> {
        let named = host.and_then(region::in_text);
        let named = named
            .or(self.bootstrap_region.as_deref())
            .map(str::to_owned);
        named.or_else(|| self.environment().region()).ok_or_else(|| {
            "an IAM login needs the cluster's region, and the broker's host name has none: set AWS_REGION".into()
        })
    }

    fn environment(&self) -> Environment {
        let profile = match &self.options.identity {
            Identity::Profile(name) => Some(("AWS_PROFILE", name.as_str())),
            _ => None,
        };
        let fips = self
            .options
            .uses_fips
            .then_some(("AWS_USE_FIPS_ENDPOINT", "true"));
        Environment::read_with(profile.into_iter().chain(fips))
    }

    /// A profile or role that fails is an error. AWS's library would go on with another identity.
    fn provider(&self, region: &str) -> Result<AwsCredentialProvider, String> {
        let (env, mut guard) = (self.environment(), unrestricted());
        guard.proxy = PROXY.get().cloned();
        let default_chain = || {
            source::find(&env, &guard)?.ok_or_else(|| {
                format!(
                    "there is no AWS_ACCESS_KEY_ID, web identity token, key in profile {} or container role, and \
                     AWS_EC2_METADATA_DISABLED is set",
                    env.profile_name
                )
            })
        };
        let source = match &self.options.identity {
            Identity::DefaultChain => default_chain()?,
            Identity::Profile(_) => source::profile_only(&env, &guard)?,
            Identity::Role {
                arn,
                session_name,
                external_id,
                keys,
            } => Source::Role {
                arn: arn.clone(),
                session_name: session_name.clone(),
                external_id: external_id.clone(),
                duration_seconds: SESSION_SECONDS,
                caller: Caller::Credentials(Box::new(match keys {
                    Some((id, secret, token)) => {
                        Source::Keys(checked(id, secret, token.as_deref())?)
                    }
                    None => default_chain()?,
                })),
            },
        };
        let sts_region = self.options.sts_region.as_deref().unwrap_or(region);
        provider(source, &env, sts_region, &guard)
    }

    async fn credential(&self, region: &str) -> Result<Arc<AwsCredential>, String> {
        let failed = |why: String| format!("no AWS credentials for the IAM login: {why}");
        let provider = self
            .credentials
            .get_or_try_init(|| async { self.provider(region) });
        let provider = provider.await.map_err(failed)?;
        let max_backoff = self.options.max_backoff;
        let mut backoff = Backoff::new(BACKOFF_FIRST.min(max_backoff), max_backoff);
        let mut retries_left = self.options.max_retries;
        let credential = loop {
            match provider.get_credential().await {
                Ok(credential) => break credential,
                Err(error) if retries_left == 0 || is_permanent(&error) => {
                    return Err(failed(AwsError::from_cause(&error).message));
                }
                Err(_) => retries_left -= 1,
            }
            tokio::time::sleep(backoff.next_delay()).await;
        };
        if self.options.logs_key_id {
            tracing::debug!("the IAM login uses the access key {}", credential.key_id);
        }
        Ok(credential)
    }

    async fn new_token(&self, host: Option<&str>) -> Result<String, String> {
        let region = self.region(host)?;
        let credential = self.credential(&region).await?;
        signature::token(&credential, &region)
    }

    async fn shared_token(&self) -> Result<String, String> {
        let (cached, backoff) = &mut *self.shared_token.lock().await;
        if let Some((token, until)) = cached
            && Instant::now() < *until
        {
            return token.clone();
        }
        let token = self.new_token(None).await;
        let reuse = if token.is_ok() {
            backoff.reset();
            TOKEN_REUSE
        } else {
            backoff.next_delay()
        };
        *cached = Some((token.clone(), Instant::now() + reuse));
        token
    }
}

impl Signer for MskSigner {
    fn user(&self) -> &str {
        match &self.options.identity {
            Identity::DefaultChain => "the default AWS identity",
            Identity::Profile(name) | Identity::Role { arn: name, .. } => name,
        }
    }

    fn token<'a>(&'a self, host: Option<&'a str>) -> Signing<'a> {
        match host {
            Some(_) => Box::pin(self.new_token(host)),
            None => Box::pin(self.shared_token()),
        }
    }

    fn payload<'a>(&'a self, host: &'a str) -> Signing<'a> {
        Box::pin(async move {
            let region = self.region(Some(host))?;
            let credential = self.credential(&region).await?;
            signature::payload(&credential, host, &region)
        })
    }
}
