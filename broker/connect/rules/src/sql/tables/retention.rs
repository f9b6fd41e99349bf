//! Watches whether the brokers can delete the rows of a lookup topic.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use ottla_connect_sdk::clients::brokers::{AdminError, Brokers};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

const ANSWER_WAIT: Duration = Duration::from_secs(5);
const CHECK_EVERY: Duration = Duration::from_secs(5);
/// Each refusal is an entry in the brokers' audit log.
const REFUSED_CHECK_EVERY: Duration = Duration::from_secs(600);

pub struct Retention {
    pub warning: Option<String>,
    /// The first check has ended, with or without an answer.
    pub is_checked: bool,
    checks: Receiver<Option<String>>,
    task: JoinHandle<()>,
}

impl Retention {
    pub fn watch(admin: Arc<Brokers>, topic: String, runtime: &Handle) -> Retention {
        let (sender, checks) = mpsc::sync_channel(1);
        let task = runtime.spawn(async move {
            let mut warning = None;
            loop {
                let mut pause = CHECK_EVERY;
                match admin.topic_configs(&topic, ANSWER_WAIT).await {
                    Ok(configs) => warning = expiry(&configs),
                    Err(AdminError::Denied(_)) => pause = REFUSED_CHECK_EVERY,
                    Err(_) => {}
                }
                let _ = sender.try_send(warning.clone());
                tokio::time::sleep(pause).await;
            }
        });
        Retention {
            warning: None,
            is_checked: false,
            checks,
            task,
        }
    }

    /// Waits only for the first check.
    pub fn poll(&mut self, wait: Duration) {
        let wait = if self.is_checked {
            Duration::ZERO
        } else {
            wait
        };
        if let Ok(warning) = self.checks.recv_timeout(wait) {
            (self.warning, self.is_checked) = (warning, true);
        }
    }
}

impl Drop for Retention {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn expiry(configs: &BTreeMap<String, String>) -> Option<String> {
    let value = |key: &str| configs.get(key);
    let policy = value("cleanup.policy").filter(|policy| policy.contains("delete"))?;
    ["retention.ms", "retention.bytes"].into_iter().find_map(|key| {
        let limit: i64 = value(key)?.parse().ok()?;
        (0..i64::MAX).contains(&limit).then(|| format!(
            "its rows can expire, because it has cleanup.policy={policy} and {key}={limit}. The rule loses expired rows \
             when it restarts. Set cleanup.policy=compact"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_can_expire_only_with_the_delete_policy_and_a_limit() {
        for (values, expires) in [
            (["compact", "1000", "1000"], false),
            (["delete", "1000", "-1"], true),
            (["compact,delete", "-1", "0"], true),
            (["delete", "-1", "-1"], false),
            (["delete", "9223372036854775807", "-1"], false),
        ] {
            let names = ["cleanup.policy", "retention.ms", "retention.bytes"];
            let config = names.map(String::from).into_iter();
            let config = BTreeMap::from_iter(config.zip(values.map(String::from)));
            assert_eq!(expiry(&config).is_some(), expires, "{values:?}");
        }
    }
}
