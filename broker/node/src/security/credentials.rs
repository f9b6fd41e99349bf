//! SCRAM credentials: reads them from the metadata, and stores a cluster's first users.

use std::sync::{Arc, OnceLock};

use ottla_controller::scram::needs_initial_users;
use ottla_controller::{Controller, ControllerError, MetadataLog};
use ottla_proto::config::ServerConfig;
use ottla_proto::metadata::Image;
use ottla_proto::metadata::records::{ScramCredential, ScramKeys, ScramMechanism};
use ottla_security::SettingsError;
use ottla_security::sasl::ScramStore;
use ottla_security::sasl::scram::{self, Credential, Hash, NewUser};
use tokio::sync::watch;

const INITIAL_USERS: &str = "ottla.scram.initial.users";

/// The stored credentials. Cheap to clone. It has none until it is attached to the metadata.
#[derive(Clone, Default)]
pub struct Credentials(Arc<OnceLock<watch::Receiver<Arc<Image>>>>);

impl Credentials {
    pub fn attach(&self, images: watch::Receiver<Arc<Image>>) {
        assert!(self.0.set(images).is_ok(), "a node has one metadata log");
    }
}

impl ScramStore for Credentials {
    fn credential(&self, hash: Hash, user: &str) -> Option<Credential> {
        let image = self.0.get()?.borrow();
        image
            .scram_credential(user, mechanism(hash))
            .map(|keys| Credential {
                salt: keys.salt.to_vec(),
                iterations: keys.iterations,
                stored_key: keys.stored_key.to_vec(),
                server_key: keys.server_key.to_vec(),
            })
    }

    fn decoy_key(&self) -> Option<Vec<u8>> {
        self.0.get()?.borrow().scram_decoy_key().map(<[u8]>::to_vec)
    }
}

fn mechanism(hash: Hash) -> ScramMechanism {
    match hash {
        Hash::Sha256 => ScramMechanism::Sha256,
        Hash::Sha512 => ScramMechanism::Sha512,
    }
}

/// The form in which the metadata holds a credential.
pub fn stored_keys(credential: Credential) -> ScramKeys {
    ScramKeys {
        salt: credential.salt.into(),
        stored_key: credential.stored_key.into(),
        server_key: credential.server_key.into(),
        iterations: credential.iterations,
    }
}

/// The users of `ottla.scram.initial.users`.
pub struct InitialUsers(Vec<ScramCredential>);

impl InitialUsers {
    pub fn parse(config: &ServerConfig) -> Result<Vec<NewUser>, SettingsError> {
        let text = config.values().get(INITIAL_USERS).unwrap_or_default();
        scram::parse_users(text).map_err(|error| SettingsError(format!("{INITIAL_USERS}: {error}")))
    }

    /// Derives their keys on a blocking thread. The command line has already refused an invalid value.
    pub async fn derive(config: &ServerConfig) -> InitialUsers {
        let users = InitialUsers::parse(config).unwrap_or_default();
        if users.is_empty() || !config.roles.controller {
            return InitialUsers(Vec::new());
        }
        let record = |user: NewUser| ScramCredential {
            keys: Some(stored_keys(user.credential())),
            mechanism: mechanism(user.hash).into(),
            user: user.name,
        };
        let derived = ottla_raft::off_reactor(move || Ok(users.into_iter().map(record).collect()));
        // It fails only while the process shuts down.
        InitialUsers(derived.await.unwrap_or_default())
    }

    /// On the active controller: stores the users if the cluster has none.
    pub async fn store<L: MetadataLog>(
        &self,
        controller: &Controller<L>,
    ) -> Result<(), ControllerError> {
        if !self.0.is_empty()
            && needs_initial_users(&controller.image())
            && controller.add_initial_users(&self.0).await?
        {
            let users: Vec<&str> = self.0.iter().map(|record| record.user.as_str()).collect();
            tracing::info!(
                ?users,
                "created the SCRAM users of {INITIAL_USERS}, because the cluster had none"
            );
        }
        Ok(())
    }
}
