//! Tries a certificate in handshakes in memory, once for each use that it has.

use std::io::{self, ErrorKind};
use std::pin::pin;
use std::task::{self, Poll, Waker};

use openssl::ssl::SslVerifyMode;
use tokio::io::duplex;

use super::context::Context;
use super::protocols::Protocols;
use super::settings::{ClientAuth, Role, Settings};
use super::store::Material;
use super::stream::TlsStream;
use crate::SettingsError;

const PIPE_BYTES: usize = 1 << 20;
/// Both sides advance in each poll, and a handshake has few round trips.
const POLLS_MAX: usize = 100;

/// What a certificate is used for.
#[derive(Clone, Debug)]
pub struct Uses {
    server: bool,
    client: bool,
    /// The other side is a node, which is assumed to have the same trust store.
    between_nodes: bool,
    host: Option<String>,
}

impl Uses {
    /// A node's certificate for one listener. The node presents it as a `server`, as a `client`, or both. Other nodes
    /// connect to `host`.
    pub fn between_nodes(server: bool, client: bool, host: Option<&str>) -> Uses {
        Uses {
            server,
            client,
            between_nodes: true,
            host: host.map(str::to_owned),
        }
    }

    pub(super) fn of(role: Role) -> Uses {
        Uses {
            server: role == Role::Server,
            client: role == Role::Client,
            between_nodes: false,
            host: None,
        }
    }

    fn trials(&self) -> impl Iterator<Item = Trial<'_>> {
        let host = self.host.as_deref().filter(|_| self.server);
        let trials = [
            self.server.then_some(Trial::Server),
            host.map(Trial::Host),
            self.client.then_some(Trial::Client),
            // Even if the certificate is never presented, it shows whether the trust store fits the cluster.
            (self.between_nodes && (self.server || !self.client)).then_some(Trial::TrustedServer),
            (self.between_nodes && self.client).then_some(Trial::TrustedClient),
        ];
        trials.into_iter().flatten()
    }
}

/// In the first three, the other side trusts the certificate itself, so they do not depend on the trust store.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Trial<'a> {
    Server,
    Host(&'a str),
    Client,
    TrustedServer,
    TrustedClient,
}

impl Trial<'_> {
    fn uses_trust_store(self) -> bool {
        matches!(self, Trial::TrustedServer | Trial::TrustedClient)
    }

    fn run(self, context: &Context, uses: &Uses) -> io::Result<()> {
        let Some(identity) = &context.material.identity else {
            return Ok(());
        };
        let is_client = matches!(self, Trial::Client | Trial::TrustedClient);
        let side = |role, verifies: bool| {
            let own = &context.settings;
            let settings = Settings {
                role,
                client_auth: match is_client {
                    true => ClientAuth::Required,
                    false => ClientAuth::None,
                },
                // The cipher suites of a client need not fit its own key.
                protocols: match uses.server {
                    true => own.protocols.clone(),
                    false => Protocols::ANY,
                },
                verifies_hostname: own.verifies_hostname && matches!(self, Trial::Host(_)),
                ..own.clone()
            };
            let (trusted, crls) = match verifies && self.uses_trust_store() {
                true => (context.material.trusted.clone(), context.crls.clone()),
                false => (Some(vec![identity.leaf.clone()]), None),
            };
            let identity = Some(identity.clone());
            Context::new(settings, Material { trusted, identity }, crls).map_err(io::Error::other)
        };
        let server = side(Role::Server, is_client)?.server()?;
        let mut client = side(Role::Client, !is_client)?.client(match self {
            Trial::Host(host) => host,
            _ => "localhost",
        })?;
        if is_client {
            client.set_verify(SslVerifyMode::NONE);
        }
        let (near, far) = duplex(PIPE_BYTES);
        let both = async {
            tokio::join!(
                TlsStream::handshake(server, near),
                TlsStream::handshake(client, far)
            )
        };
        // The caller may be a task, whose budget would otherwise suspend the pipe.
        let mut both = pin!(tokio::task::unconstrained(both));
        let mut task = task::Context::from_waker(Waker::noop());
        for _ in 0..POLLS_MAX {
            if let Poll::Ready((server, client)) = both.as_mut().poll(&mut task) {
                // The side that rejects a certificate knows why.
                let errors = [server.err(), client.err()].into_iter().flatten();
                let error = errors.min_by_key(|error| error.kind() != ErrorKind::PermissionDenied);
                return error.map_or(Ok(()), Err);
            }
        }
        Err(io::Error::other("the handshake does not finish"))
    }

    fn explain(self, context: &Context, cause: &io::Error) -> SettingsError {
        let (problem, advice) = match self {
            Trial::Server => (
                "the certificate does not work for a server".to_owned(),
                "It needs the extended key usage serverAuth, and a key that fits ssl.cipher.suites",
            ),
            Trial::Host(host) => (
                format!("other nodes would reject the certificate at {host}"),
                "Add this host to its alternative names",
            ),
            Trial::Client => (
                "the certificate does not work for a client".to_owned(),
                "Mutual TLS needs the extended key usage clientAuth",
            ),
            Trial::TrustedServer | Trial::TrustedClient => (
                "nodes with this trust store would reject the certificate".to_owned(),
                "The trust store must have its CA, the key store its intermediate CAs, and ssl.crl.location, if set, \
                 a CRL of its CA",
            ),
        };
        let text = format!("{problem} (test handshake: {cause}). {advice}");
        match &context.settings.stores.key_store {
            Some(source) => source.error(text),
            None => SettingsError(text),
        }
    }
}

/// The first use in which the certificate fails. For a listener of another node, the trust store says nothing certain
/// about this node's certificate.
pub fn fault(context: &Context, uses: &Uses) -> Option<SettingsError> {
    let trials = uses.trials();
    let mut trials = trials.filter(|trial| uses.server || !trial.uses_trust_store());
    trials.find_map(|trial| Some(trial.explain(context, &trial.run(context, uses).err()?)))
}

/// Fails if a handshake that works with `previous` fails with `new`. Other failures are no loss: the nodes' trust stores
/// may differ, for example.
pub fn check_replaces(new: &Context, previous: &Context, uses: &Uses) -> Result<(), SettingsError> {
    // The other nodes may still have the previous trust store. The reverse is not tried: a node that sees the last two
    // steps of a CA change together must follow them.
    let among_previous = || {
        let material = Material {
            trusted: previous.material.trusted.clone(),
            identity: new.material.identity.clone(),
        };
        Context::new(new.settings.clone(), material, None).map_err(io::Error::other)
    };
    for trial in uses.trials() {
        let explained = match trial.run(new, uses) {
            Err(cause) => Some(trial.explain(new, &cause)),
            Ok(()) if trial.uses_trust_store() => {
                let cause = among_previous()
                    .and_then(|context| trial.run(&context, uses))
                    .err();
                cause.map(|cause| {
                    SettingsError(format!(
                        "nodes with the previous stores would reject the certificate (test handshake: {cause}). \
                         Add the new CA to all trust stores, then replace the certificates, and then remove the old CA"
                    ))
                })
            }
            Ok(()) => None,
        };
        if let Some(error) = explained.filter(|_| trial.run(previous, uses).is_ok()) {
            return Err(error);
        }
    }
    Ok(())
}
