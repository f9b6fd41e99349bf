//! SCRAM users. A password is salted and hashed here, and never sent to a broker.

use std::collections::BTreeSet;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, DescribeUserScramCredentialsRequest,
};
use ottla_proto::metadata::DISCONNECT_MECHANISM;
use ottla_security::Principal;
use ottla_security::sasl::scram::{self, Hash, MAX_ITERATIONS, MIN_ITERATIONS};
use serde::Serialize;

use crate::acls::ITEMS_PER_REQUEST;
use crate::names::{self, Named};
use crate::{Cluster, Error, Result, check, retry};

#[derive(Clone, Debug, Serialize)]
pub struct User {
    pub name: String,
    pub credentials: Vec<Credential>,
}

#[derive(Clone, Copy, Debug, Serialize)]
pub struct Credential {
    #[serde(with = "names")]
    pub mechanism: Hash,
    pub iterations: u32,
}

impl Credential {
    /// The default mechanism is SCRAM-SHA-512.
    pub fn new(mechanism: Option<Hash>) -> Credential {
        Credential {
            mechanism: mechanism.unwrap_or(Hash::Sha512),
            iterations: MIN_ITERATIONS,
        }
    }
}

/// Ordered by name.
pub async fn list(cluster: &Cluster) -> Result<Vec<User>> {
    let request = DescribeUserScramCredentialsRequest::default().with_users(None);
    let response = retry(|| cluster.call_any(0..=0, &request)).await?;
    check(
        "list the users",
        response.error_code,
        response.error_message,
    )?;
    let mut users = Vec::new();
    for result in response.results {
        check(
            &format!("describe user {}", result.user),
            result.error_code,
            result.error_message,
        )?;
        let credentials = Hash::all().filter_map(|mechanism| {
            let info = result
                .credential_infos
                .iter()
                .find(|info| info.mechanism == mechanism.code())?;
            Some(Credential {
                mechanism,
                iterations: info.iterations.unsigned_abs(),
            })
        });
        users.push(User {
            name: result.user.to_string(),
            credentials: credentials.collect(),
        });
    }
    users.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(users)
}

pub fn check_name(name: &str) -> Result<()> {
    match name.is_empty() || name.starts_with("User:") {
        true => Err(Error::invalid("give the user's name, without \"User:\"")),
        false => names::check_length(name),
    }
}

impl User {
    /// A user that [`User::set_password`] will create. Fails if the name is taken.
    pub async fn unused(cluster: &Cluster, name: &str, mechanism: Option<Hash>) -> Result<User> {
        check_name(name)?;
        if list(cluster).await?.iter().any(|user| user.name == name) {
            return Err(Error::conflict(format!(
                "user {name} already exists. Change its password, or choose another name"
            )));
        }
        Ok(User {
            name: name.to_owned(),
            credentials: vec![Credential::new(mechanism)],
        })
    }

    /// An existing user, for whom [`User::set_password`] will also add `mechanism`.
    pub async fn existing(cluster: &Cluster, name: &str, mechanism: Option<Hash>) -> Result<User> {
        let found = list(cluster)
            .await?
            .into_iter()
            .find(|user| user.name == name);
        let mut user = found.ok_or_else(|| unknown_user(name))?;
        if mechanism.is_some_and(|new| user.credentials.iter().all(|old| old.mechanism != new)) {
            user.credentials.push(Credential::new(mechanism));
        }
        Ok(user)
    }

    /// Replaces every credential, so that the old password stops working with all mechanisms.
    pub async fn set_password(&self, cluster: &Cluster, password: &str) -> Result<()> {
        if password.is_empty() {
            return Err(Error::invalid("the password is empty"));
        }
        let passwords = [(self.name.clone(), password.to_owned())];
        // Brokers reject a request that names a user twice.
        for credential in &self.credentials {
            retry(|| set_passwords(cluster, &passwords, *credential)).await?;
        }
        Ok(())
    }
}

/// Creates or replaces one credential for each pair of a name and a password.
pub async fn set_passwords(
    cluster: &Cluster,
    passwords: &[(String, String)],
    credential: Credential,
) -> Result<()> {
    for chunk in passwords.chunks(ITEMS_PER_REQUEST) {
        let chunk = chunk.to_vec();
        let hash = move || {
            chunk
                .into_iter()
                .map(|(name, password)| upsertion(name, &password, credential))
                .collect()
        };
        let upsertions = tokio::task::spawn_blocking(hash).await;
        let upsertions = upsertions.map_err(|error| Error::unavailable(error.to_string()))?;
        let request = AlterUserScramCredentialsRequest::default().with_upsertions(upsertions);
        for result in alter(cluster, &request).await? {
            let action = format!("set the password of {}", result.user);
            check(&action, result.error_code, result.error_message)?;
        }
    }
    Ok(())
}

/// Deletes a user's credentials, but not its ACLs.
pub async fn delete(cluster: &Cluster, name: &str) -> Result<()> {
    names::check_length(name)?;
    match delete_all(cluster, &[name.to_owned()]).await? {
        0 => Err(unknown_user(name)),
        _ => Ok(()),
    }
}

/// Ends the connections that a principal has opened so far, on all nodes and with any mechanism.
pub async fn disconnect(cluster: &Cluster, name: &str) -> Result<()> {
    check_name(name)?;
    if name == Principal::anonymous().name() {
        return Err(Error::invalid(
            "connections without a login cannot be ended by user name",
        ));
    }
    let order = ScramCredentialDeletion::default()
        .with_name(name.to_owned().into())
        .with_mechanism(DISCONNECT_MECHANISM);
    let request = AlterUserScramCredentialsRequest::default().with_deletions(vec![order]);
    retry(|| disconnect_once(cluster, &request)).await
}

async fn disconnect_once(
    cluster: &Cluster,
    request: &AlterUserScramCredentialsRequest,
) -> Result<()> {
    for result in alter(cluster, request).await? {
        let message = match result.error_code == ResponseError::UnsupportedSaslMechanism.code() {
            true => Some("it needs Ottla brokers with ottla.version 2".into()),
            false => result.error_message,
        };
        check(
            &format!("disconnect {}", result.user),
            result.error_code,
            message,
        )?;
    }
    Ok(())
}

/// Returns how many of the users existed.
pub async fn delete_all(cluster: &Cluster, names: &[String]) -> Result<usize> {
    let mut deleted = BTreeSet::new();
    for mechanism in [Hash::Sha256, Hash::Sha512] {
        let deletion = |name: &String| {
            ScramCredentialDeletion::default()
                .with_name(name.clone().into())
                .with_mechanism(mechanism.code())
        };
        for chunk in names.chunks(ITEMS_PER_REQUEST) {
            let request = AlterUserScramCredentialsRequest::default()
                .with_deletions(chunk.iter().map(deletion).collect());
            deleted.extend(retry(|| delete_once(cluster, &request)).await?);
        }
    }
    Ok(deleted.len())
}

/// Returns the users that had the credential.
async fn delete_once(
    cluster: &Cluster,
    request: &AlterUserScramCredentialsRequest,
) -> Result<Vec<String>> {
    let mut deleted = Vec::new();
    for result in alter(cluster, request).await? {
        if result.error_code != ResponseError::ResourceNotFound.code() {
            let action = format!("delete {}", result.user);
            check(&action, result.error_code, result.error_message)?;
            deleted.push(result.user.to_string());
        }
    }
    Ok(deleted)
}

fn upsertion(name: String, password: &str, credential: Credential) -> ScramCredentialUpsertion {
    // The count can come from a broker.
    let iterations = credential.iterations.clamp(MIN_ITERATIONS, MAX_ITERATIONS);
    let salt = scram::random_salt();
    let salted = credential
        .mechanism
        .salted_password(password, &salt, iterations);
    ScramCredentialUpsertion::default()
        .with_name(name.into())
        .with_mechanism(credential.mechanism.code())
        .with_iterations(iterations as i32)
        .with_salt(salt.into())
        .with_salted_password(salted.into())
}

/// Prefers the open connection, which outlives a change to the caller's own password.
async fn alter(
    cluster: &Cluster,
    request: &AlterUserScramCredentialsRequest,
) -> Result<Vec<AlterUserScramCredentialsResult>> {
    let results = cluster.call_any(0..=0, request).await?.results;
    if results
        .iter()
        .all(|result| result.error_code == ResponseError::NotController.code())
    {
        return Ok(cluster.call_controller(0..=0, request).await?.results);
    }
    Ok(results)
}

fn unknown_user(name: &str) -> Error {
    Error::not_found(format!(
        "user {name} does not exist. `ottla user list` shows the users"
    ))
}
