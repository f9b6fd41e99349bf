//! With the smallest memory budget, consumers are slower, but get all records.

use std::collections::BTreeSet;

use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::share_fetch_request::{AcknowledgementBatch, FetchPartition};
use kafka_protocol::messages::{AlterShareGroupOffsetsRequest, FetchRequest, ProduceRequest};
use ottla_tests::batch::{Batch, sizes};
use ottla_tests::broker::{Broker, free_address};
use ottla_tests::client::{FETCH, FetchAsk, checked, fetch_request, produce_request, text};
use ottla_tests::places::settled;
use ottla_tests::prometheus::Scrape;
use ottla_tests::{http, within};
use tokio::task::JoinSet;

use super::member::{ACCEPT, Member, RELEASE};
use super::{EARLIEST, Queue, SETTINGS, SHARE_SESSION_NOT_FOUND};

const SMALLEST: (&str, &str) = ("ottla.memory.bytes", "268435456");
const SHARE_BUDGET_BYTES: f64 = (4 << 20) as f64;

impl Queue {
    /// Appends one record to each partition.
    async fn fill_each(&self, partitions: i32) {
        let mut request = produce_request(&self.name, 0, -1, Batch::filled(1, 10).encode());
        let all = &mut request.topic_data[0].partition_data;
        *all = (0..partitions)
            .map(|i| all[0].clone().with_index(i))
            .collect();
        settled("the leaders", async || {
            let mut leader = self.leader().await;
            for partition in 0..partitions {
                let data = leader.fetch(FetchAsk::of(&self.name, partition, 0)).await?;
                checked("Fetch", data.error_code, ())?;
            }
            Ok(())
        })
        .await;
        let mut leader = self.leader().await;
        let response = leader.call::<ProduceRequest>(9, &request).await.unwrap();
        let mut results = response.responses[0].partition_responses.iter();
        assert!(results.all(|result| result.error_code == 0));
    }

    /// A member of another group, which starts at offset 0 in these partitions. `None` if there is no memory for that.
    async fn other_group(&self, group_id: &str, partitions: i32) -> Option<(String, Member)> {
        let start = |i| AlterShareGroupOffsetsRequestPartition::default().with_partition_index(i);
        let topic = AlterShareGroupOffsetsRequestTopic::default()
            .with_topic_name(text(&self.name).into())
            .with_partitions((0..partitions).map(start).collect());
        let request = AlterShareGroupOffsetsRequest::default()
            .with_group_id(text(group_id).into())
            .with_topics(vec![topic]);
        let mut connection = self.leader().await;
        let response = connection.call(0, &request).await.expect("a response");
        let member = Member {
            queue: self.clone(),
            id: "member".to_owned(),
            member_epoch: 0,
            connection,
            session_epoch: 0,
        };
        (response.error_code == 0).then(|| (group_id.to_owned(), member))
    }
}

/// Fetches and accepts as a client does, until it has had record 0 of each partition, once.
async fn drain((group_id, mut member): (String, Member), partitions: i32) -> Member {
    let (mut received, mut acks) = (BTreeSet::new(), Vec::new());
    while received.len() < partitions as usize || !acks.is_empty() {
        let named = |index| FetchPartition::default().with_partition_index(index);
        let is_full = member.session_epoch == 0;
        let mut request = member.request(500, &[]);
        request.group_id = Some(text(&group_id).into());
        request.topics[0].partitions = match is_full {
            true => (0..partitions).map(named).collect(),
            false => std::mem::take(&mut acks),
        };
        let response = member.call(&request).await;
        match response.error_code {
            SHARE_SESSION_NOT_FOUND => member.session_epoch = 0,
            code => assert_eq!(code, 0),
        }
        for data in response.responses.iter().flat_map(|t| &t.partitions) {
            assert_eq!((data.error_code, data.acknowledge_error_code), (0, 0));
            if !data.acquired_records.is_empty() {
                assert!(received.insert(data.partition_index), "{data:?}");
                let accept = AcknowledgementBatch::default().with_acknowledge_types(ACCEPT.into());
                acks.push(named(data.partition_index).with_acknowledgement_batches(vec![accept]));
            }
        }
    }
    member
}

#[tokio::test(flavor = "multi_thread")]
async fn more_partitions_than_fit_take_turns() {
    const PARTITIONS: i32 = 300;
    let metrics = free_address();
    let address = metrics.to_string();
    let listener = ("ottla.metrics.listener", &*address);
    let broker = Broker::start_with(&[SETTINGS, &[SMALLEST, listener]].concat()).await;
    let queue = Queue::with_partitions(broker.address, PARTITIONS, &[]).await;
    queue.join().await;
    queue.fill_each(PARTITIONS).await;
    let mut groups = Vec::new();
    for group_id in ["a", "b", "c", "d", "e", "f", "g"] {
        groups.push(queue.other_group(group_id, PARTITIONS).await.unwrap());
    }
    // These two keep their sessions, but stop fetching.
    let mut idle = Vec::new();
    for group in groups.split_off(5) {
        idle.push(within(120, "an idle group", drain(group, PARTITIONS)).await);
    }
    let drained = JoinSet::from_iter(groups.into_iter().map(|group| drain(group, PARTITIONS)));
    let _members = within(240, "the groups", drained.join_all()).await;
    let page = http::get(metrics, "/metrics").await.expect("a response");
    let scrape = Scrape::parse(&page.body).expect("metrics");
    let limit = [("limit", "share_delivery_memory")];
    assert!(scrape.value("ottla_limit_reached_total", &limit) > 0.0);
    let used = scrape.value("ottla_share_memory_bytes", &[("use", "delivery")]);
    assert!(used <= SHARE_BUDGET_BYTES, "{used}");
}

#[tokio::test]
async fn a_session_that_does_not_fit_gets_its_partitions_in_parts_full_only() {
    const PARTITIONS: i32 = 12;
    let broker = Broker::start_with(&[SETTINGS, &[SMALLEST]].concat()).await;
    let queue = Queue::with_partitions(broker.address, PARTITIONS, &[]).await;
    queue.fill_each(PARTITIONS).await;
    let mut large = queue.join().await;
    let mut request = large.request(0, &[]);
    let named = |index| FetchPartition::default().with_partition_index(index);
    request.topics[0].partitions = (0..20_000).map(named).collect();
    assert_eq!(large.call(&request).await.error_code, 0);
    assert!(broker.log().contains("partitions in sessions"));
    let group = queue.other_group("small", PARTITIONS).await.unwrap();
    within(120, "the group", drain(group, PARTITIONS)).await;
}

#[tokio::test]
async fn without_memory_for_its_state_a_group_advances_record_by_record_full_only() {
    const RECORDS: i64 = 200;
    let broker = Broker::start_with(&[SETTINGS, &[SMALLEST]].concat()).await;
    let queue = Queue::with_partitions(broker.address, 200, &[EARLIEST]).await;
    queue.fill(&[RECORDS as usize]).await;
    let mut a = queue.join().await;
    for partitions in [200, 1] {
        let id = |n| format!("filler-{partitions}-{n}");
        let mut n = 0;
        while queue.other_group(&id(n), partitions).await.is_some() {
            n += 1;
        }
    }
    // Every other record fails once, which leaves gaps.
    let (mut accepted, mut failures) = (BTreeSet::new(), 0);
    within(120, "the group", async {
        while accepted.len() < RECORDS as usize {
            for (first, last, deliveries) in a.poll(500).await {
                let kind = |offset| match (offset % 2, deliveries) {
                    (0, 1) => RELEASE[0],
                    _ => ACCEPT[0],
                };
                let types: Vec<i8> = (first..=last).map(kind).collect();
                if a.acknowledge(&[(first, last, &types)]).await == 0 {
                    accepted.extend((first..=last).filter(|offset| kind(*offset) == ACCEPT[0]));
                } else {
                    failures += 1;
                }
            }
        }
    })
    .await;
    assert!((1..=4).contains(&failures), "{failures}");
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_from_disk_are_charged_what_they_return() {
    const PARTITIONS: i32 = 100;
    /// More than all fetches together may hold.
    const LARGE_BYTES: usize = 24 << 20;
    let large_batches = [
        ("message.max.bytes", "33554432"),
        ("ottla.memory.bytes", "2147483648"),
    ];
    let mut broker = Broker::start_with(&[SETTINGS, &large_batches].concat()).await;
    let queue = Queue::with_partitions(broker.address, PARTITIONS, &[EARLIEST]).await;
    queue.fill_each(PARTITIONS).await;
    let large = Queue::new(broker.address, &[EARLIEST]).await;
    large.append(&Batch::filled(1, LARGE_BYTES)).await;
    broker.terminate().await;
    broker.set(SMALLEST.0, SMALLEST.1);
    broker.restart().await;

    let asks = (0..PARTITIONS).map(|partition| FetchAsk::of(&queue.name, partition, 0));
    let request = fetch_request(&Vec::from_iter(asks));
    let batches = settled("Fetch", async || {
        let mut leader = queue.leader().await;
        let (response, mut batches) = (leader.call::<FetchRequest>(FETCH, &request).await?, 0);
        for data in response.responses.iter().flat_map(|t| &t.partitions) {
            checked("Fetch", data.error_code, ())?;
            batches += sizes(data.records.as_deref().unwrap_or_default()).len();
        }
        Ok(batches)
    });
    assert_eq!(batches.await, PARTITIONS as usize);

    let data = settled("Fetch", async || {
        let mut leader = large.leader().await;
        let data = leader.fetch(FetchAsk::of(&large.name, 0, 0)).await?;
        checked("Fetch", data.error_code, data)
    });
    assert!(data.await.records.unwrap_or_default().len() > LARGE_BYTES);
    assert_eq!(large.join().await.receive(1).await, [(0, 0, 1)]);
}
