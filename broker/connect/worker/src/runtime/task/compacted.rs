//! Whether the brokers compact topics.

use std::time::Duration;

use ottla_connect::error::ConnectError;
use ottla_connect_sdk::clients::brokers::{AdminError, Brokers};
use ottla_connect_sdk::clients::client::KafkaConfig;
use tokio::runtime::Handle;

const ASK_WAIT: Duration = Duration::from_secs(30);

/// An error if one of these topics is compacted. Brokers that do not say are only warned about: they may not allow
/// the question.
pub fn refuse(admin: &KafkaConfig, runtime: &Handle, topics: &[&str]) -> Result<(), ConnectError> {
    let unchecked = |topics: &[&str], error: AdminError| {
        let topics = topics.join(", ");
        tracing::warn!("could not check whether {topics} are compacted: {error}");
        Ok(())
    };
    let admin = match Brokers::admin(admin, runtime.clone()) {
        Ok(admin) => admin,
        Err(error) => return unchecked(topics, error),
    };
    for (index, topic) in topics.iter().enumerate() {
        match policy(&admin, runtime, topic) {
            Ok(policy) if compacts(&policy) => {
                return Err(ConnectError::config(format!(
                    "topic {topic} has cleanup.policy={policy}: ottla.audit.enable must account for every \
                     record, but compaction may remove records before they are delivered. Only topics with \
                     cleanup.policy=delete can be audited"
                )));
            }
            Ok(_) => {}
            // The other topics would fail in the same way.
            Err(error @ (AdminError::Login(_) | AdminError::Unavailable(_))) => {
                return unchecked(&topics[index..], error);
            }
            Err(error) => tracing::warn!("could not check whether {topic} is compacted: {error}"),
        }
    }
    Ok(())
}

/// Also true if the brokers do not say.
pub fn may_be(admin: &KafkaConfig, runtime: &Handle, topic: &str) -> bool {
    let admin = Brokers::admin(admin, runtime.clone());
    let found = admin.and_then(|admin| policy(&admin, runtime, topic));
    found.ok().is_none_or(|policy| compacts(&policy))
}

fn compacts(policy: &str) -> bool {
    policy.split(',').any(|p| p.trim() == "compact")
}

fn policy(admin: &Brokers, runtime: &Handle, topic: &str) -> Result<String, AdminError> {
    let mut configs = runtime.block_on(admin.topic_configs(topic, ASK_WAIT))?;
    let policy = configs.remove("cleanup.policy");
    policy.ok_or_else(|| AdminError::Rejected("it has no cleanup.policy".into()))
}
