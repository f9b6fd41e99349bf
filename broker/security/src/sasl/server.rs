//! The SASL mechanisms of one listener, and one login in progress.

use std::sync::Arc;
use std::time::Duration;

use super::oauth::{self, Validator};
use super::scram::{self, ScramStore};
use super::settings::{self, SERVER_CLASSES};
use super::{Failure, Login, Mechanism, Step, aws_iam, msk, plain};
use crate::{Lookup, SettingsError};

const ENABLED: &str = "sasl.enabled.mechanisms";
const PEER_MECHANISMS: [&str; 2] = [
    "sasl.mechanism.inter.broker.protocol",
    "sasl.mechanism.controller.protocol",
];

/// Cheap to clone.
#[derive(Clone)]
pub struct Mechanisms(Vec<Arc<Enabled>>);

struct Enabled {
    mechanism: Mechanism,
    max_session: Option<Duration>,
    verifier: Verifier,
}

enum Verifier {
    Plain(plain::Users),
    Scram(scram::Server),
    OAuthBearer(Validator),
}

impl Mechanisms {
    /// `lookup` resolves the listener's prefix. If the listener `serves_peers`, the SCRAM mechanism of the nodes also
    /// accepts the user of this node's own JAAS entry.
    pub fn new(
        lookup: Lookup,
        listener: &str,
        serves_peers: bool,
        store: Arc<dyn ScramStore>,
    ) -> Result<Mechanisms, SettingsError> {
        let mut enabled: Vec<Arc<Enabled>> = Vec::new();
        for name in settings::list(lookup, ENABLED) {
            if let Some(remedy) = Mechanisms::remedy(&name) {
                return Err(SettingsError(format!("{ENABLED}={name}: {remedy}")));
            }
            let mechanism = settings::mechanism(ENABLED, &name)?;
            let names_it = |key| {
                settings::text(lookup, key).is_some_and(|used| used.eq_ignore_ascii_case(&name))
            };
            let accepts_nodes = serves_peers && PEER_MECHANISMS.into_iter().any(names_it);
            if enabled.iter().all(|known| known.mechanism != mechanism) {
                enabled.push(Arc::new(Enabled::new(
                    lookup,
                    listener,
                    mechanism,
                    accepts_nodes,
                    &store,
                )?));
            }
        }
        if enabled.is_empty() {
            return Err(SettingsError(format!(
                "{ENABLED}: a SASL listener needs at least one mechanism"
            )));
        }
        Ok(Mechanisms(enabled))
    }

    pub fn names(&self) -> Vec<&'static str> {
        self.0
            .iter()
            .map(|enabled| enabled.mechanism.name())
            .collect()
    }

    /// `None` if the mechanism is not enabled.
    pub fn start(&self, name: &str) -> Option<Exchange> {
        let enabled = self.find(Mechanism::from_name(name)?)?.clone();
        Some(Exchange {
            enabled,
            state: State::New,
        })
    }

    /// What to use instead of a mechanism that no listener can enable.
    pub fn remedy(name: &str) -> Option<&'static str> {
        name.eq_ignore_ascii_case(aws_iam::MECHANISM)
            .then_some(msk::REMEDY)
    }

    /// `connections.max.reauth.ms` for this mechanism; `None` is unlimited.
    pub fn max_session(&self, mechanism: Mechanism) -> Option<Duration> {
        self.find(mechanism)?.max_session
    }

    /// Whether the login's user has been deleted. A password change does not revoke a login.
    pub fn is_revoked(&self, login: &Login) -> bool {
        let user = login.principal.name();
        self.find(login.mechanism)
            .is_none_or(|enabled| match &enabled.verifier {
                Verifier::Plain(users) => !users.contains(user),
                Verifier::Scram(server) => !login.is_node && !server.is_stored(user),
                Verifier::OAuthBearer(_) => false,
            })
    }

    fn find(&self, mechanism: Mechanism) -> Option<&Arc<Enabled>> {
        self.0.iter().find(|enabled| enabled.mechanism == mechanism)
    }
}

impl Enabled {
    fn new(
        lookup: Lookup,
        listener: &str,
        mechanism: Mechanism,
        accepts_nodes: bool,
        store: &Arc<dyn ScramStore>,
    ) -> Result<Enabled, SettingsError> {
        let own = settings::of_mechanism(lookup, mechanism);
        settings::check_classes(&own, mechanism, SERVER_CLASSES)?;
        let entries = settings::server_entries(lookup, listener, mechanism)?;
        let verifier = match mechanism {
            Mechanism::Plain if entries.is_empty() => {
                return Err(SettingsError(format!(
                    "PLAIN has no users: set {} to `{} required user_NAME=\"PASSWORD\";`, or put that entry in the \
                     KafkaServer section of the file that -Djava.security.auth.login.config names in KAFKA_OPTS",
                    settings::jaas_key(listener, mechanism),
                    settings::login_module(mechanism)
                )));
            }
            Mechanism::Plain => Verifier::Plain(plain::Users::new(&entries)),
            Mechanism::Scram(hash) => {
                let node = scram::NodeUser::new(&entries).filter(|_| accepts_nodes);
                Verifier::Scram(scram::Server::new(hash, store.clone(), node))
            }
            Mechanism::OAuthBearer => Verifier::OAuthBearer(Validator::with_jaas(&own, &entries)?),
        };
        let max_session_ms: i64 = settings::number(&own, "connections.max.reauth.ms", 0)?;
        let max_session =
            (max_session_ms > 0).then(|| Duration::from_millis(max_session_ms.unsigned_abs()));
        Ok(Enabled {
            mechanism,
            max_session,
            verifier,
        })
    }
}

/// One login in progress. After `Done` or `Failed`, every further step fails.
pub struct Exchange {
    enabled: Arc<Enabled>,
    state: State,
}

enum State {
    New,
    AwaitingProof(Box<scram::Challenged>),
    Rejected(Failure),
    Finished,
}

impl Exchange {
    pub fn mechanism(&self) -> Mechanism {
        self.enabled.mechanism
    }

    pub async fn step(&mut self, message: &[u8]) -> Step {
        self.advance(message).await.unwrap_or_else(Step::Failed)
    }

    async fn advance(&mut self, message: &[u8]) -> Result<Step, Failure> {
        let mechanism = self.mechanism();
        let state = std::mem::replace(&mut self.state, State::Finished);
        let message = std::str::from_utf8(message);
        let message =
            message.map_err(|_| Failure::generic(mechanism, None, "the message is not UTF-8"));
        match (state, &self.enabled.verifier) {
            (State::New, Verifier::Plain(users)) => users.check(message?),
            (State::New, Verifier::Scram(server)) => {
                let (challenge, challenged) =
                    server.challenge(message?, &scram::random_text()).await?;
                self.state = State::AwaitingProof(Box::new(challenged));
                Ok(Step::Challenge(challenge.into_bytes()))
            }
            (State::New, Verifier::OAuthBearer(validator)) => {
                let step = oauth::check(validator, message?).await?;
                if let Step::Rejected { failure, .. } = &step {
                    self.state = State::Rejected(failure.clone());
                }
                Ok(step)
            }
            (State::AwaitingProof(challenged), _) => challenged.verify(message?),
            (State::Rejected(failure), _) => Err(failure),
            (State::Finished, _) => Err(Failure::generic(
                mechanism,
                None,
                "the exchange has already ended",
            )),
        }
    }
}
