//! Whether the brokers compact topics.

use std::time::Duration;

use ottla_connect::error::ConnectError;
use ottla_connect_sdk::clients::client::KafkaConfig;
use rdkafka::admin::{AdminOptions, ResourceSpecifier};
use rdkafka::error::KafkaError;
use tokio::runtime::Handle;

const ASK_WAIT: Duration = Duration::from_secs(30);

/// An error if one of these topics is compacted. Brokers that do not say are only warned about: they may not allow
/// the question.
pub fn refuse(admin: &KafkaConfig, runtime: &Handle, topics: &[&str]) -> Result<(), ConnectError> {
    let policies = match policies(admin, runtime, topics) {
        Ok(policies) => policies,
        Err(error) => {
            tracing::warn!(
                "could not check whether {} are compacted: {error}",
                topics.join(", ")
            );
            return Ok(());
        }
    };
    for (topic, policy) in topics.iter().zip(policies) {
        match policy {
            Ok(policy) if compacts(&policy) => {
                return Err(ConnectError::config(format!(
                    "topic {topic} has cleanup.policy={policy}: ottla.audit.enable must account for every \
                     record, but compaction may remove records before they are delivered. Only topics with \
                     cleanup.policy=delete can be audited"
                )));
            }
            Ok(_) => {}
            Err(error) => tracing::warn!("could not check whether {topic} is compacted: {error}"),
        }
    }
    Ok(())
}

/// Also true if the brokers do not say.
pub fn may_be(admin: &KafkaConfig, runtime: &Handle, topic: &str) -> bool {
    let policies = policies(admin, runtime, &[topic]);
    !matches!(policies.as_deref(), Ok([Ok(policy)]) if !compacts(policy))
}

fn compacts(policy: &str) -> bool {
    policy.split(',').any(|p| p.trim() == "compact")
}

/// Values of `cleanup.policy`, in the order of the topics.
fn policies(
    admin: &KafkaConfig,
    runtime: &Handle,
    topics: &[&str],
) -> Result<Vec<Result<String, String>>, KafkaError> {
    let admin = admin.admin()?;
    let asked: Vec<_> = topics.iter().map(|t| ResourceSpecifier::Topic(t)).collect();
    let options = AdminOptions::new().request_timeout(Some(ASK_WAIT));
    let answers = runtime.block_on(admin.describe_configs(&asked, &options))?;
    let policies = answers.into_iter().map(|answer| {
        let resource = answer.map_err(|code| code.to_string())?;
        let policy = resource.get("cleanup.policy");
        let policy = policy.and_then(|entry| entry.value.clone());
        policy.ok_or_else(|| "it has no cleanup.policy".to_owned())
    });
    Ok(policies.collect())
}
