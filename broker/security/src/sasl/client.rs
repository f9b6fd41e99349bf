//! The client side of a login, for the command line, Connect workers and connections between nodes.

use std::sync::Arc;

use super::aws_iam::{self, Form, Signer};
use super::oauth::{self, TokenSource};
use super::scram::{self, ClientFirst, ServerSignature};
use super::settings::{self, CLIENT_CLASSES};
use super::{Mechanism, off_reactor};
use crate::jaas::{self, Entry};
use crate::{Lookup, SettingsError};

/// A mechanism with its credentials. Cheap to clone.
#[derive(Clone)]
pub struct Client {
    mechanism: Mechanism,
    user: Arc<str>,
    secret: Secret,
}

#[derive(Clone)]
enum Secret {
    Password(Arc<str>),
    Token(Arc<TokenSource>),
    Aws(Form, Arc<dyn Signer>),
}

/// A login that failed on the client's side. The message contains no secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ClientError(pub String);

impl Client {
    /// From client properties: `sasl.mechanism` with a JAAS entry, or with librdkafka's `sasl.username` and
    /// `sasl.password`.
    pub fn new(lookup: Lookup) -> Result<Client, SettingsError> {
        const KEY: &str = "sasl.mechanism";
        if let Some(form) = Form::of(lookup) {
            let signer = aws_iam::signer(lookup)?;
            return Ok(Client {
                mechanism: Mechanism::OAuthBearer,
                user: signer.user().into(),
                secret: Secret::Aws(form, signer),
            });
        }
        let name =
            settings::text(lookup, KEY).or_else(|| settings::text(lookup, "sasl.mechanisms"));
        let mechanism = settings::mechanism(KEY, name.as_deref().unwrap_or("GSSAPI"))?;
        settings::check_classes(lookup, mechanism, CLIENT_CLASSES)?;
        let entries = Vec::from_iter(jaas::client_entry(lookup)?);
        Client::with_entries(lookup, mechanism, &entries)?.ok_or_else(|| {
            SettingsError(
                "SASL needs a user name and a password: set sasl.jaas.config, or sasl.username and sasl.password"
                    .into(),
            )
        })
    }

    /// The login of a node at other nodes: the credentials of its own JAAS entry for `listener`, whose prefix `lookup`
    /// resolves.
    pub fn for_peers(
        lookup: Lookup,
        listener: &str,
        mechanism: &str,
    ) -> Result<Client, SettingsError> {
        let key = "sasl.mechanism.inter.broker.protocol or sasl.mechanism.controller.protocol";
        let mechanism = settings::mechanism(key, mechanism)?;
        let own = settings::of_mechanism(lookup, mechanism);
        settings::check_classes(&own, mechanism, CLIENT_CLASSES)?;
        let entries = settings::server_entries(lookup, listener, mechanism)?;
        Client::with_entries(&own, mechanism, &entries)?.ok_or_else(|| {
            SettingsError(format!(
                "nodes log in to each other with {mechanism}: set {} to `{} required username=\"NAME\" \
                 password=\"PASSWORD\";`",
                settings::jaas_key(listener, mechanism),
                settings::login_module(mechanism)
            ))
        })
    }

    /// `None` if the user name or the password is missing.
    fn with_entries(
        lookup: Lookup,
        mechanism: Mechanism,
        entries: &[Entry],
    ) -> Result<Option<Client>, SettingsError> {
        if mechanism == Mechanism::OAuthBearer {
            let source = TokenSource::new(lookup, entries)?;
            let user = source.client_id().into();
            return Ok(Some(Client {
                mechanism,
                user,
                secret: Secret::Token(Arc::new(source)),
            }));
        }
        let value = |name| {
            lookup(&format!("sasl.{name}"))
                .or_else(|| settings::option(entries, name).map(Into::into))
        };
        Ok(value("username")
            .zip(value("password"))
            .map(|(user, password)| Client {
                mechanism,
                user: user.into(),
                secret: Secret::Password(password.into()),
            }))
    }

    /// OAUTHBEARER for both forms of an IAM login, because both can give a token.
    pub fn mechanism(&self) -> Mechanism {
        self.mechanism
    }

    /// The mechanism to name in the handshake.
    pub fn handshake_name(&self) -> &'static str {
        match self.secret {
            Secret::Aws(Form::Payload, _) => aws_iam::MECHANISM,
            _ => self.mechanism.name(),
        }
    }

    /// The user name, or the OAuth client id. Empty for a token from a file.
    pub fn user(&self) -> &str {
        &self.user
    }

    /// `None` for OAUTHBEARER.
    pub fn password(&self) -> Option<&str> {
        match &self.secret {
            Secret::Password(password) => Some(password),
            Secret::Token(_) | Secret::Aws(..) => None,
        }
    }

    /// The current token and the SASL extensions (`name=value`), for a library that runs the exchange itself.
    pub async fn token(&self) -> Result<(String, &[String]), ClientError> {
        if let Secret::Aws(_, signer) = &self.secret {
            return Ok((signer.token(None).await.map_err(ClientError)?, &[]));
        }
        let Secret::Token(source) = &self.secret else {
            return Err(ClientError(format!(
                "{} uses no token",
                self.mechanism.name()
            )));
        };
        Ok((
            source.token().await.map_err(ClientError)?,
            source.extensions(),
        ))
    }

    /// Begins a login and returns its first message.
    pub async fn start(&self) -> Result<(ClientExchange, Vec<u8>), ClientError> {
        self.start_at("").await
    }

    /// Like [`Client::start`], with the broker's host name, which an IAM login needs.
    pub async fn start_at(&self, host: &str) -> Result<(ClientExchange, Vec<u8>), ClientError> {
        let (state, message) = match (&self.secret, self.mechanism) {
            (Secret::Aws(Form::Payload, signer), _) => {
                let payload = signer.payload(host).await.map_err(ClientError)?;
                (State::SentAwsPayload, payload)
            }
            (Secret::Aws(Form::Token, signer), _) => {
                let token = signer.token(Some(host)).await.map_err(ClientError)?;
                (State::SentAwsToken, oauth::client_message(&token, &[]))
            }
            (Secret::Password(password), Mechanism::Scram(hash)) => {
                let first = ClientFirst::new(hash, &self.user, scram::random_text());
                let message = first.message();
                (State::AwaitingChallenge(first, password.clone()), message)
            }
            (Secret::Password(password), _) => {
                (State::SentPassword, format!("\0{}\0{password}", self.user))
            }
            (Secret::Token(source), _) => {
                let token = source.token().await.map_err(ClientError)?;
                (
                    State::SentToken(source.clone()),
                    oauth::client_message(&token, source.extensions()),
                )
            }
        };
        Ok((ClientExchange(state), message.into_bytes()))
    }
}

/// One login in progress.
pub struct ClientExchange(State);

enum State {
    SentPassword,
    SentAwsPayload,
    SentAwsToken,
    SentToken(Arc<TokenSource>),
    AwaitingChallenge(ClientFirst, Arc<str>),
    AwaitingSignature(ServerSignature),
    Finished,
}

impl ClientExchange {
    /// Takes the server's message. Returns the next message to send, or `None` once the client is logged in.
    pub async fn step(&mut self, message: &[u8]) -> Result<Option<Vec<u8>>, ClientError> {
        let failed = |why: &str| ClientError(why.to_owned());
        let message = String::from_utf8_lossy(message).into_owned();
        match std::mem::replace(&mut self.0, State::Finished) {
            State::SentPassword | State::SentAwsPayload => Ok(None),
            State::SentAwsToken => Ok((!message.is_empty()).then(|| vec![1])),
            State::SentToken(_) if message.is_empty() => Ok(None),
            // The server rejected the token. It reports the failure after this acknowledgement (RFC 7628).
            State::SentToken(source) => {
                source.rejected().await;
                Ok(Some(vec![1]))
            }
            State::AwaitingChallenge(first, password) => {
                let (proof, signature) = off_reactor(move || first.prove(&password, &message))
                    .await
                    .map_err(failed)?;
                self.0 = State::AwaitingSignature(signature);
                Ok(Some(proof.into_bytes()))
            }
            State::AwaitingSignature(signature) => {
                signature.verify(&message).map(|()| None).map_err(failed)
            }
            State::Finished => Err(failed(
                "the broker continued a SASL exchange that had ended",
            )),
        }
    }
}
