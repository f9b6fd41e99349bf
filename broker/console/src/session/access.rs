//! A session's addresses and credentials, in a form that a child process can receive.

use ottla_admin::Cluster;
use ottla_client::rest_client::{Credentials, RestClient};
use serde::{Deserialize, Serialize};

use super::{Session, login, missing};
use crate::error::ApiError;
use crate::settings::Properties;

#[derive(Serialize, Deserialize)]
pub struct Access {
    brokers: Vec<String>,
    client: Properties,
    registry: Option<Registry>,
}

#[derive(Serialize, Deserialize)]
struct Registry {
    url: String,
    properties: Properties,
    credentials: Option<Portable>,
}

#[derive(Serialize, Deserialize)]
struct Portable(#[serde(with = "CredentialsShape")] Credentials);

#[derive(Serialize, Deserialize)]
#[serde(remote = "Credentials")]
enum CredentialsShape {
    Basic { username: String, password: String },
    Bearer(String),
}

impl Access {
    pub fn of(session: &Session) -> Access {
        Access {
            brokers: session.cluster().candidates(),
            client: session.0.properties.clone(),
            registry: session
                .0
                .settings
                .registry
                .as_ref()
                .map(|service| Registry {
                    url: service.url.clone(),
                    properties: service.http.properties.clone(),
                    credentials: session.credentials_for(service).map(Portable),
                }),
        }
    }

    pub fn cluster(&self) -> Result<Cluster, ApiError> {
        login::cluster(&self.brokers, &self.client).map_err(ApiError::unavailable)
    }

    pub fn registry(&self) -> Result<RestClient, ApiError> {
        let registry = self
            .registry
            .as_ref()
            .ok_or_else(|| missing("--registry-url"))?;
        let client = RestClient::new(&registry.url, &|key| registry.properties.get(key).cloned())?;
        Ok(client.with_credentials(registry.credentials.as_ref().map(|own| own.0.clone())))
    }
}
