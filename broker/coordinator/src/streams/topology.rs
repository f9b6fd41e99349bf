//! A topology, and what it needs of the cluster's topics.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap, HashSet};
use std::sync::Arc;

use super::{Status, StatusCode, Tasks, by_subtopology};
use crate::TopicPartitions;
use crate::memory::{STREAMS_NAME_BYTES, STREAMS_SUBTOPOLOGY_BYTES};

/// The topics that a status names.
const NAMED_MAX: usize = 3;
/// The partition counts that a status lists.
const LISTED_MAX: usize = 20;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Topology {
    pub epoch: i32,
    /// A group keeps them sorted by id.
    pub subtopologies: Vec<Subtopology>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Subtopology {
    pub id: Arc<str>,
    pub source_topics: Vec<String>,
    pub changelogs: Vec<InternalTopic>,
    pub repartition_sinks: Vec<String>,
    pub repartition_sources: Vec<InternalTopic>,
    pub copartition_groups: Vec<CopartitionGroup>,
}

/// A topic that the broker creates for the application.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct InternalTopic {
    pub name: String,
    /// 0 if it follows from other topics.
    pub partitions: i32,
    /// 0 or -1 for the broker's default.
    pub replication_factor: i16,
    pub configs: BTreeMap<String, String>,
}

/// Topics that must have the same number of partitions, as indexes into the lists of their subtopology.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CopartitionGroup {
    pub source_topics: Vec<i16>,
    pub repartition_sources: Vec<i16>,
}

/// A topology on the cluster's present topics.
#[derive(Debug, Default)]
pub(super) struct Layout {
    /// Why the topology cannot run. It then has no tasks.
    pub(super) obstacle: Option<Status>,
    /// The number of tasks of each subtopology.
    pub(super) tasks: BTreeMap<Arc<str>, i32>,
    pub(super) missing: Vec<InternalTopic>,
}

/// The number of partitions of a topic that exists.
pub(super) type Existing<'a> = &'a dyn Fn(&str) -> Option<i32>;
type Counts<'a> = HashMap<&'a str, i32>;

impl Subtopology {
    /// The topics that its tasks consume.
    pub fn inputs(&self) -> impl Iterator<Item = &String> {
        let repartitioned = self.repartition_sources.iter().map(|topic| &topic.name);
        self.source_topics.iter().chain(repartitioned)
    }

    fn internal_topics(&self) -> impl Iterator<Item = &InternalTopic> {
        self.repartition_sources.iter().chain(&self.changelogs)
    }

    /// The source topics and the repartition topics of a group. `None` if an index is out of range.
    fn resolve(&self, group: &CopartitionGroup) -> Option<(Vec<&String>, Vec<&InternalTopic>)> {
        fn pick<'a, T>(from: &'a [T], indexes: &[i16]) -> Option<Vec<&'a T>> {
            indexes
                .iter()
                .map(|index| from.get(usize::try_from(*index).ok()?))
                .collect()
        }
        let sources = pick(&self.source_topics, &group.source_topics)?;
        Some((
            sources,
            pick(&self.repartition_sources, &group.repartition_sources)?,
        ))
    }
}

impl Topology {
    pub(crate) fn sorted(mut self) -> Topology {
        self.subtopologies.sort_by(|a, b| a.id.cmp(&b.id));
        self
    }

    pub(super) fn subtopology(&self, id: &str) -> Option<&Subtopology> {
        let index = self.subtopologies.binary_search_by(|one| (*one.id).cmp(id));
        Some(&self.subtopologies[index.ok()?])
    }

    /// The topics that must exist.
    pub fn required_topics(&self) -> impl Iterator<Item = &String> {
        self.subtopologies.iter().flat_map(|one| {
            one.inputs()
                .chain(one.changelogs.iter().map(|topic| &topic.name))
        })
    }

    /// The partitions that the active tasks, or the standby tasks, consume.
    pub(super) fn partitions(
        &self,
        tasks: &Tasks,
        active: bool,
        existing: Existing<'_>,
    ) -> Vec<TopicPartitions> {
        let mut topics = Vec::new();
        for (id, indexes) in by_subtopology(tasks, active) {
            for name in self
                .subtopology(id)
                .into_iter()
                .flat_map(Subtopology::inputs)
            {
                let count = existing(name).unwrap_or(0);
                let partitions =
                    indexes[..indexes.partition_point(|index| *index < count)].to_vec();
                if !partitions.is_empty() {
                    topics.push(TopicPartitions {
                        name: name.clone(),
                        partitions,
                    });
                }
            }
        }
        topics
    }

    /// Estimated memory, including that of its layout.
    pub(super) fn weight(&self) -> usize {
        let weight = |one: &Subtopology| {
            let configs = one.internal_topics().flat_map(|topic| &topic.configs);
            let configs = configs.flat_map(|(key, value)| [key, value]);
            let changelogs = one.changelogs.iter().map(|topic| &topic.name);
            let names = one
                .inputs()
                .chain(&one.repartition_sinks)
                .chain(changelogs)
                .chain(configs);
            let groups = one.copartition_groups.iter();
            let groups =
                groups.map(|group| group.source_topics.len() + group.repartition_sources.len());
            STREAMS_SUBTOPOLOGY_BYTES * (1 + one.internal_topics().count())
                + one.id.len()
                + names
                    .map(|name| STREAMS_NAME_BYTES + 2 * name.len())
                    .sum::<usize>()
                + groups
                    .map(|indexes| STREAMS_NAME_BYTES + 4 * indexes)
                    .sum::<usize>()
        };
        self.subtopologies.iter().map(weight).sum()
    }

    /// Finds what no topics could make right.
    pub(super) fn validate(&self) -> Result<(), String> {
        let (mut ids, mut inputs) = (HashSet::new(), HashSet::new());
        for one in &self.subtopologies {
            let id = &one.id;
            if let Some(InternalTopic {
                name, partitions, ..
            }) = one.changelogs.iter().find(|t| t.partitions != 0)
            {
                return Err(format!(
                    "Changelog topic {name} must have an undefined partition count, but it is set to {partitions}."
                ));
            } else if let Some(topic) = one.repartition_sources.iter().find(|t| t.partitions < 0) {
                return Err(format!(
                    "Repartition topic {} has a negative partition count.",
                    topic.name
                ));
            } else if !ids.insert(id) {
                return Err(format!("Two subtopologies have the id {id}."));
            } else if one.inputs().next().is_none() {
                return Err(format!("No source topics found for subtopology {id}"));
            } else if let Some(name) = one.inputs().find(|name| !inputs.insert(*name)) {
                return Err(format!("Topic {name} is a source more than once."));
            } else if one
                .copartition_groups
                .iter()
                .any(|group| one.resolve(group).is_none())
            {
                return Err(format!(
                    "A copartition group of subtopology {id} has an index that is out of range."
                ));
            }
        }
        self.repartition_counts(&|_| Some(1)).map(drop)
    }

    /// A repartition topic gets as many partitions as the largest input of the first subtopology that writes it.
    ///
    /// Kafka goes through the subtopologies in rounds, and looks only at the inputs whose counts it knows by then. The
    /// queue visits them in the same order, so that topics which Kafka has created have the expected counts.
    fn repartition_counts(&self, existing: Existing<'_>) -> Result<Counts<'_>, String> {
        let all = &self.subtopologies;
        // Ids are numbers.
        let place = |index: usize| (all[index].id.len(), index);
        let (mut counts, mut queue) = (Counts::new(), BinaryHeap::new());
        let mut readers: HashMap<&str, usize> = HashMap::new();
        for (index, one) in all.iter().enumerate() {
            let fixed = one
                .repartition_sources
                .iter()
                .filter(|topic| topic.partitions != 0);
            if !one.source_topics.is_empty() || fixed.clone().next().is_some() {
                queue.push(Reverse((0u32, place(index))));
            }
            counts.extend(fixed.map(|topic| (&*topic.name, topic.partitions)));
            readers.extend(
                one.repartition_sources
                    .iter()
                    .map(|topic| (&*topic.name, index)),
            );
        }
        let mut visited = HashSet::new();
        while let Some(Reverse((round, (_, index)))) = queue.pop() {
            if !visited.insert(index) {
                continue;
            }
            let one = &all[index];
            let known = one
                .repartition_sources
                .iter()
                .filter_map(|topic| counts.get(&*topic.name).copied());
            let count = known
                .chain(one.source_topics.iter().filter_map(|name| existing(name)))
                .max();
            for sink in &one.repartition_sinks {
                counts.entry(sink).or_insert(count.unwrap_or(1));
                if let Some(&reader) = readers.get(&**sink) {
                    queue.push(Reverse((
                        round + u32::from(place(reader) <= place(index)),
                        place(reader),
                    )));
                }
            }
        }
        const FAILED: &str = "Failed to compute number of partitions for all repartition topics";
        if all
            .iter()
            .flat_map(|one| &one.repartition_sinks)
            .any(|sink| !counts.contains_key(&**sink))
        {
            Err(format!(
                "{FAILED}. There may be loops in the topology that cannot be resolved."
            ))
        } else if readers.keys().any(|source| !counts.contains_key(source)) {
            Err(format!(
                "{FAILED}, because a repartition source topic is never used as a sink topic."
            ))
        } else {
            Ok(counts)
        }
    }

    pub(super) fn layout(&self, existing: Existing<'_>) -> Layout {
        let blocked = |code, detail, missing| Layout {
            obstacle: Some((code, detail)),
            tasks: BTreeMap::new(),
            missing,
        };
        let sources = self.subtopologies.iter().flat_map(|one| &one.source_topics);
        let absent: BTreeSet<&String> = sources.filter(|name| existing(name).is_none()).collect();
        if !absent.is_empty() {
            let detail = format!("Source topics {} are missing.", summary(absent.into_iter()));
            return blocked(StatusCode::MissingSourceTopics, detail, Vec::new());
        }
        match self.partitioned(existing) {
            Err(detail) => blocked(StatusCode::IncorrectlyPartitionedTopics, detail, Vec::new()),
            Ok(layout) if layout.missing.is_empty() => layout,
            Ok(Layout { missing, .. }) => {
                let names = summary(missing.iter().map(|topic| &topic.name));
                blocked(
                    StatusCode::MissingInternalTopics,
                    format!("Internal topics are missing: {names}"),
                    missing,
                )
            }
        }
    }

    /// The source topics must exist.
    fn partitioned(&self, existing: Existing<'_>) -> Result<Layout, String> {
        let mut counts = self.repartition_counts(existing)?;
        let count = |counts: &Counts<'_>, name: &str| {
            existing(name).or(counts.get(name).copied()).unwrap_or(0)
        };
        for one in &self.subtopologies {
            for (sources, repartitioned) in one
                .copartition_groups
                .iter()
                .filter_map(|group| one.resolve(group))
            {
                let agreed = copartition(&sources, &repartitioned, &|name| count(&counts, name))?;
                counts.extend(
                    repartitioned
                        .into_iter()
                        .map(|topic| (&*topic.name, agreed)),
                );
            }
        }
        let (mut tasks, mut missing) = (BTreeMap::new(), BTreeMap::new());
        for one in &self.subtopologies {
            let largest = one
                .inputs()
                .map(|name| count(&counts, name))
                .max()
                .unwrap_or(0);
            tasks.insert(one.id.clone(), largest);
            let repartitioned =
                one.repartition_sources
                    .iter()
                    .map(|topic| match topic.partitions {
                        0 => (topic, counts[&*topic.name]),
                        fixed => (topic, fixed),
                    });
            for (topic, partitions) in
                repartitioned.chain(one.changelogs.iter().map(|topic| (topic, largest)))
            {
                let name = &topic.name;
                match existing(name) {
                    None => drop(missing.insert(
                        name,
                        InternalTopic {
                            partitions,
                            ..topic.clone()
                        },
                    )),
                    Some(found) if found == partitions => {}
                    Some(found) => {
                        return Err(format!(
                            "Existing topic {name} has different number of partitions: expected {partitions}, found {found}"
                        ));
                    }
                }
            }
        }
        Ok(Layout {
            obstacle: None,
            tasks,
            missing: missing.into_values().collect(),
        })
    }
}

/// The number of partitions that a copartition group's repartition topics must have: that of its source topics, or else
/// that of its topics with a fixed number, or else the largest.
fn copartition(
    sources: &[&String],
    repartitioned: &[&InternalTopic],
    count: &dyn Fn(&str) -> i32,
) -> Result<i32, String> {
    let fixed = repartitioned
        .iter()
        .filter(|topic| topic.partitions != 0)
        .map(|topic| &topic.name);
    let deciding: BTreeMap<&String, i32> = match sources.is_empty() {
        true => fixed.clone().map(|name| (name, count(name))).collect(),
        false => sources.iter().map(|name| (*name, count(name))).collect(),
    };
    let Some(&agreed) = deciding.values().next() else {
        return Ok(repartitioned
            .iter()
            .map(|topic| count(&topic.name))
            .max()
            .unwrap_or(0));
    };
    if deciding.values().any(|count| *count != agreed) {
        let listed = deciding
            .iter()
            .take(LISTED_MAX)
            .map(|(name, count)| format!("{name}={count}"));
        let listed = listed.collect::<Vec<_>>().join(", ");
        return Err(format!(
            "Following topics do not have the same number of partitions: [{{{listed}}}]"
        ));
    }
    match fixed
        .map(|name| (name, count(name)))
        .find(|(_, count)| *count != agreed)
    {
        None => Ok(agreed),
        Some((name, count)) => Err(format!(
            "Number of partitions [{count}] of repartition topic [{name}] doesn't match number of partitions [{agreed}] of the source topic."
        )),
    }
}

fn summary<'a>(names: impl ExactSizeIterator<Item = &'a String>) -> String {
    let more = names.len().saturating_sub(NAMED_MAX);
    let named = names
        .take(NAMED_MAX)
        .map(String::as_str)
        .collect::<Vec<_>>()
        .join(", ");
    match more {
        0 => named,
        more => format!("{named} and {more} additional topics"),
    }
}
