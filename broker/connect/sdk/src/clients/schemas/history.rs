//! All versions of a subject, for command-line tools.

use std::time::{Duration, Instant};

use ottla_connect::config::Props;
use ottla_connect::converter::registry::Registered;
use ottla_connect::error::ConnectError;

use super::{Context, Lookup, Retries, SchemaClient};

/// Failed requests are retried for this long.
const RETRY_FOR: Duration = Duration::from_secs(10);

impl SchemaClient {
    /// Oldest first; empty if the subject does not exist. With AWS Glue, `subject` is the name of a schema in the
    /// `registry.name` of the converter's `props`. Blocks.
    pub fn history(
        &self,
        subject: &str,
        props: &Props,
        context: &Context,
    ) -> Result<Vec<Registered>, ConnectError> {
        let retries = Retries {
            most: u32::MAX,
            first: Duration::from_millis(250),
            last: RETRY_FOR,
            count: context.retries.clone(),
            requests: Default::default(),
        };
        let mut lookup = Lookup::new(&context.runtime, &context.owner, &retries);
        let started = Instant::now();
        loop {
            let (registries, subject) = (self.registries.clone(), subject.to_owned());
            let name = props
                .get("registry.name")
                .map_or("default-registry", |name| name.trim())
                .to_owned();
            let polled = lookup.poll((), |retrier| async move {
                match (&registries.glue, &registries.confluent) {
                    (Some(glue), _) => glue.history(&name, &subject, &retrier).await,
                    (_, Some(registry)) => registry.history(&subject, &retrier).await,
                    (None, None) => Ok(Vec::new()),
                }
            });
            match polled.map_err(|waiting| waiting.cause) {
                Ok(history) => return history.map_err(ConnectError::data),
                Err(Some(outage)) if started.elapsed() >= RETRY_FOR => return Err(*outage),
                Err(_) => {}
            }
        }
    }
}
