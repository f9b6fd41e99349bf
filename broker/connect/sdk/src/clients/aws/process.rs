//! Credentials from a profile's `credential_process`.

use std::time::Duration;

use async_trait::async_trait;
use aws_config::credential_process::CredentialProcessProvider;
use aws_credential_types::provider::ProvideCredentials;

use super::errors::{AwsError, MESSAGE_CHARS_MAX};
use super::session::{Issuer, Session};
use super::without_logs;
use crate::clients::egress_policy::trace;

const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub struct Process {
    profile: String,
    provider: CredentialProcessProvider,
}

impl Process {
    pub fn new(profile: &str, command: &str) -> Process {
        Process {
            profile: profile.to_owned(),
            // A continuation line holds more arguments, not another command.
            provider: CredentialProcessProvider::new(command.replace('\n', " ")),
        }
    }
}

#[async_trait]
impl Issuer for Process {
    fn name(&self) -> String {
        format!("credential_process of profile {}", self.profile)
    }

    async fn issue(&self) -> Result<Session, AwsError> {
        let issued =
            tokio::time::timeout(TIMEOUT, without_logs(self.provider.provide_credentials()))
                .await
                .map_err(|_| AwsError::permanent(format!("it did not exit within {TIMEOUT:?}")))?
                .map_err(|error| {
                    AwsError::permanent(format!("{:.MESSAGE_CHARS_MAX$}", trace(&error)))
                })?;
        Session::new(
            issued.access_key_id(),
            issued.secret_access_key(),
            issued.session_token(),
            issued.expiry(),
        )
    }
}
