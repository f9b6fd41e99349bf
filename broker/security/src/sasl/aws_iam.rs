//! A client's login at Amazon MSK with IAM. The program installs the signer, because this crate has no AWS code.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};

use super::settings;
use crate::{Lookup, SettingsError};

pub const MECHANISM: &str = "AWS_MSK_IAM";
pub const TOKEN_HANDLER: &str = "software.amazon.msk.auth.iam.IAMOAuthBearerLoginCallbackHandler";
pub const LOGIN_HANDLER_KEY: &str = "sasl.login.callback.handler.class";
pub const CLIENT_HANDLER_KEY: &str = "sasl.client.callback.handler.class";

/// A signed message, or why there is none. The error contains no secret.
pub type Signing<'a> = Pin<Box<dyn Future<Output = Result<String, String>> + Send + 'a>>;

pub trait Signer: Send + Sync {
    /// Names the identity in messages.
    fn user(&self) -> &str;

    /// An OAUTHBEARER token for the region of the broker `host`, or else for that of the bootstrap servers.
    fn token<'a>(&'a self, host: Option<&'a str>) -> Signing<'a>;

    /// The message of the mechanism AWS_MSK_IAM, which is valid only at the broker `host`.
    fn payload<'a>(&'a self, host: &'a str) -> Signing<'a>;
}

/// Creates a signer from client properties.
pub type Factory = fn(Lookup) -> Result<Arc<dyn Signer>, SettingsError>;

static FACTORY: OnceLock<Factory> = OnceLock::new();

/// Further calls do nothing.
pub fn install(factory: Factory) {
    FACTORY.get_or_init(|| factory);
}

/// How client properties ask for IAM.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// `sasl.mechanism=AWS_MSK_IAM`
    Payload,
    /// OAUTHBEARER with [`TOKEN_HANDLER`].
    Token,
}

impl Form {
    /// `None` for any other login.
    pub fn of(lookup: Lookup) -> Option<Form> {
        let text = |key| settings::text(lookup, key);
        let mechanism = text("sasl.mechanism").or_else(|| text("sasl.mechanisms"))?;
        let has_handler = [LOGIN_HANDLER_KEY, CLIENT_HANDLER_KEY]
            .into_iter()
            .any(|key| text(key).as_deref() == Some(TOKEN_HANDLER));
        match mechanism.to_ascii_uppercase().as_str() {
            MECHANISM => Some(Form::Payload),
            "OAUTHBEARER" if has_handler => Some(Form::Token),
            _ => None,
        }
    }
}

pub(super) fn signer(lookup: Lookup) -> Result<Arc<dyn Signer>, SettingsError> {
    let factory = FACTORY.get().ok_or_else(|| {
        SettingsError(
            "this program cannot log in with IAM. On Amazon MSK, use SCRAM-SHA-512 on port 9096, or a TLS client \
             certificate on port 9094"
                .into(),
        )
    })?;
    factory(lookup)
}
