//! The share consumers of the simulation and the chaos rounds, on one healthy broker: the checker finds nothing in
//! their history, and finds each injected bug.

use std::time::Duration;

use ottla_tests::broker::Broker;
use ottla_tests::checker::{self, Rule};
use ottla_tests::client::{CALL_WAIT, Connection, Topic};
use ottla_tests::cluster::wait_for;
use ottla_tests::history::{Event, History, Recorder, ShareEvent};
use ottla_tests::random::Random;
use ottla_tests::workload::{
    Bug, Faulty, PARTITIONS, Plan, SHARE_LOCK_MS, ShareGroup, Tcp, Transport, Workload,
};
use uuid::Uuid;

use super::SETTINGS;

const PATIENCE: Duration = Duration::from_secs(60);

async fn start_broker() -> Broker {
    let more = [
        ("group.share.min.heartbeat.interval.ms", "200"),
        ("group.share.heartbeat.interval.ms", "200"),
        ("group.share.min.session.timeout.ms", "1000"),
        ("group.share.session.timeout.ms", "1000"),
        ("transaction.state.log.num.partitions", "1"),
        ("transaction.state.log.replication.factor", "1"),
        ("transaction.state.log.min.isr", "1"),
    ];
    Broker::start_with(&[SETTINGS, &more].concat()).await
}

struct Run<T> {
    recorder: Recorder,
    workload: Workload<Tcp>,
    group: ShareGroup<T>,
}

impl<T: Transport> Run<T> {
    /// `wrap` changes the transport of the share consumers.
    async fn start(broker: &Broker, wrap: impl FnOnce(Tcp) -> T) -> Run<T> {
        let recorder = Recorder::default();
        let plan = Plan {
            topic: format!("topic-{}", Uuid::new_v4()),
            seed: Random::seed(),
            timeout_ms: 60_000,
            pause_ms: 3,
            leaves_open: false,
        };
        println!("OTTLA_SEED={}", plan.seed);
        let tcp = Tcp::new(&[broker.address], CALL_WAIT, &recorder);
        let transport = wrap(tcp.clone());
        let group = ShareGroup::start(&plan, |_| transport.clone()).await;
        let topic = Topic {
            name: &plan.topic,
            partitions: PARTITIONS,
            configs: &[],
        };
        let connection = Connection::open(broker.address).await;
        let created = connection.expect("a connection").create_topic(topic).await;
        created.expect("a topic");
        Run {
            workload: Workload::start(plan, |_| tcp.clone()),
            recorder,
            group,
        }
    }

    /// Stops the clients once the group has finished this many records, and drains the group.
    async fn finish(&mut self, records: u64, patience: Duration) {
        wait_for("enough finished records", async || {
            match self.recorder.look(checker::check).0 {
                seen if seen.shared_records >= records => Ok(()),
                seen => Err(format!("{seen:?}")),
            }
        })
        .await;
        tokio::join!(self.workload.stop(), self.group.stop());
        self.workload.read_back(PATIENCE).await;
        self.group.drain(patience).await;
    }

    async fn expect(&self, rule: Rule) {
        wait_for(&format!("{rule:?}"), async || {
            let (summary, violations) = self.recorder.look(checker::check);
            let is_found = violations.iter().any(|found| found.rule == rule);
            is_found.then_some(()).ok_or(format!("{summary:?}"))
        })
        .await;
    }
}

/// Without failovers, an acknowledgement can fail only if its lock may have expired.
fn assert_locks_last(history: &History) {
    let mut asked_at = std::collections::BTreeMap::new();
    for event in &history.events {
        match event {
            Event::Share(ShareEvent::Delivered(one)) => {
                asked_at.insert(one.member, one.asked_at);
            }
            Event::Share(ShareEvent::Acknowledged(ack)) if ack.code != 0 => {
                // The broker counts whole milliseconds.
                let held_ms = (ack.answered_at - asked_at[&ack.member]) / 1_000_000 + 1;
                assert!(held_ms >= SHARE_LOCK_MS, "{ack:?}");
            }
            _ => {}
        }
    }
}

#[tokio::test]
async fn a_healthy_broker_breaks_no_rule() {
    let broker = start_broker().await;
    let mut run = Run::start(&broker, |tcp| tcp).await;
    run.finish(300, PATIENCE).await;
    println!("{:?}", checker::assert_kept(&run.recorder, "share"));
    run.recorder.look(assert_locks_last);
}

#[tokio::test]
async fn each_injected_bug_is_found() {
    let broker = start_broker().await;
    for (bug, rule) in [
        (Bug::ForgetsAccepts, Rule::Redelivered),
        (Bug::IgnoresLocks, Rule::DoubleLock),
        (Bug::CountsTooHigh, Rule::OverLimit),
        (Bug::SharesUncommitted, Rule::AbortedRead),
        (Bug::DropsReleased, Rule::LostRecord),
        (Bug::NeverShares, Rule::StuckShareGroup),
    ] {
        let mut run = Run::start(&broker, |tcp| Faulty::new(tcp, bug)).await;
        // Only the end of a history can show these.
        match rule {
            Rule::LostRecord => run.finish(200, PATIENCE).await,
            Rule::StuckShareGroup => run.finish(20, Duration::from_millis(1500)).await,
            _ => {}
        }
        run.expect(rule).await;
    }
}
