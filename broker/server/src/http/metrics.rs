//! Counts of requests and topics, which `/metrics` writes out when somebody asks. On the hot path: an
//! addition each. A topic's counts go with the topic.

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kafka_protocol::error::ResponseError;
use ottla_base::metric_text::begin;
use ottla_node::base::counters::{RequestCounts, TopicCounts};
use ottla_node::base::identity::list;
use ottla_node::cluster::quorum_readiness::Voting;
use ottla_node::controller_client::session::Session;
use ottla_node::health::Health;
use ottla_node::links::Links;
use ottla_node::metadata::Metadata;
use ottla_node::metadata::replicas::{awaits_leader, is_behind};
use ottla_node::partitions::topics::{Topics, Unavailable};
use ottla_proto::ids::NodeId;
use ottla_proto::limits::VOTER_SILENT_MS;
use ottla_proto::metadata::Group;
use ottla_raft::{FollowerLag, Groups};

use crate::kafka::api::APIS;

/// As Kafka's exporters name them.
const QUANTILES: [(&str, f64); 4] = [
    ("0.5", 0.5),
    ("0.95", 0.95),
    ("0.99", 0.99),
    ("0.999", 0.999),
];

/// After this time since the start, a partition without a leader no longer keeps clients away from the other partitions.
const FIRST_ELECTIONS_WAIT: Duration = Duration::from_secs(30);

/// What there is to write out.
pub struct Board {
    pub topics: Arc<Topics>,
    pub metadata: Arc<Metadata>,
    pub health: Arc<Health>,
    pub links: Arc<Links>,
    pub groups: Arc<Groups>,
    pub voting: Arc<Voting>,
    pub session: Arc<Session>,
    pub started: Instant,
}

impl Board {
    /// In Prometheus' text format.
    pub fn write(&self, text: &mut String) {
        write_requests(text);
        ottla_base::stages::write(text);
        self.write_traffic(text);
        self.write_partitions(text);
        self.write_quorum(text);
        self.write_followers(text);
        self.health.write(text);
        self.links.write(text);
    }

    /// What others count on and this node does not have yet.
    pub fn behind(&self) -> Option<String> {
        let stopped: Vec<_> = self.groups.stopped_groups().into_iter().collect();
        if !stopped.is_empty() {
            let stopped = list(&stopped);
            return Some(format!("Raft groups have stopped ({stopped}); see the log"));
        }
        if let Some(problem) = self.session.standing().problem() {
            return Some(problem.to_owned());
        }
        if self.voting.is_behind() {
            return Some(
                "this controller is not yet an in-sync voter of the metadata quorum".to_owned(),
            );
        }
        let (image, me) = (self.metadata.current(), self.metadata.node_id());
        if self.started.elapsed() < FIRST_ELECTIONS_WAIT
            && image.groups().any(|group| awaits_leader(&image, group, me))
        {
            return Some("partitions are still electing their leaders".to_owned());
        }
        let behind = self.replicas_behind();
        (behind > 0).then(|| format!("replicas in {behind} groups have not caught up"))
    }

    /// Groups in which this broker's replica is not in sync.
    fn replicas_behind(&self) -> usize {
        let me = self.metadata.node_id();
        let image = self.metadata.current();
        image.groups().filter(|g| is_behind(g, me)).count()
    }

    fn write_traffic(&self, text: &mut String) {
        type Count = fn(&TopicCounts) -> &AtomicU64;
        let families: [(&str, Count); 3] = [
            ("bytesin", |counts| &counts.bytes_in),
            ("bytesout", |counts| &counts.bytes_out),
            ("messagesin", |counts| &counts.messages_in),
        ];
        let topics = self.topics.all();
        for (family, count) in families {
            let name = format!("kafka_server_brokertopicmetrics_{family}_total");
            let value = |counts| count(counts).load(Ordering::Relaxed);
            begin(text, &name, "counter");
            let _ = writeln!(text, "{name} {}", value(&self.topics.counts));
            for topic in &topics {
                let of_topic = value(&topic.counts);
                if of_topic > 0 {
                    let topic = &topic.topic.name;
                    let _ = writeln!(text, "{name}{{topic=\"{topic}\"}} {of_topic}");
                }
            }
        }
    }

    fn write_partitions(&self, text: &mut String) {
        let image = self.metadata.current();
        let topics = self.topics.all();
        let lives = |id: &NodeId| image.live_broker(*id).is_some();
        let follows = |group: &Group, id: &NodeId| group.in_sync.contains(id) && lives(id);
        let is_whole = |id| {
            let group = image.group(id);
            group.is_some_and(|g| match g.is_moving() {
                false => g.members.len() == 1 || g.members.iter().all(|id| follows(g, id)),
                // As many as it had before, or is to have.
                true => {
                    let wanted = [&g.members, &g.former].into_iter().map(|ids| ids.len());
                    let wanted = wanted.filter(|len| *len > 0).min().unwrap_or(1);
                    g.in_sync.iter().filter(|id| lives(id)).count() >= wanted
                }
            })
        };
        let (mut led, mut offline, mut under_replicated) = (0, 0, 0);
        let (mut late, mut stable_lag) = (0, 0);
        let now_ms = self.topics.now_ms();
        let max_timeout_ms = self.metadata.config().transactions.max_timeout_ms as i64;
        for topic in &topics {
            for (_, replica) in topic.replicas().filter(|(_, r)| r.lead(-1).is_ok()) {
                led += 1;
                under_replicated += usize::from(!is_whole(replica.partition.group));
                late += usize::from(replica.has_late_transaction(now_ms, max_timeout_ms));
                stable_lag = stable_lag.max(replica.last_stable_offset_lag() as usize);
            }
            // What is led here may not have been told yet.
            let is_led = |index, group| {
                let led = || topic.replica(index).is_ok_and(|r| r.lead(-1).is_ok());
                let leader = image.group(group).and_then(|g| g.leader);
                // This broker may lead the Raft group and still be unable to serve the partition.
                let is_offline = topic
                    .replica(index)
                    .is_err_and(|why| why == Unavailable::Offline);
                let leader = leader.filter(|id| !is_offline || *id != self.metadata.node_id());
                leader.is_some_and(|id| lives(&id)) || led()
            };
            let partitions = (0..).zip(&topic.topic.partitions);
            offline += partitions
                .filter(|(index, p)| !is_led(*index, p.group))
                .count();
        }
        let gauges = [
            (
                "kafka_controller_kafkacontroller_activecontrollercount",
                usize::from(self.metadata.is_leader()),
            ),
            (
                "kafka_controller_kafkacontroller_offlinepartitionscount",
                offline,
            ),
            ("kafka_server_replicamanager_leadercount", led),
            (
                "kafka_server_replicamanager_partitionswithlatetransactionscount",
                late,
            ),
            ("ottla_last_stable_offset_lag_max", stable_lag),
            (
                "kafka_server_replicamanager_underreplicatedpartitions",
                under_replicated,
            ),
        ];
        for (name, value) in gauges {
            begin(text, name, "gauge");
            let _ = writeln!(text, "{name} {value}");
        }
    }

    /// Only the active controller knows who votes and answers.
    fn write_quorum(&self, text: &mut String) {
        let members = self.metadata.quorum().map(|status| status.members);
        let voters: Vec<_> = members.into_iter().flatten().filter(|m| m.voter).collect();
        let silent = Duration::from_millis(VOTER_SILENT_MS);
        let answers = |ago: Option<Duration>| ago.is_some_and(|ago| ago < silent);
        let present = voters.iter().filter(|m| answers(m.answered)).count();
        for (name, value) in [
            ("ottla_quorum_voters", voters.len()),
            ("ottla_quorum_voters_present", present),
        ] {
            begin(text, name, "gauge");
            let _ = writeln!(text, "{name} {value}");
        }
    }

    /// Of the groups that are led here.
    fn write_followers(&self, text: &mut String) {
        type Value = fn(&FollowerLag) -> u64;
        let lags = self.groups.follower_lags();
        let families: [(&str, Value); 2] = [
            ("ottla_raft_follower_lag_entries", |lag| lag.entries),
            ("ottla_raft_follower_lag_ms", |lag| {
                lag.behind.as_millis() as u64
            }),
        ];
        for (name, value) in families {
            begin(text, name, "gauge");
            for (follower, lag) in &lags {
                let value = value(lag);
                let _ = writeln!(text, "{name}{{follower=\"{follower}\"}} {value}");
            }
        }
        let name = "ottla_raft_groups_without_leader";
        begin(text, name, "gauge");
        let _ = writeln!(text, "{name} {}", self.groups.without_leader());
        let name = "ottla_raft_groups_stopped";
        begin(text, name, "gauge");
        let _ = writeln!(text, "{name} {}", self.groups.stopped_groups().len());
    }
}

fn write_requests(text: &mut String) {
    let load = |count: &AtomicU64| count.load(Ordering::Relaxed);
    let seen: Vec<_> = APIS
        .iter()
        .filter(|api| load(&api.counts.requests) > 0)
        .collect();
    let mut family = |name: &str, value: &dyn Fn(&RequestCounts) -> f64| {
        let name = format!("kafka_network_requestmetrics_{name}");
        begin(text, &name, "counter");
        for api in &seen {
            let value = value(&api.counts);
            let _ = writeln!(text, "{name}{{request=\"{}\"}} {value}", api.name);
        }
    };
    family("requests_total", &|c| load(&c.requests) as f64);
    family("totaltimems_count", &|c| load(&c.answers) as f64);
    family("totaltimems_sum", &|c| load(&c.total_micros) as f64 / 1e3);
    let name = "kafka_network_requestmetrics_totaltimems";
    begin(text, name, "gauge");
    for api in &seen {
        let times = api.counts.recent.millis(QUANTILES.map(|(_, share)| share));
        for ((label, _), ms) in QUANTILES.iter().zip(times.iter().flatten()) {
            let api = api.name;
            let _ = writeln!(
                text,
                "{name}{{request=\"{api}\",quantile=\"{label}\"}} {ms}"
            );
        }
    }
    let name = "kafka_network_requestmetrics_errors_total";
    begin(text, name, "counter");
    for api in &seen {
        for (code, count) in api.counts.errors() {
            let (api, error) = (api.name, error_name(code));
            let _ = writeln!(
                text,
                "{name}{{error=\"{error}\",request=\"{api}\"}} {count}"
            );
        }
    }
    for (what, api) in [("produce", "Produce"), ("fetch", "Fetch")] {
        let name = format!("kafka_server_brokertopicmetrics_failed{what}requests_total");
        let of_api = APIS.iter().filter(|a| a.name == api);
        let failed: u64 = of_api.flat_map(|a| a.counts.errors()).map(|(_, n)| n).sum();
        begin(text, &name, "counter");
        let _ = writeln!(text, "{name} {failed}");
    }
}

/// As Kafka writes it: `NOT_LEADER_OR_FOLLOWER`.
fn error_name(code: i16) -> String {
    let error = match ResponseError::try_from_code(code) {
        None | Some(ResponseError::Unknown(_)) => return code.to_string(),
        Some(error) => error,
    };
    let mut name = String::new();
    for letter in format!("{error:?}").chars() {
        match letter {
            letter if letter.is_uppercase() && !name.is_empty() => name.push('_'),
            _ => {}
        }
        name.push(letter.to_ascii_uppercase());
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_kafkas_names() {
        assert_eq!(error_name(6), "NOT_LEADER_OR_FOLLOWER");
        assert_eq!(error_name(-1), "UNKNOWN_SERVER_ERROR");
        assert_eq!(error_name(158), "158");
    }
}
