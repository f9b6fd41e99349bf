//! Reads the progress of a rule that writes this one's input from its committed offsets.

use crate::sql::fault::Fault;
use crate::sql::task::cluster::merged::SEPARATOR;
use crate::sql::task::cluster::{At, Cluster, END_WAIT};
use crate::sql::task::formats::marks::Marks;
use crate::sql::task::time::chain::Upstream;

/// Also returns a number that changes with each commit.
pub fn ask(cluster: &dyn Cluster, name: &str) -> Result<(Upstream, u64), Fault> {
    let (topics, group) = name.split_once(',').unwrap_or_default();
    let mut all = (Upstream::Gone, 0);
    for topic in topics.split(SEPARATOR) {
        all = match (all, ask_input(cluster, topic, group)?) {
            ((Upstream::At(a), first), (Upstream::At(b), second)) => {
                (Upstream::At(a.min(b)), first ^ second)
            }
            (known, (Upstream::Gone, _)) | (_, known) => known,
        };
    }
    Ok(all)
}

fn ask_input(cluster: &dyn Cluster, topic: &str, group: &str) -> Result<(Upstream, u64), Fault> {
    let partitions = Vec::from_iter(0..cluster.partitions(topic)?);
    let marks = Marks::fetch(cluster, group, topic, partitions.len() as i32, false)?;
    if partitions
        .iter()
        .all(|index| marks.offset(*index).is_none())
    {
        return Ok((Upstream::Gone, 0));
    }
    let reports = partitions.iter().map(|index| marks.report(*index));
    let each = reports
        .clone()
        .map(|report| report.map_or(i64::MIN, |report| report.completed));
    let mut completed = each.fold(i64::MAX, i64::min);
    if reports
        .clone()
        .all(|report| report.is_some_and(|report| report.is_drained))
    {
        let ends = cluster.offsets(topic, &partitions, At::End, END_WAIT)?;
        if ends
            .iter()
            .all(|(index, end)| marks.offset(*index) >= Some(*end))
        {
            completed = i64::MAX;
        }
    }
    let stamp = marks.iter().fold(0, |all, (_, mark)| all ^ mark.stamp);
    Ok((Upstream::At(completed), stamp))
}
