//! Brokers report the partitions that they have recovered, before they serve them.

use ottla_proto::metadata::records::{Recovery, extension};
use ottla_proto::metadata::{Image, MetadataRecord};

use crate::{Controller, ControllerError, Decision, MetadataLog};

impl<L: MetadataLog> Controller<L> {
    /// Ignores repeated reports, and partitions that no longer exist.
    pub async fn record_recoveries(&self, reported: &[Recovery]) -> Result<(), ControllerError> {
        self.run(|image, _| decide(image, reported)).await
    }
}

fn decide(image: &Image, reported: &[Recovery]) -> Decision<()> {
    let record = |recovery: &Recovery| {
        let known = image.recoveries(image.recovered_topic(recovery)?.id, recovery.index);
        let identity = |r: &Recovery| (r.leader_epoch, r.end_offset);
        let is_new = known.last().map(identity) != Some(identity(recovery));
        let record = extension::Kind::Recovery(Recovery {
            next_producer_id: image.next_producer_id(),
            ..*recovery
        });
        is_new.then(|| MetadataRecord::from(record))
    };
    Decision {
        records: reported.iter().filter_map(record).collect(),
        reply: (),
    }
}
