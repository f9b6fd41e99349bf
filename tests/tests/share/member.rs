//! A share consumer of one partition.

use bytes::BytesMut;
use kafka_protocol::messages::share_fetch_request::{
    AcknowledgementBatch, FetchPartition, FetchTopic,
};
use kafka_protocol::messages::{
    ShareAcknowledgeRequest, ShareFetchRequest, ShareFetchResponse, ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse, share_acknowledge_request as acknowledge,
};
use ottla_tests::batch::read_all;
use ottla_tests::client::{ClientError, Connection, frame, text};
use ottla_tests::cluster::wait_for;
use tokio::sync::Mutex;
use uuid::Uuid;

use super::Queue;

pub const ACCEPT: &[i8] = &[1];
pub const RELEASE: &[i8] = &[2];
pub const REJECT: &[i8] = &[3];
pub const RENEW: &[i8] = &[4];

/// The first and last offset, and the acknowledge types.
pub type Ack<'a> = (i64, i64, &'a [i8]);
/// The first and last offset, and the delivery count.
pub type Range = (i64, i64, i16);

pub struct Member {
    pub queue: Queue,
    pub id: String,
    pub member_epoch: i32,
    pub connection: Connection,
    /// Of the next request.
    pub session_epoch: i32,
}

pub async fn heartbeat(queue: &Queue, id: &str, epoch: i32) -> ShareGroupHeartbeatResponse {
    let request = ShareGroupHeartbeatRequest::default()
        .with_group_id(text(&queue.name).into())
        .with_member_id(text(id))
        .with_member_epoch(epoch)
        .with_subscribed_topic_names((epoch >= 0).then(|| vec![text(&queue.name).into()]));
    queue
        .coordinator()
        .await
        .call(1, &request)
        .await
        .expect("a response")
}

/// The acquired ranges, each of which must begin and end within the returned batches.
pub fn acquired(response: &ShareFetchResponse) -> Vec<Range> {
    let mut ranges = Vec::new();
    for partition in response
        .responses
        .iter()
        .flat_map(|topic| &topic.partitions)
    {
        let batches =
            read_all(partition.records.clone().unwrap_or_default()).expect("whole batches");
        let has = |offset| {
            batches
                .iter()
                .any(|b| (b.base_offset..=b.last_offset).contains(&offset))
        };
        for range in &partition.acquired_records {
            assert!(
                has(range.first_offset) && has(range.last_offset),
                "{range:?}"
            );
            ranges.push((range.first_offset, range.last_offset, range.delivery_count));
        }
    }
    ranges
}

impl Member {
    /// Returns when the member has the partition.
    pub async fn join(queue: &Queue) -> Member {
        let (id, epoch) = (Uuid::new_v4().to_string(), Mutex::new(0));
        let member_epoch = wait_for("an assignment", async || {
            let mut epoch = epoch.lock().await;
            let response = heartbeat(queue, &id, *epoch).await;
            *epoch = response.member_epoch;
            let is_assigned = response
                .assignment
                .as_ref()
                .is_some_and(|a| !a.topic_partitions.is_empty());
            is_assigned.then_some(*epoch).ok_or(format!("{response:?}"))
        })
        .await;
        let (queue, connection) = (queue.clone(), queue.leader().await);
        Member {
            queue,
            id,
            member_epoch,
            connection,
            session_epoch: 0,
        }
    }

    /// Closes the session, and leaves the group.
    pub async fn leave(mut self) {
        self.session_epoch = -1;
        self.acknowledge(&[]).await;
        assert_eq!(heartbeat(&self.queue, &self.id, -1).await.error_code, 0);
    }

    fn next_epoch(&mut self) -> i32 {
        self.session_epoch += 1;
        self.session_epoch - 1
    }

    pub fn request(&mut self, max_records: i32, acks: &[Ack<'_>]) -> ShareFetchRequest {
        let batch = |(first, last, types): &Ack<'_>| {
            AcknowledgementBatch::default()
                .with_first_offset(*first)
                .with_last_offset(*last)
                .with_acknowledge_types(types.to_vec())
        };
        let partition = FetchPartition::default()
            .with_acknowledgement_batches(acks.iter().map(batch).collect());
        let topic = FetchTopic::default()
            .with_topic_id(self.queue.topic_id)
            .with_partitions(vec![partition]);
        ShareFetchRequest::default()
            .with_group_id(Some(text(&self.queue.name).into()))
            .with_member_id(Some(text(&self.id)))
            .with_share_session_epoch(self.next_epoch())
            .with_max_wait_ms(100)
            .with_min_bytes(1)
            .with_max_bytes(1 << 20)
            .with_max_records(max_records)
            .with_batch_size(max_records)
            .with_topics(vec![topic])
    }

    pub async fn call(&mut self, request: &ShareFetchRequest) -> ShareFetchResponse {
        self.connection.call(1, request).await.expect("a response")
    }

    /// Sends v2, which has two more fields before the topics and the same response.
    pub async fn call_v2(
        &mut self,
        request: &ShareFetchRequest,
        is_exact: bool,
        renews: bool,
    ) -> ShareFetchResponse {
        let encode = |request| frame(1, 0, request).expect("a frame");
        // Without topics, only two empty arrays and the tagged fields follow.
        let head = request.clone().with_topics(Vec::new());
        let (at, v1) = (encode(&head).len() - 3, encode(request));
        let mut v2 =
            BytesMut::from(&[&v1[..at], &[is_exact.into(), renews.into()], &v1[at..]].concat()[..]);
        v2[..4].copy_from_slice(&(v1.len() as i32 - 2).to_be_bytes());
        v2[7] = 2;
        self.connection.write(&v2).await.expect("a connection");
        self.connection
            .receive::<ShareFetchRequest>(1, 0)
            .await
            .expect("a response")
    }

    /// One fetch.
    pub async fn poll(&mut self, max_records: i32) -> Vec<Range> {
        let request = self.request(max_records, &[]);
        let response = self.call(&request).await;
        assert_eq!(response.error_code, 0, "{response:?}");
        acquired(&response)
    }

    /// Fetches until there are records.
    pub async fn receive(&mut self, max_records: i32) -> Vec<Range> {
        for _ in 0..600 {
            let ranges = self.poll(max_records).await;
            if !ranges.is_empty() {
                return ranges;
            }
        }
        panic!("no records arrived");
    }

    /// The error code of the request, or else of the partition.
    pub async fn try_acknowledge(&mut self, acks: &[Ack<'_>]) -> Result<i16, ClientError> {
        let mut partition = acknowledge::AcknowledgePartition::default();
        for (first, last, types) in acks {
            let batch =
                acknowledge::AcknowledgementBatch::default().with_acknowledge_types(types.to_vec());
            partition
                .acknowledgement_batches
                .push(batch.with_first_offset(*first).with_last_offset(*last));
        }
        let topic = acknowledge::AcknowledgeTopic::default().with_topic_id(self.queue.topic_id);
        let request = ShareAcknowledgeRequest::default()
            .with_share_session_epoch(self.next_epoch())
            .with_member_id(Some(text(&self.id)))
            .with_group_id(Some(text(&self.queue.name).into()))
            .with_topics(vec![topic.with_partitions(vec![partition])]);
        let response = self.connection.call(1, &request).await?;
        let partition = response
            .responses
            .first()
            .map(|topic| topic.partitions[0].error_code);
        Ok(partition.unwrap_or(response.error_code))
    }

    pub async fn acknowledge(&mut self, acks: &[Ack<'_>]) -> i16 {
        self.try_acknowledge(acks).await.expect("a response")
    }
}
