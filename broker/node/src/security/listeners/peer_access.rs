//! Decides who may use the peer protocol: with an authorizer, principals with CLUSTER_ACTION on the cluster.
//!
//! The active controller pushes the metadata to a node, so a starting node must accept it before it has the current
//! ACLs. Until then it accepts super users, principals that the ACLs on its own disk allow, and principals that the
//! active controller vouches for. The node asks for that on a connection that it opens to a voter's address.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use ottla_proto::config::{HostPort, QuorumVoter, ServerConfig};
use ottla_proto::limits::{ACCESS_RECHECK_MS, FORMATION_CALL_WAIT_MS, FORMATION_PAUSE_MS};
use ottla_proto::peer::{IntroduceRequest, PeerIdentity};
use ottla_security::Principal;
use ottla_security::acl::Operation;
use tokio::time::{sleep, timeout};

use super::Dialer;
use crate::security::authorizer::{Access, Authorizer};

pub struct PeerAccess {
    authorizer: Authorizer,
    dialer: Arc<Dialer>,
    controllers: Mutex<Vec<HostPort>>,
    /// The authorizer has the cluster's current ACLs.
    is_current: AtomicBool,
    vouched: Mutex<BTreeSet<(Principal, IpAddr)>>,
    /// Held while the controllers are asked, so that callers without rights cannot multiply the questions.
    asking: tokio::sync::Mutex<()>,
}

impl PeerAccess {
    pub fn new(config: &ServerConfig, authorizer: Authorizer, dialer: Arc<Dialer>) -> PeerAccess {
        let others = config
            .quorum_voters
            .iter()
            .filter(|v| v.id != config.node_id);
        let controllers = match config.quorum_voters.is_empty() {
            true => config.quorum_bootstrap_servers.clone(),
            false => others.map(QuorumVoter::address).collect(),
        };
        PeerAccess {
            authorizer,
            dialer,
            controllers: Mutex::new(controllers),
            is_current: AtomicBool::new(false),
            vouched: Mutex::default(),
            asking: tokio::sync::Mutex::default(),
        }
    }

    /// Replaces the configured addresses with those of the other voters.
    pub fn set_controllers(&self, controllers: Vec<HostPort>) {
        *self.controllers.lock().expect("never poisoned") = controllers;
    }

    /// From now on, only this node's authorizer decides.
    pub fn set_current(&self) {
        self.is_current.store(true, Ordering::Release);
    }

    fn is_current(&self) -> bool {
        self.is_current.load(Ordering::Acquire)
    }

    fn access(&self, principal: &Principal, address: IpAddr) -> Access {
        self.authorizer.access(principal, address, "Peer")
    }

    /// A denial goes to the audit log.
    pub async fn allows(&self, principal: &Principal, address: IpAddr) -> bool {
        let access = self.access(principal, address);
        access.sees_cluster(Operation::ClusterAction)
            || (!self.is_current() && self.is_vouched_for(principal, address).await)
            || access.allows_cluster(Operation::ClusterAction)
    }

    /// Returns when a peer that was allowed has lost CLUSTER_ACTION.
    pub async fn withdrawn(&self, principal: &Principal, address: IpAddr) {
        let access = self.access(principal, address);
        if access.is_open() {
            return std::future::pending().await;
        }
        while !self.is_current() || access.allows_cluster(Operation::ClusterAction) {
            sleep(Duration::from_millis(ACCESS_RECHECK_MS)).await;
        }
    }

    /// The active controller's answer to a starting node.
    pub fn vouches_for(&self, peer: &PeerIdentity) -> bool {
        peer.address.parse().is_ok_and(|address| {
            let access = self.access(&Principal::user(&peer.principal), address);
            !access.is_open() && access.sees_cluster(Operation::ClusterAction)
        })
    }

    async fn is_vouched_for(&self, principal: &Principal, address: IpAddr) -> bool {
        let peer = (principal.clone(), address);
        let is_known = || self.vouched.lock().expect("never poisoned").contains(&peer);
        let ask = async {
            let _asking = self.asking.lock().await;
            if is_known() {
                return;
            }
            if self.ask_controllers(principal, address).await {
                self.vouched
                    .lock()
                    .expect("never poisoned")
                    .insert(peer.clone());
            } else {
                sleep(Duration::from_millis(FORMATION_PAUSE_MS)).await;
            }
        };
        if !is_known() {
            let _ = timeout(Duration::from_millis(FORMATION_CALL_WAIT_MS / 2), ask).await;
        }
        is_known()
    }

    async fn ask_controllers(&self, principal: &Principal, address: IpAddr) -> bool {
        let request = IntroduceRequest {
            node_id: -1,
            check: Some(PeerIdentity {
                principal: principal.name().to_owned(),
                address: address.to_string(),
            }),
        };
        let controllers = self.controllers.lock().expect("never poisoned").clone();
        let mut replies = FuturesUnordered::new();
        for controller in &controllers {
            replies.push(ottla_peer::introduce_via(
                &*self.dialer,
                controller,
                request.clone(),
            ));
        }
        while let Some(reply) = replies.next().await {
            if reply.is_ok_and(|reply| reply.check_passed) {
                return true;
            }
        }
        false
    }
}
