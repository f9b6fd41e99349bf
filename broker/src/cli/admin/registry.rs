//! How the commands reach a schema registry. The client file takes the keys of Confluent's serializers.

use clap::Args;
use ottla_admin::{Error, ErrorKind, Result};
use ottla_client::rest_client::{Credentials, RestClient, RestError};

use super::Context;

const DEFAULT_URL: &str = "http://127.0.0.1:8081";
const PREFIX: &str = "schema.registry.";

#[derive(Args)]
pub struct RegistryOptions {
    /// The schema registry [default: schema.registry.url of the client file; for `ottla schema` otherwise
    /// http://127.0.0.1:8081]
    #[arg(long, global = true, value_name = "URL")]
    registry_url: Option<String>,
}

fn setting(context: &Context, key: &str) -> Option<String> {
    let value = context.properties.get(key)?.trim();
    (!value.is_empty()).then(|| value.to_owned())
}

fn prefixed(context: &Context, key: &str) -> Option<String> {
    setting(context, &format!("{PREFIX}{key}"))
}

impl RegistryOptions {
    fn url(&self, context: &Context) -> Option<String> {
        let first = || Some(prefixed(context, "url")?.split(',').next()?.to_owned());
        self.registry_url.clone().or_else(first)
    }

    pub fn is_configured(&self, context: &Context) -> bool {
        self.url(context).is_some()
    }

    pub fn client(&self, context: &Context) -> Result<RestClient> {
        let url = self.url(context).unwrap_or_else(|| DEFAULT_URL.into());
        let client = RestClient::new(&url, &|key| prefixed(context, key)).map_err(explain)?;
        let login = ["bearer.auth.token", "basic.auth.user.info"];
        let credentials =
            match login.map(|key| prefixed(context, key).or_else(|| setting(context, key))) {
                [None, None] => return Ok(client),
                [Some(token), _] => Credentials::Bearer(token),
                [None, Some(info)] => {
                    let invalid = || Error::invalid("basic.auth.user.info must be USER:PASSWORD");
                    let (username, password) = info.split_once(':').ok_or_else(invalid)?;
                    Credentials::Basic {
                        username: username.into(),
                        password: password.into(),
                    }
                }
            };
        Ok(client.with_credentials(Some(credentials)))
    }
}

/// Gives a registry's error its kind, and says what helps.
pub fn explain(error: RestError) -> Error {
    let (kind, hint) = match error.status {
        None => (
            ErrorKind::Unavailable,
            ". Name the schema registry with --registry-url URL",
        ),
        Some(401) => (
            ErrorKind::Unauthenticated,
            ". Set basic.auth.user.info or bearer.auth.token in the --command-config file",
        ),
        Some(403) => (ErrorKind::Denied, ""),
        Some(404) => (
            ErrorKind::NotFound,
            ". `ottla schema list` shows the subjects",
        ),
        Some(409) => (ErrorKind::Conflict, ""),
        Some(429 | 500..) => (ErrorKind::Unavailable, ""),
        Some(_) => (ErrorKind::Invalid, ""),
    };
    Error::new(
        kind,
        format!("{}{hint}", error.message.trim_end_matches('.')),
    )
}
