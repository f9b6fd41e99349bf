//! The lines of a script that are about streams groups, and the topics and settings that all groups see.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use ottla_coordinator::streams::*;
use ottla_coordinator::{Catalog, Timing, TopicInfo};
use uuid::Uuid;

use super::parse::Words;

#[derive(Default)]
pub struct Cluster {
    version: i64,
    topics: BTreeMap<String, i32>,
    pub settings: Settings,
}

#[derive(Clone, Default)]
pub struct Shared(pub Arc<Mutex<Cluster>>);

impl Shared {
    /// 0 partitions delete the topic.
    pub fn set_topic(&self, name: &str, partitions: i32) {
        let mut cluster = self.0.lock().unwrap();
        cluster.version += 1;
        cluster.topics.insert(name.to_owned(), partitions);
    }

    /// `cluster TOPIC:PARTITIONS... standbys=N delay=MS interval=MS size=N tags=a,b`
    pub fn change(&self, words: &mut Words<'_>) {
        for word in words.plain_words() {
            let (name, partitions) = word.split_once(':').expect("topic:partitions");
            self.set_topic(name, partitions.parse().expect("a number"));
        }
        let settings = &mut self.0.lock().unwrap().settings;
        let mut number = |name, default: i64| words.named_number(name, default);
        settings.standby_replicas = number("standbys", settings.standby_replicas as i64) as usize;
        settings.max_size = number("size", settings.max_size as i64) as usize;
        settings.initial_rebalance_delay_ms = number("delay", 0) as i32;
        settings.timing.assignment_interval_ms = number("interval", 0) as i32;
        settings.rack_tags = split(&words.named("tags").unwrap_or_default(), ',');
    }
}

impl Catalog for Shared {
    fn version(&self) -> i64 {
        self.0.lock().unwrap().version
    }

    fn topic(&self, name: &str) -> Option<TopicInfo> {
        let partitions = *self.0.lock().unwrap().topics.get(name)?;
        let id = topic_id(name);
        (partitions > 0).then_some(TopicInfo { id, partitions })
    }

    fn topic_name(&self, id: Uuid) -> Option<String> {
        let topics = &self.0.lock().unwrap().topics;
        topics.keys().find(|name| topic_id(name) == id).cloned()
    }

    fn topics_matching(&self, _: &dyn Fn(&str) -> bool) -> BTreeSet<String> {
        BTreeSet::new()
    }

    fn timing(&self, _: &str, _: bool) -> Timing {
        self.0.lock().unwrap().settings.timing
    }

    fn streams_settings(&self, _: &str) -> Settings {
        self.0.lock().unwrap().settings.clone()
    }
}

pub fn topic_id(name: &str) -> Uuid {
    Uuid::from_u128(name.bytes().map(u128::from).sum())
}

pub fn split(text: &str, by: char) -> Vec<String> {
    text.split(by)
        .filter(|part| !part.is_empty())
        .map(str::to_owned)
        .collect()
}

/// Subtopologies are separated by `;`, and their topics by `,`. `a` is a source, `>r` a repartition sink, `<r` or `<r:4` a
/// repartition source, and `+c` a changelog. With `&`, the inputs are copartitioned.
pub fn topology(text: &str) -> Topology {
    let internal = |word: &str| {
        let (name, partitions) = word.split_once(':').unwrap_or((word, "0"));
        InternalTopic {
            name: name.to_owned(),
            partitions: partitions.parse().expect("a number"),
            ..Default::default()
        }
    };
    let subtopologies = text.split(';').enumerate().map(|(id, text)| {
        let mut one = Subtopology {
            id: id.to_string().into(),
            ..Default::default()
        };
        for word in text.split(',') {
            match word.split_at(1) {
                (">", name) => one.repartition_sinks.push(name.to_owned()),
                ("<", name) => one.repartition_sources.push(internal(name)),
                ("+", name) => one.changelogs.push(internal(name)),
                ("&", _) => one.copartition_groups.push(CopartitionGroup {
                    source_topics: (0..one.source_topics.len() as i16).collect(),
                    repartition_sources: (0..one.repartition_sources.len() as i16).collect(),
                }),
                _ => one.source_topics.push(word.to_owned()),
            }
        }
        one
    });
    Topology {
        epoch: 0,
        subtopologies: subtopologies.collect(),
    }
}

/// `0_1` is active, and `~0_1` a standby.
fn task(word: &str) -> (Task, Role) {
    let (id, index) = word
        .trim_start_matches('~')
        .split_once('_')
        .expect("a task");
    let role = if word.starts_with('~') {
        Role::Standby
    } else {
        Role::Active(0)
    };
    ((id.into(), index.parse().expect("a number")), role)
}

fn tasks(tasks: &Tasks) -> String {
    let words = tasks.iter().map(|((id, index), role)| {
        format!("{}{id}_{index}", if role.is_active() { "" } else { "~" })
    });
    format!("[{}]", words.collect::<Vec<_>>().join(","))
}

/// `beat GROUP MEMBER EPOCH`, and `inspect GROUP`. A member's process has its name unless `process=` says otherwise.
pub fn request(words: &mut Words<'_>) -> Request {
    if words.verb() == "inspect" {
        return Request::Describe(words.plain());
    }
    let mut beat = Box::<Heartbeat>::default();
    (beat.group_id, beat.member_id) = (words.plain(), words.plain());
    beat.member_epoch = words.number() as i32;
    let joins = beat.member_epoch == 0;
    let parse = |text: String| {
        split(&text, ',')
            .iter()
            .map(|word| task(word))
            .collect::<Tasks>()
    };
    beat.owned = words.named("owns").map(parse).or(joins.then(Tasks::new));
    beat.offsets = words
        .named("state")
        .map(|text| parse(text).into_keys().map(|task| (task, 1)).collect());
    beat.topology = words.named("topology").map(|text| topology(&text));
    beat.rebalance_timeout_ms = joins.then_some(20_000);
    beat.process_id = words
        .named("process")
        .or(joins.then(|| beat.member_id.clone()));
    beat.instance_id = words.named("instance");
    beat.endpoint = words.named("host").map(|host| Endpoint { host, port: 1 });
    beat.endpoints_epoch = words.named_number("endpoints", 0) as i32;
    beat.tags = words
        .named("zone")
        .map(|zone| [("zone".to_owned(), zone)].into());
    Request::Heartbeat(beat)
}

pub fn reply(reply: Reply) -> String {
    let mut lines = Vec::new();
    match reply {
        Reply::Heartbeated(beat) => {
            let assignment = beat.assignment.as_ref().map_or(String::new(), tasks);
            let next = super::render::next(beat.heartbeat_interval_ms);
            lines.push(format!(
                "beat: epoch={}{next} {assignment}",
                beat.member_epoch
            ));
            lines.extend(
                beat.statuses
                    .iter()
                    .map(|(code, detail)| format!("  {code:?}: {detail}")),
            );
            lines.extend(
                beat.create
                    .iter()
                    .map(|topic| format!("  create {}:{}", topic.name, topic.partitions)),
            );
            for served in beat.endpoints.iter().flatten() {
                let [active, standby] = [&served.active, &served.standby].map(|topics| {
                    topics
                        .iter()
                        .map(|topic| format!(" {}{:?}", topic.name, topic.partitions))
                        .collect::<Vec<_>>()
                        .concat()
                });
                let (epoch, host) = (beat.endpoints_epoch, &served.endpoint.host);
                lines.push(format!(
                    "  endpoints {epoch}: {host} active{active} standby{standby}"
                ));
            }
        }
        Reply::Described(group) => {
            lines.push(format!(
                "inspect: {:?} epoch={} assignment={}",
                group.state, group.group_epoch, group.assignment_epoch
            ));
            lines.extend(group.members.iter().map(|one| {
                format!(
                    "  {} epoch={} has={} target={}",
                    one.member_id,
                    one.member_epoch,
                    tasks(&one.assignment),
                    tasks(&one.target)
                )
            }));
        }
        Reply::Rejected(rejected) => {
            lines.push(format!("{:?}: {}", rejected.cause, rejected.message))
        }
        other => lines.push(format!("{other:?}")),
    }
    lines.join("\n") + "\n"
}
