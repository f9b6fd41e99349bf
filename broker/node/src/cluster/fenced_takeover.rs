//! Takes over what a fenced broker leads. One that can't reach the active controller is fenced, and clients are not sent
//! to it any more; but its followers hear it well, and none of them looks for another leader. So they ask it to hand
//! over, one after another. In Kafka the controller elects another leader at once.

use std::sync::Arc;
use std::time::Duration;

use ottla_controller::elect_leaders::HandOver;
use ottla_proto::ids::{METADATA_GROUP, NodeId};
use ottla_proto::limits::{FENCED_LEADER_MS, PREFERRED_LOOK_MS};
use ottla_proto::metadata::{Group, Image};
use ottla_raft::{Groups, node_of};
use tokio::time::Instant;

use crate::cluster::preferred_leader::{Since, note};
use crate::controller_client::Controllers;
use crate::metadata::Metadata;

pub struct Fenced {
    pub metadata: Arc<Metadata>,
    pub groups: Arc<Groups>,
    pub controllers: Arc<Controllers>,
}

impl Fenced {
    /// Looks for ever.
    pub async fn run(self) {
        let mut ticks = tokio::time::interval(Duration::from_millis(PREFERRED_LOOK_MS));
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut since = Since::new();
        loop {
            ticks.tick().await;
            self.look(&mut since).await;
        }
    }

    async fn look(&self, since: &mut Since) {
        let image = self.metadata.current();
        let led = self.led_by_fenced(&image);
        let now = Instant::now();
        let epochs = led.iter().map(|(_, led)| (led.group, led.leader_epoch));
        note(since, epochs.collect(), now);
        let mut due = Vec::new();
        for (patience, hand_over) in led {
            let (_, heard) = since[&hand_over.group];
            if now - heard >= patience {
                // Asked again after as long.
                since.remove(&hand_over.group);
                due.push(hand_over);
            }
        }
        if due.is_empty() {
            return;
        }
        let stayed = self.controllers.hand_over(&due).await;
        let taken = due.len() - stayed.len();
        tracing::info!(
            taken,
            ?stayed,
            "asked fenced brokers to transfer their leaderships"
        );
    }

    /// Groups whose leader is heard here and fenced, and for how long this broker waits before it asks for each.
    fn led_by_fenced(&self, image: &Image) -> Vec<(Duration, HandOver)> {
        let me = self.metadata.node_id();
        let known = image.groups().filter(|known| known.id != METADATA_GROUP);
        let led = known.filter_map(|known| {
            let (replica, leader_epoch) = self.groups.get(known.id)?.heard_leader()?;
            let leader = node_of(replica);
            let patience = patience(image, known, leader, me)?;
            let hand_over = HandOver {
                group: known.id,
                leader,
                leader_epoch,
                to: me,
            };
            Some((patience, hand_over))
        });
        led.collect()
    }
}

/// Members that clients can be sent to take turns. `None`: the leader is not fenced, or this broker no better.
fn patience(image: &Image, group: &Group, leader: NodeId, me: NodeId) -> Option<Duration> {
    image.broker(leader).filter(|broker| broker.fenced)?;
    let able = |id: &&NodeId| image.live_broker(**id).is_some();
    let turn = group.members.iter().filter(able).position(|id| *id == me)?;
    Some(Duration::from_millis(FENCED_LEADER_MS) * (turn as u32 + 1))
}
