//! Answers the calls of `controller_client/heartbeat.rs`.

use ottla_controller::brokers::{Heartbeat, StaleBroker};
use ottla_controller::{Controller, ControllerError};
use ottla_proto::ids::NodeId;
use ottla_proto::peer::{BrokerHeartbeat, BrokerHeartbeatReply, CallerState, SessionRenewed};
use tokio::time::Instant;

use crate::metadata::Metadata;

pub(super) struct Sessions<'a> {
    pub controller: &'a Controller<Metadata>,
    pub metadata: &'a Metadata,
}

impl Sessions<'_> {
    /// On the active controller.
    pub async fn renew(
        &self,
        broker_id: NodeId,
        beat: BrokerHeartbeat,
        metadata_offset: Option<i64>,
    ) -> Result<Result<SessionRenewed, StaleBroker>, ControllerError> {
        let (controller, now) = (self.controller, Instant::now());
        let mut heartbeat = Heartbeat {
            broker_id,
            broker_epoch: beat.broker_epoch,
            want_fence: beat.want_fence,
            want_shut_down: beat.want_shut_down,
            disk_full: beat.disk_full,
        };
        let required_offset =
            metadata_offset.and_then(|offset| controller.required_offset(&heartbeat, offset, now));
        heartbeat.want_fence |= required_offset.is_some();
        if required_offset.is_some() && controller.image().live_broker(broker_id).is_some() {
            tracing::warn!(
                broker = broker_id,
                metadata_offset,
                required_offset,
                "fencing a broker whose metadata lags"
            );
        }
        let reply = controller.heartbeat(&heartbeat, now).await?;
        Ok(reply.map(|reply| {
            let mut renewed = SessionRenewed::default();
            renewed.reply = Some(BrokerHeartbeatReply {
                is_fenced: reply.is_fenced,
                should_shut_down: reply.should_shut_down,
                now_ms: self.metadata.now_ms(),
            });
            renewed.controller = self.metadata.node_id();
            renewed.timeout_ms = self.metadata.config().lifecycle.session_timeout_ms;
            renewed.required_offset = required_offset;
            renewed
        }))
    }

    /// On any node.
    pub fn state(&self, caller: NodeId) -> CallerState {
        let (image, mut state) = (self.metadata.current(), CallerState::default());
        state.metadata_offset = image.applied_offset();
        // If all brokers are fenced, clients have nowhere else to go.
        state.is_fenced = image.live_broker(caller).is_none() && image.brokers().any(|b| !b.fenced);
        state
    }
}
