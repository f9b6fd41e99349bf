//! Consumer groups without members: one stays at its first commit, and two keep up, with and without metadata.

use std::collections::BTreeMap;

use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{OffsetCommitRequest, OffsetFetchRequest};
use ottla_tests::client::text;
use ottla_tests::workload::Target;

use super::site::Site;
use super::traffic::Client;
use crate::simulation::recoveries::{EARLIEST, Failed, LATEST, Place, any, list_offset};

const OFFSET_COMMIT: i16 = 8;
const OFFSET_FETCH: i16 = 7;
const IDLE: &str = "idle";
const BUSY: &str = "busy";
const ANNOTATED: &str = "annotated";

/// By group and partition: the offset and its metadata.
pub type Offsets = BTreeMap<(&'static str, Place), (i64, String)>;

pub async fn commit(site: &Site, group: &str, offsets: &[(Place, i64)]) {
    let topics = offsets.iter().map(|(place, offset)| {
        let metadata = (group == ANNOTATED).then(|| text(&format!("at {offset}")));
        let partition = OffsetCommitRequestPartition::default()
            .with_partition_index(place.index)
            .with_committed_offset(*offset)
            .with_committed_leader_epoch(-1)
            .with_committed_metadata(metadata);
        OffsetCommitRequestTopic::default()
            .with_name(text(place.topic).into())
            .with_partitions(vec![partition])
    });
    let request = OffsetCommitRequest::default()
        .with_group_id(text(group).into())
        .with_generation_id_or_member_epoch(-1)
        .with_topics(topics.collect());
    let (mut session, target) = (site.session(131), Target::Group(group.to_owned()));
    match session.call(&target, OFFSET_COMMIT, &request).await {
        (0, _) => site.note(format_args!("group {group} has committed {offsets:?}")),
        (code, _) => {
            let text = format_args!("a commit of group {group} got error {code}");
            site.fail("Stall", text);
        }
    }
}

pub async fn commit_first(site: &Site) -> Result<(), Failed> {
    let offsets = Vec::from_iter(site.places().into_iter().map(|place| (place, 1)));
    let first = commit(site, IDLE, &offsets);
    site.within("Stall", "the first commit", first).await
}

pub async fn keep_committing(mut client: Client) {
    while client.rest(700).await {
        let (session, mut offsets) = (&mut client.session, Vec::new());
        for place in client.site.places() {
            offsets.push((place, list_offset(session, place, LATEST).await));
        }
        let group = any(&mut session.random, &[BUSY, ANNOTATED]);
        if !offsets.is_empty() {
            commit(&client.site, group, &offsets).await;
        }
    }
}

/// Those of these partitions.
pub async fn read(site: &Site, places: &[Place]) -> Result<Offsets, Failed> {
    let (mut session, mut offsets) = (site.session(132), Offsets::new());
    for group in [IDLE, BUSY, ANNOTATED] {
        let request = OffsetFetchRequest::default()
            .with_group_id(text(group).into())
            .with_topics(None);
        let target = Target::Group(group.to_owned());
        let fetch = session.call(&target, OFFSET_FETCH, &request);
        let (code, response) = site.within("Stall", "OffsetFetch", fetch).await?;
        if code != 0 {
            return Err(site.fail("Stall", format_args!("OffsetFetch got error {code}")));
        }
        for topic in response.topics {
            for each in topic.partitions {
                let is_it = |p: &&Place| (p.topic, p.index) == (&topic.name, each.partition_index);
                if let Some(place) = places.iter().find(is_it) {
                    let metadata = each.metadata.unwrap_or_default().to_string();
                    offsets.insert((group, *place), (each.committed_offset, metadata));
                }
            }
        }
    }
    Ok(offsets)
}

/// A group of the source that would not continue at the same record on the mirror.
pub async fn difference(
    mirror: &Site,
    source: &Site,
    places: &[Place],
) -> Result<Option<String>, Failed> {
    let copied = read(mirror, places).await?;
    for (key @ (group, place), original) in read(source, places).await? {
        let copy = copied.get(&key);
        if copy == Some(&original) {
            continue;
        }
        // After a lost tail, a site moves a group that precedes its log to the log's start.
        let mut start = 0;
        for site in [mirror, source] {
            let mut session = site.session(132);
            let asked = list_offset(&mut session, place, EARLIEST);
            start = start.max(site.within("Stall", "ListOffsets", asked).await?);
        }
        if copy.is_none_or(|copy| copy.0.max(original.0) > start) {
            return Ok(Some(format!(
                "group {group} has {copy:?} in {place}, and {original:?} on the source"
            )));
        }
    }
    Ok(None)
}
