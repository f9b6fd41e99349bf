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
