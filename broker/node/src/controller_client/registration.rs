//! This broker's place in the cluster: it registers, then keeps its session alive (KIP-631).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use ottla_client::Backoff;
use ottla_controller::brokers::{self, Heartbeat, RegisterBroker};
use ottla_log::Trouble;
use ottla_proto::config::{SecurityProtocol, ServerConfig};
use ottla_proto::limits::{CONTROL_CALL_WAIT_MS, CONTROL_PAUSE_MS};
use ottla_proto::metadata::{Listener, records};
use ottla_raft::{DiskState, Groups};
use tokio::time::{Instant, timeout};
use uuid::Uuid;

use crate::base::identity::Identity;
use crate::controller_client::session::{Renewal, Session, Standing};
use crate::controller_client::{ControlError, Controllers};

/// How long an offline broker stays in the metadata. librdkafka keeps a cached group coordinator that leaves the
/// metadata before a request to it has failed, and the transactions of that producer then stall.
const FENCING_DELAY: Duration = Duration::from_secs(4);

pub struct Registration {
    pub node_id: i32,
    epoch: AtomicI64,
    /// What the metadata says is served: until then the broker stays fenced.
    ready: AtomicBool,
    /// As the controller answered last.
    is_fenced: AtomicBool,
    groups: Arc<Groups>,
    session: Arc<Session>,
    request: RegisterBroker,
    interval: Duration,
    timeout: Duration,
}

impl Registration {
    pub fn new(
        identity: &Identity,
        incarnation_id: Uuid,
        config: &ServerConfig,
        groups: Arc<Groups>,
        session: Arc<Session>,
    ) -> Registration {
        // The inter-broker listener comes first, for dedicated controllers that are not told its name.
        let mut advertised: Vec<_> = config.listeners.advertised.iter().collect();
        advertised.sort_by_key(|l| l.name != config.listeners.inter_broker_name);
        let listeners = advertised.into_iter().map(|l| Listener {
            name: l.name.clone(),
            host: l.host.clone(),
            port: l.port,
            security_protocol: match l.protocol {
                SecurityProtocol::Plaintext => records::SecurityProtocol::Plaintext,
                SecurityProtocol::Ssl => records::SecurityProtocol::Ssl,
                SecurityProtocol::SaslPlaintext => records::SecurityProtocol::SaslPlaintext,
                SecurityProtocol::SaslSsl => records::SecurityProtocol::SaslSsl,
            },
        });
        let request = RegisterBroker {
            cluster_id: identity.cluster_id.clone(),
            broker_id: config.node_id,
            incarnation_id,
            rack: config.rack.clone(),
            listeners: listeners.collect(),
            log_dirs: vec![identity.directory_id],
            features: brokers::supported_features(),
            drained: config.replication.drain,
            cordoned: config.replication.cordoned,
        };
        let interval = Duration::from_millis(config.lifecycle.heartbeat_interval_ms);
        Registration {
            node_id: config.node_id,
            epoch: AtomicI64::new(-1),
            ready: AtomicBool::new(false),
            is_fenced: AtomicBool::new(true),
            groups,
            session,
            request,
            interval,
            timeout: Duration::from_millis(config.lifecycle.registration_timeout_ms),
        }
    }

    /// The broker epoch of the current registration; -1 before the first.
    pub fn epoch(&self) -> i64 {
        self.epoch.load(Ordering::Acquire)
    }

    /// Registers. A quorum without a leader is waited for, a refusal only for
    /// `initial.broker.registration.timeout.ms`: another process that is registered as this node may end.
    pub async fn register(&self, controllers: &Controllers) -> Result<(), ControlError> {
        let deadline = Instant::now() + self.timeout;
        loop {
            match controllers.register(&self.request).await {
                Ok(epoch) => {
                    self.epoch.store(epoch, Ordering::Release);
                    return Ok(());
                }
                Err(error @ ControlError::Refused(_)) => {
                    if Instant::now() + self.interval > deadline {
                        return Err(error);
                    }
                    tracing::warn!(%error, "failed to register with the controller; retrying");
                    tokio::time::sleep(self.interval).await;
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to register with the controller; retrying")
                }
            }
        }
    }

    /// Asks to be unfenced: clients may be sent here.
    pub async fn ready(&self, controllers: &Controllers) {
        self.ready.store(true, Ordering::Release);
        self.beat(controllers).await;
    }

    /// Keeps the session alive for as long as the process runs.
    pub async fn keep_alive(self: Arc<Self>, controllers: Arc<Controllers>) {
        let mut ticks = tokio::time::interval(self.interval);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            self.beat(&controllers).await;
        }
    }

    /// Heartbeats until dropped, starting after one interval: a relocated controller sends the metadata only to
    /// brokers that it has heard from.
    pub async fn announce(&self, controllers: &Controllers) {
        loop {
            tokio::time::sleep(self.interval).await;
            self.beat(controllers).await;
        }
    }

    async fn beat(&self, controllers: &Controllers) {
        // An offline broker lets its session expire, so that it is replaced like a dead one.
        let has_failed = matches!(self.groups.trouble(), Some(Trouble::Failed(_)));
        if self.groups.disk().is_offline() && (has_failed || self.is_fenced.load(Ordering::Acquire))
        {
            return;
        }
        match self.renew(controllers).await {
            Ok(renewal) => {
                self.is_fenced.store(renewal.is_fenced, Ordering::Release);
                // If the controller cannot connect, this link shows it, and a connection is offered.
                if let Some(node) = renewal.controller.filter(|node| *node != self.node_id) {
                    self.groups.connect_to(node);
                }
                self.session.renew(renewal);
            }
            Err(ControlError::Refused(why)) => {
                tracing::error!(
                    why,
                    "the controller rejected this broker's heartbeat; registering again"
                );
                if let Err(error) = self.register(controllers).await {
                    tracing::error!(%error, "failed to register with the controller");
                }
            }
            Err(error) => tracing::warn!(%error, "failed to send a heartbeat to the controller"),
        }
    }

    /// A broker that is only just behind, as after a start, heartbeats again as soon as it has caught up.
    async fn renew(&self, controllers: &Controllers) -> Result<Renewal, ControlError> {
        let heartbeat = || self.heartbeat(controllers, false, self.interval * 2);
        let renewal = heartbeat().await?;
        let Some(required) = renewal.required_offset else {
            return Ok(renewal);
        };
        let mut images = controllers.metadata.watch();
        let reached = images.wait_for(|image| image.applied_offset() >= required);
        let has_caught_up = timeout(self.interval / 2, reached).await.is_ok();
        match has_caught_up {
            true => heartbeat().await,
            false => Ok(renewal),
        }
    }

    /// Asks to be fenced after a storage failure, so that nothing is placed here while the session lasts.
    pub async fn fence(self: Arc<Self>, controllers: Arc<Controllers>) {
        tokio::time::sleep(FENCING_DELAY).await;
        self.ready.store(false, Ordering::Release);
        let deadline = Instant::now() + Duration::from_millis(CONTROL_CALL_WAIT_MS);
        let mut backoff = Backoff::new(
            Duration::from_millis(CONTROL_PAUSE_MS),
            Duration::from_secs(1),
        );
        // This node may have been the active controller.
        while let Err(error) = self.heartbeat(&controllers, false, self.interval * 2).await {
            if Instant::now() >= deadline {
                tracing::warn!(%error, "failed to notify the controller of the storage failure");
                break;
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Says that this broker is about to stop: nothing new is placed on it.
    pub async fn leave(&self, controllers: &Controllers) {
        if let Err(error) = self.heartbeat(controllers, true, self.interval).await {
            tracing::warn!(%error, "failed to notify the controller of the shutdown");
        }
    }

    async fn heartbeat(
        &self,
        controllers: &Controllers,
        want_shut_down: bool,
        wait: Duration,
    ) -> Result<Renewal, ControlError> {
        let disk = self.groups.disk();
        let want_fence = !self.ready.load(Ordering::Acquire)
            || disk.offline_for() >= FENCING_DELAY
            || self.session.standing() == Standing::Unreachable;
        let heartbeat = Heartbeat {
            broker_id: self.node_id,
            broker_epoch: self.epoch(),
            want_fence,
            want_shut_down,
            // A degraded disk must get no new replicas either, nor one that is about to be fenced.
            disk_full: self.groups.trouble() == Some(Trouble::DiskFull)
                || disk.state() == DiskState::Degraded
                || (disk.is_offline() && !want_fence),
        };
        // A slow disk delays the metadata too. Whether that takes the broker out of service depends on the other disks.
        let offset = (disk.state() == DiskState::Healthy)
            .then(|| controllers.metadata.current().applied_offset());
        controllers.heartbeat(&heartbeat, offset, wait).await
    }
}
