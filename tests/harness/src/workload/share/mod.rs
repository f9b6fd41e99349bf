//! A share group (KIP-932) that reads the workload's topic with `read_committed`.

mod consumer;
mod requests;

use std::time::Duration;

use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{ApiKey, IncrementalAlterConfigsRequest};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Plan;
use super::session::{Session, Target, Transport};
use crate::client::text;
use crate::history::{Event, ShareEvent};
use consumer::Consumer;
pub(super) use requests::VERSION;

/// More than there are partitions, so that members compete for records.
const MEMBERS: u32 = 4;
/// The members have the names that follow, which end before those of the other clients.
const INSPECTOR: u32 = super::FIRST_CLIENT - MEMBERS - 1;
const GROUP_RESOURCE: i8 = 32;
const ALTER_CONFIGS: i16 = 1;
const DELIVERY_LIMITS: [i16; 3] = [4, 7, 10];
/// The brokers' `group.share.min.record.lock.duration.ms` must allow it.
pub const SHARE_LOCK_MS: u64 = 1000;

pub struct ShareGroup<T> {
    plan: Plan,
    stop: watch::Sender<bool>,
    members: JoinSet<()>,
    inspector: Session<T>,
}

fn group_id(plan: &Plan) -> String {
    format!("{}-shared", plan.topic)
}

impl<T: Transport> Session<T> {
    fn record_share(&self, event: ShareEvent) {
        self.transport.record(Event::Share(event));
    }
}

impl<T: Transport> ShareGroup<T> {
    /// Configures the group and starts its members. Create the topic afterwards: every broker that knows the topic then
    /// has the group's configs.
    pub async fn start(plan: &Plan, connect: impl Fn(u32) -> T) -> ShareGroup<T> {
        let session = |name| Session::new(connect(name), name, plan.seed);
        let mut inspector = session(INSPECTOR);
        configure(&mut inspector, plan).await;
        let (stop, stopped) = watch::channel(false);
        let mut members = JoinSet::new();
        for name in (INSPECTOR + 1..).take(MEMBERS as usize) {
            members.spawn(Consumer::new(session(name), plan).run(stopped.clone()));
        }
        ShareGroup {
            plan: plan.clone(),
            stop,
            members,
            inspector,
        }
    }

    pub async fn stop(&mut self) {
        self.stop.send_replace(true);
        while let Some(result) = self.members.join_next().await {
            result.expect("a member does not panic");
        }
    }

    /// A new member accepts all remaining records, for at most `patience`. No transaction may be open.
    pub async fn drain(&self, patience: Duration) {
        let consumer = Consumer::new(self.inspector.clone(), &self.plan);
        consumer.drain(Instant::now() + patience).await;
    }
}

async fn configure<T: Transport>(session: &mut Session<T>, plan: &Plan) {
    let delivery_limit =
        DELIVERY_LIMITS[session.random.below(DELIVERY_LIMITS.len() as u64) as usize];
    let configs = [
        ("share.auto.offset.reset", "earliest"),
        ("share.isolation.level", "read_committed"),
        ("share.record.lock.duration.ms", &*SHARE_LOCK_MS.to_string()),
        ("share.delivery.count.limit", &*delivery_limit.to_string()),
    ]
    .map(|(key, value)| {
        AlterableConfig::default()
            .with_name(text(key))
            .with_value(Some(text(value)))
    });
    let group = AlterConfigsResource::default()
        .with_resource_type(GROUP_RESOURCE)
        .with_resource_name(text(&group_id(plan)))
        .with_configs(configs.to_vec());
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![group]);
    match session.call(&Target::Any, ALTER_CONFIGS, &request).await.0 {
        0 => session.record_share(ShareEvent::Configured { delivery_limit }),
        code => session.unexpected(ApiKey::IncrementalAlterConfigs, code),
    }
}
