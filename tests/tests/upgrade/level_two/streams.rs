//! A streams group with one stateful task, its standby and an offset. The group has the name of its topic.
//! `kafka-protocol` lacks StreamsGroupHeartbeat, so its version 0 is encoded here.

use std::cell::Cell;

use bytes::{Buf, BufMut, Bytes};
use ottla_tests::client::checked;
use ottla_tests::cluster::wait_for;
use ottla_tests::places::{Places, settled};
use serde_json::{Value, json};

use crate::upgrade::level_one::create_topic;

const GROUP: &str = "words";
const COMMITTED: i64 = 7;
const STREAMS_GROUP_HEARTBEAT: i16 = 88;
const JOIN: i32 = 0;
const LEAVE: i32 = -1;

// The lengths of compact strings and arrays.
const NULL: u8 = 0;
const EMPTY: u8 = 1;
const ONE: u8 = 2;
const NO_TAGS: u8 = 0;

/// What a member does with the task.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Role {
    Idle,
    Active,
    Standby,
}

fn put_string(out: &mut Vec<u8>, text: &str) {
    out.put_u8(text.len() as u8 + 1);
    out.put_slice(text.as_bytes());
}

/// One subtopology with a source topic and a changelog.
fn put_topology(out: &mut Vec<u8>) {
    out.put_i32(0); // epoch
    out.put_u8(ONE);
    put_string(out, "0");
    out.put_u8(ONE);
    put_string(out, GROUP);
    out.put_slice(&[EMPTY, ONE]); // patterns, changelogs
    put_string(out, "words-counts-changelog");
    out.put_i32(0); // as many partitions as tasks
    out.put_i16(1);
    out.put_u8(ONE);
    put_string(out, "cleanup.policy");
    put_string(out, "compact");
    out.put_slice(&[NO_TAGS, NO_TAGS]);
    out.put_slice(&[EMPTY, EMPTY, EMPTY]); // repartition sinks and sources, copartition groups
    out.put_slice(&[NO_TAGS, NO_TAGS]);
}

/// The member reports no tasks, so the response has all that it is assigned.
fn request(member: &str, epoch: i32) -> Vec<u8> {
    let mut out = Vec::new();
    out.put_i16(STREAMS_GROUP_HEARTBEAT);
    out.put_i16(0);
    out.put_i32(0); // correlation id
    out.put_i16(-1); // client id
    out.put_u8(NO_TAGS);
    put_string(&mut out, GROUP);
    put_string(&mut out, member);
    out.put_i32(epoch);
    out.put_i32(0); // epoch of the endpoints
    out.put_slice(&[NULL, NULL]); // instance id, rack
    out.put_i32(60_000); // rebalance timeout
    out.put_i8(if epoch == JOIN { 1 } else { -1 });
    if epoch == JOIN {
        put_topology(&mut out);
    }
    out.put_slice(&[EMPTY, EMPTY, EMPTY]); // active, standby and warm-up tasks
    put_string(&mut out, &format!("process of {member}"));
    out.put_i8(1);
    put_string(&mut out, "localhost");
    out.put_u16(8080);
    out.put_slice(&[NO_TAGS, ONE]); // client tags
    put_string(&mut out, "zone");
    put_string(&mut out, member);
    out.put_slice(&[NO_TAGS, NULL, NULL]); // offsets and end offsets of tasks
    out.put_u8(false.into()); // shutdown
    out.put_u8(NO_TAGS);
    [&(out.len() as i32).to_be_bytes()[..], &out].concat()
}

/// Null counts as empty.
fn get_length(response: &mut Bytes) -> usize {
    let length = prost::decode_length_delimiter(response).expect("a varint");
    length.saturating_sub(1)
}

fn skip_string(response: &mut Bytes) {
    let length = get_length(response);
    response.advance(length);
}

fn has_task(response: &mut Bytes) -> bool {
    let mut tasks = 0;
    for _ in 0..get_length(response) {
        skip_string(response);
        let partitions = get_length(response);
        response.advance(4 * partitions + 1);
        tasks += partitions;
    }
    tasks > 0
}

/// Returns the member's epoch and role.
async fn heartbeat(places: &Places, member: &str, epoch: i32) -> (i32, Role) {
    let mut response = settled("StreamsGroupHeartbeat", async || {
        let mut coordinator = places.coordinator(GROUP).await?;
        coordinator.write(&request(member, epoch)).await?;
        let mut response = coordinator.read_frame().await?;
        response.advance(9); // header, throttle time
        checked("StreamsGroupHeartbeat", response.get_i16(), response)
    })
    .await;
    skip_string(&mut response); // error message
    skip_string(&mut response); // member id
    let epoch = response.get_i32();
    response.advance(12); // two intervals and the acceptable lag
    for _status in 0..get_length(&mut response) {
        response.advance(1);
        skip_string(&mut response);
        response.advance(1);
    }
    match [has_task(&mut response), has_task(&mut response)] {
        [false, false] => (epoch, Role::Idle),
        [true, false] => (epoch, Role::Active),
        [false, true] => (epoch, Role::Standby),
        [true, true] => panic!("{member} has the task and its standby"),
    }
}

/// Returns the epoch at which the member gets the role.
async fn wait_for_role(places: &Places, member: &str, epoch: i32, expected: Role) -> i32 {
    let epoch = Cell::new(epoch);
    wait_for("an assignment", async || {
        let (next, role) = heartbeat(places, member, epoch.get()).await;
        epoch.set(next);
        (role == expected)
            .then_some(next)
            .ok_or(format!("{member} is {role:?}"))
    })
    .await
}

/// Returns the epoch of both members.
pub async fn write(places: &Places) -> Value {
    create_topic(places, GROUP).await;
    settled("commit", async || {
        let mut coordinator = places.coordinator(GROUP).await?;
        coordinator.commit(GROUP, GROUP, 0, COMMITTED).await
    })
    .await;
    let first = wait_for_role(places, "first", JOIN, Role::Active).await;
    let epoch = wait_for_role(places, "second", JOIN, Role::Standby).await;
    assert_eq!(
        heartbeat(places, "first", first).await,
        (epoch, Role::Active)
    );
    json!(epoch)
}

/// The stored members keep their epoch and tasks. The stored topology then gives the task to the standby.
pub async fn check(places: &Places, epoch: &Value) {
    let epoch = epoch.as_i64().expect("an epoch") as i32;
    for (member, role) in [("first", Role::Active), ("second", Role::Standby)] {
        assert_eq!(heartbeat(places, member, epoch).await, (epoch, role));
    }
    heartbeat(places, "first", LEAVE).await;
    wait_for_role(places, "second", epoch, Role::Active).await;
    wait_for_role(places, "new", JOIN, Role::Standby).await;
    let committed = settled("committed offset", async || {
        let mut coordinator = places.coordinator(GROUP).await?;
        coordinator.committed(GROUP, GROUP, 0).await
    });
    assert_eq!(committed.await, COMMITTED);
}
