//! What decides a broker's fencing besides the arrival of its heartbeats.
use ottla_proto::ids::NodeId;
use tokio::time::Instant;

use super::Controller;
use crate::brokers::{Heartbeat, check_epoch};
use crate::log::MetadataLog;

impl<L: MetadataLog> Controller<L> {
    /// Takes the metadata offset that came with a heartbeat. If the broker lags, returns the offset that it must reach,
    /// and the caller sets [`Heartbeat::want_fence`].
    pub fn required_offset(&self, beat: &Heartbeat, offset: i64, now: Instant) -> Option<i64> {
        let (image, leader_epoch) = (self.log.image(), self.log.leader_epoch()?);
        let broker = check_epoch(&image, beat.broker_id, beat.broker_epoch).ok()?;
        let progress = &mut self.sessions().progress;
        progress.report((&image, leader_epoch), broker, offset, now)
    }

    /// Extends the sessions of brokers that run, but cannot connect to this controller through no fault of theirs.
    pub fn extend_sessions(&self, brokers: &[NodeId], now: Instant) {
        let image = self.log.image();
        for broker in brokers.iter().filter_map(|id| image.broker(*id)) {
            self.sessions().touch(broker.id, broker.epoch, now);
        }
    }
}
