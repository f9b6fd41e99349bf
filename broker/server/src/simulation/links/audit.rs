//! Compares the sites with each other, and with the ledger.

use std::collections::{BTreeMap, BTreeSet};

use ottla_proto::links::{Fork, LinkStatus, PartitionStatus};

use super::ledger::Writer;
use super::log::{Log, Logs, read_places};
use super::scenario::{Bug, Switch};
use super::site::{NEW_TOPIC, Site};
use super::{groups, operator};
use crate::simulation::clients::TOPIC;
use crate::simulation::judge;
use crate::simulation::recoveries::{EARLIEST, Failed, LATEST, Place, list_offset};

fn place_of(topic: &str, index: i32) -> Place {
    let topic = [TOPIC, NEW_TOPIC].into_iter().find(|name| *name == topic);
    let topic = topic.expect("the link has no other topic");
    Place { topic, index }
}

fn by_place(status: &LinkStatus) -> BTreeMap<Place, &PartitionStatus> {
    let partitions = status.partitions();
    let partitions = partitions.map(|(topic, each)| (place_of(&topic.topic, each.partition), each));
    partitions.collect()
}

/// Reads the link's partitions on the mirror, and then those that the source has of them.
async fn read_both(mirror: &Site, source: &Site, status: &LinkStatus) -> Result<[Logs; 2], Failed> {
    let mut places = Vec::from_iter(by_place(status).into_keys());
    let copies = read_places(mirror, &places).await?;
    let known = source.all_places().await?;
    places.retain(|place| known.contains(place));
    cover(source, &places, SOURCE_CASES);
    cover(mirror, &places, MIRROR_CASES);
    Ok([copies, read_places(source, &places).await?])
}

const SOURCE_CASES: [&str; 3] = [
    "a split on the source",
    "a moved partition on the source",
    "tiered records on the source",
];
const MIRROR_CASES: [&str; 3] = [
    "a split on the mirror",
    "a moved partition on the mirror",
    "tiered records on the mirror",
];

fn cover(site: &Site, places: &[Place], [split, moved, tiered]: [&'static str; 3]) {
    let Some(image) = site.image() else { return };
    if image.splits().next().is_some() {
        site.cover(split);
    }
    for place in places {
        for (_, replica) in judge::replicas(&site.world, place.topic, place.index) {
            let partition = &replica.partition;
            if partition.bounds().log_start_offset > partition.visible_bounds().log_start_offset {
                site.cover(tiered);
            }
        }
        // Partition ids are consecutive, until a move or a new copy replaces one.
        let id = |index| Some(image.partition(TOPIC, index)?.id.0);
        if id(0).map(|first| first + 2) != id(2) && !site.ledger().has_failover() {
            site.cover(moved);
        }
    }
}

/// The offsets before `end` that neither site has deleted.
fn judge_prefix(
    mirror: &Site,
    place: Place,
    (copy, original): (&Log, Option<&Log>),
    end: i64,
) -> Result<(), Failed> {
    let absent = Log::default();
    let original = original.unwrap_or(&absent);
    let fail = |text: String| Err(mirror.fail("Differs", format_args!("{place} {text}")));
    if end > original.end {
        return fail(format!("ends at {end}, the source at {}", original.end));
    }
    let start = copy.start.max(original.start);
    let batches = copy
        .batches
        .range(..end)
        .chain(original.batches.range(..end));
    for (offset, _) in batches.filter(|(_, (_, batch))| batch.last_offset >= start) {
        let [ours, theirs] = [copy, original].map(|log| log.batches.get(offset));
        if ours != theirs {
            return fail(format!("has {ours:?} at {offset}, the source {theirs:?}"));
        }
    }
    Ok(())
}

/// The logs are those of the primary of this era, or complete copies. `rule` is what a missing record breaks.
fn judge_records(site: &Site, era: usize, logs: &Logs, rule: &str) -> Result<(), Failed> {
    let (ledger, mut seen, mut stored) = (site.ledger(), BTreeSet::new(), BTreeSet::new());
    for (&place, log) in logs {
        for (offset, serial) in log.records() {
            stored.insert((place, offset, serial));
            let fail = |rule, what| {
                Err(site.fail(
                    rule,
                    format_args!("record {serial} at {offset} of {place} {what}"),
                ))
            };
            if !seen.insert(serial) && ledger.written[serial].1 != Writer::Plain {
                return fail("Repeated", "is also elsewhere");
            }
            match (
                ledger.is_visible(serial, era),
                log.visible.contains(&offset),
            ) {
                (Some(true), false) if offset < log.stable => return fail(rule, "is aborted"),
                (Some(false), true) => return fail("Isolation", "was never committed"),
                _ => {}
            }
        }
    }
    let missing = Vec::from_iter(ledger.required(era).filter(|r| !stored.contains(r)));
    match missing.is_empty() {
        true => Ok(()),
        false => Err(site.fail(
            rule,
            format_args!("era {era} lacks (partition, offset, record) {missing:?}"),
        )),
    }
}

/// The source may be written meanwhile. Returns the logs of both.
pub async fn judge_following(mirror: &Site, source: &Site) -> Result<[Logs; 2], Failed> {
    let status = operator::status(mirror).await?;
    let [copies, originals] = read_both(mirror, source, &status).await?;
    for (place, copy) in &copies {
        judge_prefix(mirror, *place, (copy, originals.get(place)), copy.end)?;
    }
    Ok([copies, originals])
}

/// Before the first client of this era.
pub async fn judge_switch(
    (old, new): (&Site, &Site),
    era: usize,
    switch: Switch,
    status: &LinkStatus,
) -> Result<(), Failed> {
    let [copies, originals] = read_both(new, old, status).await?;
    let mut forks = BTreeMap::new();
    for (place, each) in by_place(status) {
        let (copy, fork) = (&copies[&place], each.fork_offset.expect("it is writable"));
        judge_prefix(new, place, (copy, originals.get(&place)), fork)?;
        judge_aborts(new, place, copy, each)?;
        forks.insert(place, fork);
    }
    let places = Vec::from_iter(originals.keys().copied());
    if switch == Switch::Failover {
        judge_positions((old, new), &forks).await?;
        new.ledger().era(era - 1).forks = Some(forks);
        return judge_records(new, era, &copies, "Lost");
    }
    judge_records(new, era, &copies, "Lost")?;
    match groups::difference(new, old, &places).await? {
        Some(difference) => Err(new.fail("GroupMoved", difference)),
        None => Ok(()),
    }
}

fn judge_aborts(
    site: &Site,
    place: Place,
    log: &Log,
    status: &PartitionStatus,
) -> Result<(), Failed> {
    let mut open = log.open_at(status.fork_offset.expect("it is writable"));
    let reported = status
        .aborted
        .iter()
        .filter(|_| site.bug() != Bug::ReportsNoAbort);
    let mut reported = BTreeMap::from_iter(reported.map(|t| (t.producer_id, t.first_offset)));
    if !open.is_empty() {
        site.cover("a transaction that a failover aborted");
    }
    for (id, _) in reported.extract_if(.., |_, first| *first < log.start) {
        open.remove(&id);
    }
    let (stable, end) = (log.stable, log.end);
    match open == reported && stable == end {
        true => Ok(()),
        false => Err(site.fail(
            "OpenTransaction",
            format_args!(
                "{place} is stable before {stable} of {end}, had {open:?} open at its fork, and reports {reported:?}"
            ),
        )),
    }
}

async fn judge_positions(
    (old, new): (&Site, &Site),
    forks: &BTreeMap<Place, i64>,
) -> Result<(), Failed> {
    let places = Vec::from_iter(forks.keys().copied());
    for ((group, place), (offset, _)) in groups::read(old, &places).await? {
        if offset > forks[&place] {
            old.cover("a group beyond the fork on the source");
        }
        if new.bug() == Bug::ClampsNoOffset {
            groups::commit(new, group, &[(place, offset)]).await;
        }
    }
    for ((group, place), (offset, _)) in groups::read(new, &places).await? {
        let fork = forks[&place];
        if offset > fork {
            let text =
                format_args!("group {group} is at {offset} in {place}, which forks at {fork}");
            return Err(new.fail("BeyondFork", text));
        }
    }
    Ok(())
}

/// Reads the fenced primary of this era, as an export does.
pub async fn judge_tail(old: &Site, era: usize, forks: &[Fork]) -> Result<(), Failed> {
    let logs = read_places(old, &old.all_places().await?).await?;
    for fork in forks {
        let log = &logs[&place_of(&fork.topic, fork.partition)];
        if (log.stable, log.end) != (fork.end_offset, fork.end_offset) {
            let (stable, end) = (log.stable, log.end);
            let text = format_args!("{fork:?} is now stable before {stable} of {end}");
            return Err(old.fail("TailLost", text));
        }
    }
    judge_records(old, era, &logs, "TailLost")
}

/// What the mirror still lacks.
async fn lag(mirror: &Site, source: &Site, places: &[Place]) -> Result<Option<String>, Failed> {
    let status = operator::status(mirror).await?;
    let known = by_place(&status);
    let (mut ours, mut theirs) = (mirror.session(121), source.session(121));
    for &place in places {
        let Some(each) = known.get(&place) else {
            return Ok(Some(format!("{place} is not mirrored")));
        };
        let start = list_offset(&mut theirs, place, EARLIEST).await;
        let end = list_offset(&mut theirs, place, LATEST).await;
        let own_start = list_offset(&mut ours, place, EARLIEST).await;
        let is_quiet = each.error.is_none() && !each.has_open_transaction;
        if !is_quiet || each.end_offset != end || own_start < start {
            return Ok(Some(format!(
                "{place} has {start}..{end} on the source, and here from {own_start}: {each:?}"
            )));
        }
        if start > 0 {
            mirror.cover("a log start that the mirror followed");
        }
    }
    let difference = groups::difference(mirror, source, places).await?;
    Ok(difference.or(status.errors.first().cloned()))
}

/// No writer is running, and all faults have ended.
pub async fn converge(mirror: &Site, source: &Site, era: usize) -> Result<(), Failed> {
    judge_following(mirror, source).await?;
    let places = source.all_places().await?;
    let caught_up = async || Ok(lag(mirror, source, &places).await?.map_or(Ok(()), Err));
    mirror.retry(caught_up).await?;
    let [copies, originals] = judge_following(mirror, source).await?;
    judge_records(source, era, &originals, "Lost")?;
    judge_records(mirror, era, &copies, "Lost")
}
