//! Basic logins with the passwords of the cluster's SCRAM users.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::hooks::Pending;
use super::turns::Turns;
use crate::sasl::scram::{Credential, Hash, random_salt};
use crate::sasl::{ScramStore, secrets_equal};

/// An accepted password is checked again after this time.
pub(super) const FRESH_FOR: Duration = Duration::from_secs(3);
/// Checks in progress for one listener.
const CHECKS_MAX: usize = 4;

#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    Accepted,
    /// With the cause, for the log.
    Rejected(String),
    /// The password could not be checked.
    Unavailable(String),
}

/// Checks passwords against the SCRAM users of a cluster.
pub trait ScramUsers: Send + Sync {
    fn check(self: Arc<Self>, user: String, password: String) -> Pending<Verdict>;
}

/// In a broker's process, the credentials are at hand.
impl<S: ScramStore + 'static> ScramUsers for S {
    fn check(self: Arc<Self>, user: String, password: String) -> Pending<Verdict> {
        /// All listeners together use at most one thread for hashing.
        static HASHING: Semaphore = Semaphore::const_new(1);
        Box::pin(async move {
            let stored = [Hash::Sha512, Hash::Sha256].into_iter();
            let stored = stored.filter_map(|hash| Some((hash, self.credential(hash, &user)?)));
            let stored = Vec::from_iter(stored);
            if stored.is_empty() {
                return Verdict::Rejected("unknown user".into());
            }
            let matches = move |(hash, stored): (Hash, Credential)| {
                let given =
                    Credential::from_password(hash, &password, stored.salt, stored.iterations);
                secrets_equal(&given.stored_key, &stored.stored_key)
            };
            let _permit = HASHING.acquire().await;
            match tokio::task::spawn_blocking(move || stored.into_iter().any(matches)).await {
                Ok(true) => Verdict::Accepted,
                Ok(false) => Verdict::Rejected("wrong password".into()),
                Err(error) => Verdict::Unavailable(error.to_string()),
            }
        })
    }
}

/// Caches accepted passwords, and shares the capacity for checks fairly among addresses.
pub(super) struct ScramLogins {
    pub users: Option<Arc<dyn ScramUsers>>,
    salt: Vec<u8>,
    /// By user: the digest of the last accepted password, and when that check began.
    accepted: Mutex<HashMap<String, ([u8; 32], Instant)>>,
    addresses: Turns<IpAddr>,
    checks: Arc<Semaphore>,
}

impl ScramLogins {
    pub fn new() -> ScramLogins {
        ScramLogins {
            users: None,
            salt: random_salt(),
            accepted: Mutex::default(),
            addresses: Turns::default(),
            checks: Arc::new(Semaphore::new(CHECKS_MAX)),
        }
    }

    pub async fn check(&self, address: IpAddr, user: &str, password: &str) -> Verdict {
        let Some(users) = self.users.clone() else {
            return Verdict::Unavailable("this service has no access to the SCRAM users".into());
        };
        if user.is_empty() || password.is_empty() {
            return Verdict::Rejected("empty user name or password".into());
        }
        let digest = openssl::sha::sha256(&[&self.salt, password.as_bytes()].concat());
        let known = self.accepted().get(user).copied();
        let _turn = match known.filter(|(known, _)| *known == digest) {
            Some((_, at)) if at.elapsed() < FRESH_FOR => return Verdict::Accepted,
            // A client that has logged in before does not queue behind a guesser at its address.
            Some(_) => None,
            None => Some(self.addresses.take(address).await),
        };
        let permit = self.checks.clone().acquire_owned().await;
        let (began, check) = (Instant::now(), users.check(user.into(), password.into()));
        // In a task, so that a client cannot free the permit early by disconnecting.
        let verdict = tokio::spawn(async move {
            let _permit = permit;
            check.await
        });
        let verdict = verdict.await;
        let verdict = verdict.unwrap_or_else(|error| Verdict::Unavailable(error.to_string()));
        let mut accepted = self.accepted();
        let is_cached = accepted
            .get(user)
            .is_some_and(|(known, _)| *known == digest);
        match verdict {
            Verdict::Accepted => _ = accepted.insert(user.to_owned(), (digest, began)),
            Verdict::Rejected(_) if is_cached => _ = accepted.remove(user),
            _ => {}
        }
        verdict
    }

    fn accepted(&self) -> MutexGuard<'_, HashMap<String, ([u8; 32], Instant)>> {
        self.accepted.lock().expect("never poisoned")
    }
}
