//! The calls by which a broker keeps its session, and asks other nodes about it.

use std::time::Duration;

use ottla_controller::brokers::Heartbeat;
use ottla_proto::ids::NodeId;
use ottla_proto::limits::VOTERS_CALL_WAIT_MS;
use ottla_proto::peer::{
    BrokerHeartbeat, BrokerHeartbeatReply, CallerState, Done, RenewSession, SessionRenewed,
    control_reply, control_request, extension,
};
use tokio::time::Instant;

use super::session::Renewal;
use super::{ControlError, Controllers, clock_skew, unexpected};

/// A controller before peer version 4 gets heartbeats without an offset for this long. Each new attempt costs a connection.
const UPGRADE_WAIT: Duration = Duration::from_secs(30);

impl Controllers {
    pub(super) async fn heartbeat(
        &self,
        beat: &Heartbeat,
        metadata_offset: Option<i64>,
        wait: Duration,
    ) -> Result<Renewal, ControlError> {
        let beat = BrokerHeartbeat {
            broker_epoch: beat.broker_epoch,
            want_fence: beat.want_fence,
            want_shut_down: beat.want_shut_down,
            disk_full: beat.disk_full,
        };
        let wait_ms = wait.as_millis() as u64;
        let older_at = *self.older_controller_at.lock().expect("never poisoned");
        if older_at.is_some_and(|at| at.elapsed() < UPGRADE_WAIT) {
            return self.heartbeat_without_offset(beat, wait_ms).await;
        }
        match self.renew_session(beat, metadata_offset, wait_ms).await {
            // If the controller does not know this broker, it refuses the older request too.
            Err(ControlError::Refused(_)) => {
                let renewal = self.heartbeat_without_offset(beat, wait_ms).await?;
                *self.older_controller_at.lock().expect("never poisoned") = Some(Instant::now());
                Ok(renewal)
            }
            renewed => renewed,
        }
    }

    async fn renew_session(
        &self,
        beat: BrokerHeartbeat,
        metadata_offset: Option<i64>,
        wait_ms: u64,
    ) -> Result<Renewal, ControlError> {
        let mut request = RenewSession::default();
        (request.heartbeat, request.metadata_offset) = (Some(beat), metadata_offset);
        let (kind, asked) = (extension::Kind::RenewSession(request), Instant::now());
        let reply = self.ask(kind.into(), wait_ms).await?;
        let renewed: SessionRenewed = reply.carried().ok_or_else(|| unexpected(&reply))?;
        Ok(Renewal {
            controller: Some(renewed.controller),
            timeout: Some(Duration::from_millis(renewed.timeout_ms)),
            required_offset: renewed.required_offset,
            ..self.renewal(renewed.reply.unwrap_or_default(), asked)
        })
    }

    async fn heartbeat_without_offset(
        &self,
        beat: BrokerHeartbeat,
        wait_ms: u64,
    ) -> Result<Renewal, ControlError> {
        let (kind, asked) = (control_request::Kind::Heartbeat(beat), Instant::now());
        match self.ask(kind, wait_ms).await? {
            control_reply::Kind::Heartbeat(reply) => Ok(self.renewal(reply, asked)),
            other => Err(unexpected(&other)),
        }
    }

    fn renewal(&self, reply: BrokerHeartbeatReply, asked: Instant) -> Renewal {
        clock_skew::note(self.metadata.now_ms(), reply.now_ms, asked.elapsed());
        Renewal {
            is_fenced: reply.is_fenced,
            ..Renewal::default()
        }
    }

    /// This broker in the metadata of `node`. A node of an older release refuses.
    pub(crate) async fn own_state_at(&self, node: NodeId) -> Result<CallerState, ControlError> {
        let kind = extension::Kind::CallerState(Done {}).into();
        let reply = self.ask_node(node, kind, VOTERS_CALL_WAIT_MS).await?;
        reply.carried().ok_or_else(|| unexpected(&reply))
    }
}
