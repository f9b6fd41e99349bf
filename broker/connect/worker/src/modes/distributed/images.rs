//! Keeps the images of the config and status topics. While a topic is read from its beginning, the old image stays in use.

use std::sync::Arc;
use std::sync::mpsc::Sender;

use ottla_connect::cluster::configs::Configs;
use ottla_connect::cluster::statuses::Statuses;

use super::runner::Order;
use super::shared::Shared;
use super::topics::Followed;

/// `ready` is told when the topic has been read for the first time.
pub fn configs(
    shared: Arc<Shared>,
    orders: Sender<Order>,
    ready: Sender<Result<(), String>>,
) -> impl FnMut(Followed<'_>) {
    let (mut loading, mut ready) = (Some(Configs::default()), Some(ready));
    move |followed| {
        let mut configs = shared.configs();
        match followed {
            Followed::Record(offset, key, value) => {
                match loading
                    .as_mut()
                    .unwrap_or(&mut configs)
                    .replay(offset, key, value)
                {
                    // Earlier restarts have been done.
                    Ok(Some(restart)) if loading.is_none() => {
                        _ = orders.send(Order::Restart(restart))
                    }
                    Ok(_) => {}
                    Err(error) => {
                        tracing::warn!("skipping an invalid record of the config topic: {error}")
                    }
                }
            }
            Followed::Denied(why) => _ = ready.as_ref().map(|ready| ready.send(Err(why))),
            Followed::Truncated => loading = Some(Configs::default()),
            Followed::CaughtUp => {
                let old = std::mem::replace(&mut *configs, loading.take().unwrap_or_default());
                match ready.take() {
                    Some(ready) => _ = ready.send(Ok(())),
                    None => _ = orders.send(Order::Reverted(changed(&old, &configs))),
                }
            }
        }
        // Writes wait until the new image has them.
        let read = if loading.is_some() {
            0
        } else {
            configs.offset()
        };
        drop(configs);
        if shared.read.send_replace(read) != read {
            let _ = orders.send(Order::Look);
        }
    }
}

fn changed(old: &Configs, new: &Configs) -> Vec<String> {
    let mut names = old.names();
    names.extend(
        new.names()
            .into_iter()
            .filter(|name| old.get(name).is_none()),
    );
    names.retain(|name| {
        let [old, new] = [old, new].map(|all| all.get(name).map(|c| (&c.config, c.target)));
        old != new
    });
    names
}

/// `ready` is told when the topic has been read for the first time.
pub fn statuses(
    shared: Arc<Shared>,
    orders: Sender<Order>,
    ready: Sender<Result<(), String>>,
) -> impl FnMut(Followed<'_>) {
    let (mut loading, mut ready) = (Some(Statuses::default()), Some(ready));
    move |followed| match followed {
        Followed::Record(_, key, value) => {
            if let Err(error) = loading
                .as_mut()
                .unwrap_or(&mut shared.statuses())
                .replay(key, value)
            {
                tracing::warn!("skipping an invalid record of the status topic: {error}");
            }
        }
        Followed::Denied(why) => _ = ready.as_ref().map(|ready| ready.send(Err(why))),
        Followed::Truncated => loading = Some(Statuses::default()),
        Followed::CaughtUp => {
            *shared.statuses() = loading.take().unwrap_or_default();
            match ready.take() {
                Some(ready) => _ = ready.send(Ok(())),
                None => _ = orders.send(Order::RewriteStatuses),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};

    use ottla_connect::cluster::Unit;

    use super::*;

    const FIRST: &str = r#"{"properties":{"topics":"first"}}"#;
    const SECOND: &str = r#"{"properties":{"topics":"second"}}"#;

    fn record(offset: i64, key: &'static str, value: &'static str) -> Followed<'static> {
        Followed::Record(offset, key, Some(value.as_bytes()))
    }

    /// The orders since the last call, except `Look`.
    fn received(orders: &Receiver<Order>) -> Vec<String> {
        let described = orders.try_iter().filter_map(|order| match order {
            Order::Restart(restart) => Some(format!("restart {}", restart.connector)),
            Order::Reverted(names) => Some(format!("reverted {}", names.join(" "))),
            Order::RewriteStatuses => Some("rewrite".to_owned()),
            _ => None,
        });
        described.collect()
    }

    #[test]
    fn a_starting_worker_acts_only_on_the_whole_topic_and_repeats_no_restart() {
        let shared = Arc::new(Shared::new());
        let ((to_runner, orders), (to_starter, ready)) = (channel(), channel());
        let mut follow = configs(shared.clone(), to_runner, to_starter);
        follow(record(0, "connector-a", FIRST));
        follow(record(1, "restart-connector-a", "{}"));
        assert!(shared.configs().names().is_empty() && ready.try_recv().is_err());
        follow(Followed::CaughtUp);
        assert_eq!(ready.try_recv(), Ok(Ok(())));
        assert_eq!(shared.configs().names(), ["a"]);
        assert!(received(&orders).is_empty());

        // A write waits for this offset, so an invalid record must not hold it back.
        follow(record(2, "connector-b", "not JSON"));
        assert_eq!(*shared.read.borrow(), 3);
        assert!(matches!(orders.try_recv(), Ok(Order::Look)));
        follow(record(3, "restart-connector-a", "{}"));
        assert_eq!(received(&orders), ["restart a"]);
    }

    #[test]
    fn after_a_truncation_connectors_keep_running_and_lost_changes_are_named() {
        let shared = Arc::new(Shared::new());
        let (to_runner, orders) = channel();
        let mut follow = configs(shared.clone(), to_runner, channel().0);
        let surviving = || {
            let keys = [
                "connector-deleted",
                "connector-edited",
                "connector-paused",
                "connector-same",
            ];
            (0..)
                .zip(keys)
                .map(|(offset, key)| record(offset, key, FIRST))
        };
        surviving().for_each(&mut follow);
        follow(Followed::CaughtUp);
        follow(record(4, "connector-created", FIRST));
        follow(record(5, "connector-edited", SECOND));
        follow(record(6, "target-state-paused", r#"{"state":"PAUSED"}"#));
        follow(Followed::Record(7, "connector-deleted", None));

        follow(Followed::Truncated);
        surviving().for_each(&mut follow);
        let names = || shared.configs().names().join(" ");
        assert_eq!(names(), "created edited paused same");
        assert_eq!(*shared.read.borrow(), 0);
        follow(Followed::CaughtUp);
        assert_eq!(names(), "deleted edited paused same");
        assert_eq!(*shared.read.borrow(), 4);
        assert_eq!(
            received(&orders),
            ["reverted created edited paused deleted"]
        );
    }

    #[test]
    fn statuses_that_a_truncation_has_lost_are_written_again() {
        let shared = Arc::new(Shared::new());
        let (to_runner, orders) = channel();
        let mut follow = statuses(shared.clone(), to_runner, channel().0);
        let is_known = || shared.statuses().get(&Unit::Task("a".into(), 0)).is_some();
        follow(Followed::CaughtUp);
        let status = r#"{"state":"RUNNING","worker_id":"w:1","generation":1}"#;
        follow(record(0, "status-task-a-0", status));
        follow(Followed::Truncated);
        assert!(is_known());
        assert!(received(&orders).is_empty());
        follow(Followed::CaughtUp);
        assert!(!is_known());
        assert_eq!(received(&orders), ["rewrite"]);
    }
}
