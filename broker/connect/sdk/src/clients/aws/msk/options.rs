//! The client properties of an IAM login, with the JAAS options of AWS's library aws-msk-iam-auth.

use std::time::Duration;

use ottla_security::jaas::{self, CONFIG_KEY, Entry};
use ottla_security::sasl::aws_iam::{CLIENT_HANDLER_KEY, LOGIN_HANDLER_KEY, TOKEN_HANDLER};
use ottla_security::{Lookup, SettingsError};

use super::region;

const MODULES: [&str; 2] = [
    "software.amazon.msk.auth.iam.IAMLoginModule",
    "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule",
];
const HANDLERS: [&str; 2] = [
    "software.amazon.msk.auth.iam.IAMClientCallbackHandler",
    TOKEN_HANDLER,
];
/// Parts of other logins, which an IAM login would ignore.
const FOREIGN_KEYS: [&str; 8] = [
    "sasl.username",
    "sasl.password",
    "sasl.login.class",
    "sasl.oauthbearer.token.endpoint.url",
    "sasl.oauthbearer.client.id",
    "sasl.oauthbearer.client.credentials.client.id",
    "sasl.oauthbearer.assertion.file",
    "sasl.oauthbearer.assertion.private.key.file",
];

pub const PROFILE: &str = "awsProfileName";
pub const ROLE: &str = "awsRoleArn";
const SESSION_NAME: &str = "awsRoleSessionName";
const EXTERNAL_ID: &str = "awsRoleExternalId";
const KEY_ID: &str = "awsRoleAccessKeyId";
const SECRET_KEY: &str = "awsRoleSecretAccessKey";
const SESSION_TOKEN: &str = "awsRoleSessionToken";
const STS_REGION: &str = "awsStsRegion";
const FIPS: &str = "awsShouldUseFips";
const DEFAULT_PROVIDERS: &str = "awsAddDefaultProviders";
const DEBUG: &str = "awsDebugCreds";
const RETRIES: &str = "awsMaxRetries";
const BACKOFF: &str = "awsMaxBackOffTimeMs";
const OF_ROLE: [&str; 5] = [SESSION_NAME, EXTERNAL_ID, KEY_ID, SECRET_KEY, SESSION_TOKEN];
const GENERAL: [&str; 8] = [
    PROFILE,
    ROLE,
    STS_REGION,
    FIPS,
    DEFAULT_PROVIDERS,
    DEBUG,
    RETRIES,
    BACKOFF,
];

pub struct Options {
    pub identity: Identity,
    pub sts_region: Option<String>,
    pub uses_fips: bool,
    pub logs_key_id: bool,
    pub max_retries: u32,
    pub max_backoff: Duration,
}

#[derive(PartialEq, Eq)]
pub enum Identity {
    DefaultChain,
    Profile(String),
    Role {
        arn: String,
        session_name: String,
        external_id: String,
        /// The caller's key id, secret key and session token. Without them, the default chain assumes the role.
        keys: Option<(String, String, Option<String>)>,
    },
}

impl Options {
    /// Errors quote no value, because a misplaced one may be a secret.
    pub fn read(lookup: Lookup) -> Result<Options, SettingsError> {
        let text = |key: &str| lookup(key).filter(|value| !value.trim().is_empty());
        if let Some(key) = FOREIGN_KEYS.into_iter().find(|key| text(key).is_some()) {
            return Err(SettingsError(format!(
                "{key} cannot be combined with an IAM login: remove one of them"
            )));
        }
        for key in [LOGIN_HANDLER_KEY, CLIENT_HANDLER_KEY] {
            if text(key).is_some_and(|class| !HANDLERS.contains(&class.trim())) {
                return Err(SettingsError(format!(
                    "{key}: Java classes cannot be loaded. An IAM login takes {}",
                    HANDLERS.join(" or ")
                )));
            }
        }
        let entry = jaas::client_entry(lookup)?;
        Options::of(entry.as_ref()).map_err(|why| SettingsError(format!("{CONFIG_KEY}: {why}")))
    }

    fn of(entry: Option<&Entry>) -> Result<Options, String> {
        entry.map(check_names).transpose()?;
        let get = |name: &str| entry?.option(name).filter(|value| !value.is_empty());
        let switch = |name: &str, default: bool| {
            get(name).map_or(Ok(default), |value| {
                let parsed = value.to_ascii_lowercase().parse::<bool>();
                parsed.map_err(|_| format!("{name} must be true or false"))
            })
        };
        let number = |name: &str, default: u32| {
            get(name).map_or(Ok(default), |value| {
                let parsed = value.parse::<u32>();
                parsed.map_err(|_| format!("{name} must be an integer of at least 0"))
            })
        };
        let identity = identity(&|name| get(name).map(str::to_owned))?;
        if !switch(DEFAULT_PROVIDERS, true)? && identity == Identity::DefaultChain {
            return Err(format!(
                "{DEFAULT_PROVIDERS}=false needs {PROFILE} or {ROLE}"
            ));
        }
        // It becomes part of a host name.
        let sts_region = get(STS_REGION);
        if sts_region
            .is_some_and(|name| name != "aws-global" && region::in_text(name) != Some(name))
        {
            return Err(format!("{STS_REGION} must be a region, such as us-east-1"));
        }
        Ok(Options {
            identity,
            sts_region: sts_region.map(str::to_owned),
            uses_fips: switch(FIPS, false)?,
            logs_key_id: switch(DEBUG, false)?,
            max_retries: number(RETRIES, 3)?,
            max_backoff: Duration::from_millis(number(BACKOFF, 5000)?.max(1).into()),
        })
    }
}

fn check_names(entry: &Entry) -> Result<(), String> {
    if !MODULES.contains(&entry.module.as_str()) {
        return Err(format!(
            "an IAM login needs the login module {}",
            MODULES.join(" or ")
        ));
    }
    let known = || GENERAL.into_iter().chain(OF_ROLE);
    match entry
        .options()
        .find(|(name, _)| known().all(|k| k != *name))
    {
        None => Ok(()),
        Some((name, _)) => Err(format!(
            "the option {name:?} is not supported for an IAM login, which takes {}",
            Vec::from_iter(known()).join(", ")
        )),
    }
}

fn identity(get: Lookup) -> Result<Identity, String> {
    let Some(arn) = get(ROLE) else {
        return match OF_ROLE.into_iter().find(|name| get(name).is_some()) {
            Some(name) => Err(format!("{name} needs {ROLE}")),
            None => Ok(get(PROFILE).map_or(Identity::DefaultChain, Identity::Profile)),
        };
    };
    if get(PROFILE).is_some() {
        return Err(format!(
            "set either {PROFILE} or {ROLE}. To assume a role with a profile, give the profile a role_arn"
        ));
    }
    let keys = match (get(KEY_ID), get(SECRET_KEY), get(SESSION_TOKEN)) {
        (Some(id), Some(secret), token) => Some((id, secret, token)),
        (None, None, None) => None,
        _ => return Err(format!("set both {KEY_ID} and {SECRET_KEY}")),
    };
    Ok(Identity::Role {
        arn,
        // The library's default, on which trust policies may depend.
        session_name: get(SESSION_NAME).unwrap_or_else(|| "aws-msk-iam-auth".into()),
        external_id: get(EXTERNAL_ID).unwrap_or_default(),
        keys,
    })
}
