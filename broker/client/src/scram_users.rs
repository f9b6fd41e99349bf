//! Checks the passwords of an HTTP service's users by logging in to a broker with them.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kafka_protocol::ResponseError;
use ottla_security::http::{Pending, ScramUsers, Verdict};
use ottla_security::sasl::scram::Hash;
use ottla_security::sasl::{Client, Mechanism};

use crate::{Config, Connection, ErrorKind, Security};

const STEP_TIMEOUT: Duration = Duration::from_secs(2);
const RESPONSE_BYTES_MAX: usize = 64 << 10;

pub struct BrokerLogins {
    servers: Vec<String>,
    security: Security,
    /// The index of the server that is tried first.
    current: AtomicUsize,
    /// What each user last logged in with. The brokers count an attempt with the other mechanism as a failed login.
    hashes: Mutex<HashMap<String, Hash>>,
}

impl BrokerLogins {
    /// `security` is that of the service's own connections. `None` if they do not use SASL.
    pub fn new(servers: Vec<String>, security: Security) -> Option<BrokerLogins> {
        security.sasl.is_some().then(|| BrokerLogins {
            servers,
            security,
            current: AtomicUsize::new(0),
            hashes: Mutex::default(),
        })
    }

    async fn verdict(&self, user: &str, password: &str) -> Verdict {
        let own = self.security.sasl.as_ref().map(Client::mechanism);
        let last = self.hashes().get(user).copied().map(Mechanism::Scram);
        let mut hashes = [Hash::Sha512, Hash::Sha256];
        if last.or(own) == Some(Mechanism::Scram(Hash::Sha256)) {
            hashes.reverse();
        }
        let mut verdict = Verdict::Unavailable(
            "the listener of bootstrap.servers has no SCRAM mechanism in sasl.enabled.mechanisms"
                .into(),
        );
        for hash in hashes {
            match self.log_in(hash, user, password).await {
                Ok(None) => {
                    self.hashes().insert(user.to_owned(), hash);
                    return Verdict::Accepted;
                }
                Ok(Some(ResponseError::UnsupportedSaslMechanism)) => {}
                Ok(Some(_)) => verdict = Verdict::Rejected("unknown user or wrong password".into()),
                Err(cause) => return Verdict::Unavailable(cause),
            }
        }
        verdict
    }

    /// The error code of the first broker that responds.
    async fn log_in(
        &self,
        hash: Hash,
        user: &str,
        password: &str,
    ) -> Result<Option<ResponseError>, String> {
        let client = Client::new(&|key| match key {
            "sasl.mechanism" => Some(Mechanism::Scram(hash).name().to_owned()),
            "sasl.username" => Some(user.to_owned()),
            "sasl.password" => Some(password.to_owned()),
            _ => None,
        });
        let client = client.map_err(|error| error.0)?;
        // A login from the process's JAAS file would accept every password.
        if (client.user(), client.password()) != (user, Some(password)) {
            return Err("the login was replaced by that of the JAAS file".into());
        }
        let config = Config {
            client_id: "ottla-http-login".into(),
            security: Security {
                tls: self.security.tls.clone(),
                sasl: Some(client),
                dialer: None,
            },
            max_response_bytes: RESPONSE_BYTES_MAX,
        };
        let (first, mut failures) = (self.current.load(Ordering::Relaxed), Vec::new());
        for index in first..first + self.servers.len() {
            let index = index % self.servers.len();
            self.current.store(index, Ordering::Relaxed);
            match Connection::open(&self.servers[index], &config, STEP_TIMEOUT).await {
                Ok(_) => return Ok(None),
                Err(failure) => match failure.kind {
                    ErrorKind::Authentication { error, .. } => return Ok(Some(error)),
                    _ => failures.push(failure.to_string()),
                },
            }
        }
        Err(format!("no broker responded: {}", failures.join("; ")))
    }

    fn hashes(&self) -> MutexGuard<'_, HashMap<String, Hash>> {
        self.hashes.lock().expect("never poisoned")
    }
}

impl ScramUsers for BrokerLogins {
    fn check(self: Arc<Self>, user: String, password: String) -> Pending<Verdict> {
        Box::pin(async move { self.verdict(&user, &password).await })
    }
}
