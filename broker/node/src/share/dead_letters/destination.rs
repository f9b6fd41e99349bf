//! Where a dead letter goes. Brokers write it without a principal, so these rules, which are Kafka's, are all that keeps
//! a user who may configure a group from writing to other topics.

use ottla_controller::create_topics::NewTopic;
use ottla_proto::config::DeadLetterQueue;
use ottla_proto::ids::NodeId;
use ottla_proto::metadata::Image;
use uuid::Uuid;

use super::{Blocked, CHECK_TOPIC, DeadLetters};

const PREFIX_KEY: &str = "errors.deadletterqueue.topic.name.prefix";
const AUTO_CREATE_KEY: &str = "errors.deadletterqueue.auto.create.topics.enable";
const RENAME: &str = "Set the group's errors.deadletterqueue.topic.name to an allowed topic.";
const CREATE: &str = "Create it with errors.deadletterqueue.group.enable=true.";

pub(super) struct Destination {
    pub topic_id: Uuid,
    pub index: i32,
    pub leader: NodeId,
    /// The topic's `max.message.bytes`.
    pub max_bytes: usize,
}

/// A dead-letter topic as it is created automatically.
pub(crate) fn new_topic(name: String) -> NewTopic {
    let configs = [
        (DeadLetterQueue::ENABLE_KEY, "true"),
        ("message.timestamp.type", "CreateTime"),
    ];
    NewTopic {
        name,
        num_partitions: -1,
        replication_factor: -1,
        assignments: Vec::new(),
        configs: configs
            .map(|(key, value)| (key.to_owned(), Some(value.to_owned())))
            .into(),
    }
}

pub(super) fn is_enabled(image: &Image, topic: &str) -> bool {
    is_true(image.topic_configs(topic).get(DeadLetterQueue::ENABLE_KEY))
}

fn is_true(value: Option<impl AsRef<str>>) -> bool {
    value.is_some_and(|value| value.as_ref().trim().eq_ignore_ascii_case("true"))
}

impl DeadLetters {
    /// For the records of the partition with this index. May create the topic.
    pub(super) async fn destination(&self, name: &str, index: i32) -> Result<Destination, Blocked> {
        if let Err(why) = ottla_controller::topic_name::check(name) {
            let cause = format!("the dead-letter topic cannot exist. {why}");
            return Err(Blocked::new(cause, RENAME));
        }
        let blocked = |what: &str, remedy: &'static str| {
            Blocked::new(format!("the dead-letter topic {name} {what}"), remedy)
        };
        let config = self.metadata.config();
        let prefix = config.values().get(PREFIX_KEY).unwrap_or_default().trim();
        if name.starts_with("__") || self.protected_topics.iter().any(|topic| topic == name) {
            return Err(blocked("is reserved for Ottla's own data", RENAME));
        } else if !name.starts_with(prefix) {
            let what = format!("does not start with {prefix:?} ({PREFIX_KEY})");
            return Err(blocked(&what, RENAME));
        }
        if self.metadata.current().topic(name).is_none() {
            if !is_true(config.values().get(AUTO_CREATE_KEY)) {
                return Err(blocked("does not exist", CREATE));
            }
            let created = self.controllers.create_dead_letter_topic(name).await;
            created.map_err(|why| blocked(&format!("cannot be created: {why}"), CREATE))?;
        }
        let image = self.metadata.current();
        let served = self.topics.by_name(name).ok();
        let served = served.ok_or_else(|| blocked("is not available yet", CHECK_TOPIC))?;
        if !is_enabled(&image, name) {
            let remedy = "Set errors.deadletterqueue.group.enable=true on that topic.";
            return Err(blocked("does not accept dead letters", remedy));
        }
        let index = index % served.partitions();
        let group = image.group(served.topic.partitions[index as usize].group);
        let leaderless = || blocked(&format!("has no leader for partition {index}"), CHECK_TOPIC);
        Ok(Destination {
            topic_id: served.topic.id,
            index,
            leader: group
                .and_then(|group| group.leader)
                .ok_or_else(leaderless)?,
            max_bytes: served.config.max_message_bytes as usize,
        })
    }
}
