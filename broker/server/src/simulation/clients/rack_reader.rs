//! A consumer with `client.rack` (KIP-392). Like the Java client, it asks the broker that it takes for the leader, follows
//! a referral to a replica, and keeps its metadata and that replica until it gets an error or they expire.

use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::FetchRequest;
use ottla_proto::ids::NodeId;
use ottla_tests::client::{FETCH, FetchAsk, fetch_request, text};
use ottla_tests::history::{Event, Nanos};
use ottla_tests::reader::decode;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{Client, TOPIC};
use crate::simulation::world::World;

/// `metadata.max.age.ms`, at its default. It is too long to end a stall.
const METADATA_AGE: Duration = Duration::from_secs(300);
const MAX_WAIT_MS: i32 = 400;

pub struct RackReader {
    client: Client,
    partition: i32,
    rack: String,
    /// The next offset.
    position: watch::Sender<i64>,
}

impl RackReader {
    /// Reads until the receiver of its position is dropped.
    pub fn spawn(world: &Arc<World>, id: NodeId, partition: i32) -> watch::Receiver<i64> {
        let mut client = Client::new(world, id);
        let rack = world.rack(client.any_broker());
        let (position, receiver) = watch::channel(0);
        tokio::spawn(
            RackReader {
                client,
                partition,
                rack,
                position,
            }
            .run(),
        );
        receiver
    }

    async fn run(mut self) {
        while !self.position.is_closed() {
            let broker = self.client.any_broker();
            if let Some((leader, epoch)) =
                self.client.leader_and_epoch(broker, self.partition).await
            {
                self.follow(leader, epoch).await;
            }
            self.client.pause(10, 60).await;
        }
    }

    /// Returns when the metadata must be refreshed.
    async fn follow(&mut self, leader: NodeId, leader_epoch: i32) -> Option<()> {
        let (mut broker, expiry) = (leader, Instant::now() + METADATA_AGE);
        while Instant::now() < expiry && !self.position.is_closed() {
            let offset = *self.position.borrow();
            let ask = FetchAsk {
                leader_epoch,
                max_wait_ms: MAX_WAIT_MS,
                min_bytes: 1,
                ..FetchAsk::of(TOPIC, self.partition, offset)
            };
            let request = fetch_request(&[ask]).with_rack_id(text(&self.rack));
            let Some(response) = self
                .client
                .ask::<FetchRequest>(broker, FETCH, &request)
                .await
            else {
                // Metadata of a cluster that is down cannot be refreshed, so the client often asks the same broker again.
                self.client.pause(10, 60).await;
                broker = leader;
                match self.client.random.one_in(20) {
                    true => return None,
                    false => continue,
                }
            };
            // OFFSET_OUT_OF_RANGE, which resets a consumer, is a violation where the response is received.
            let data = response
                .responses
                .into_iter()
                .flat_map(|t| t.partitions)
                .next();
            let data = data.filter(|data| data.error_code == 0)?;
            if data.preferred_read_replica.0 >= 0 {
                broker = data.preferred_read_replica.0;
            } else {
                // A follower's high watermark says nothing about the leader's, so the read has no time.
                let read = decode(self.client.id as u32, data, (0, Nanos::MAX), offset)
                    .expect("valid batches");
                if let Some(last) = read.records.last() {
                    self.position.send_replace(last.offset + 1);
                    self.client.world.journal.add(Event::Read(read));
                }
            }
            self.client.pause(1, 100).await;
        }
        None
    }
}
