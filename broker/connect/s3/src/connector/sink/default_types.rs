//! The default of `ottla.column.types` for a partition that the sink has never committed: an added one, one whose offset
//! was set, or that of a replay. It follows the connector's other partitions, which may belong to other tasks.

use std::time::{Duration, Instant};

use ottla_client::Backoff;
use ottla_connect::error::{ConnectError, ErrorKind};
use ottla_connect::sink::{Assigned, SinkError};
use ottla_connect_sdk::base::denial::KafkaCause;
use ottla_connect_sdk::clients::brokers::{BrokerError, Brokers};
use ottla_connect_sdk::clients::column_types::{PORTABLE, is_portable};

use super::{S3Sink, fatal};

/// The group's coordinator may be moving.
const LOOKUP_WAIT: Duration = Duration::from_secs(10);

#[derive(Debug, PartialEq, Eq)]
enum Age {
    New,
    /// An earlier release has run the connector.
    Existing,
    /// Another program has committed all its offsets. It counts as new.
    Unknown,
    /// Older workers may still have to read its offsets.
    BelowLevel,
}

fn age(commits: &[(i64, String)], may_mark: bool) -> Age {
    let marks = commits.iter().filter_map(|(_, text)| is_portable(text));
    match marks.min() {
        Some(false) => Age::Existing,
        Some(true) => Age::New,
        None if !may_mark => Age::BelowLevel,
        None if commits.iter().any(|(at, text)| *at > 0 && text.is_empty()) => Age::Unknown,
        None => Age::New,
    }
}

fn look_up(brokers: &mut Brokers, group: &str, needs_mark: bool) -> Result<Age, BrokerError> {
    // Apache Kafka has no level.
    let may_mark = |level: Option<i16>| level.map_or(needs_mark, |level| level >= 3);
    let deadline = Instant::now() + LOOKUP_WAIT;
    let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
    loop {
        let commits = brokers.all_committed(group);
        match commits
            .and_then(|all| Ok(age(&all, may_mark(brokers.feature_level("ottla.version")?))))
        {
            Err(error) if !error.is_denial() && Instant::now() < deadline => {
                std::thread::sleep(backoff.next_delay());
            }
            outcome => return outcome,
        }
    }
}

impl S3Sink {
    /// Marks such partitions if the connector is new. Blocks.
    pub(super) fn mark_new(&self, name: &str, all: &mut [Assigned]) -> Result<(), SinkError> {
        let metadata = all.iter_mut().map(|each| &mut each.committed.metadata);
        let undecided = Vec::from_iter(metadata.filter(|text| is_portable(text).is_none()));
        if !undecided.is_empty() && self.is_new(name)? {
            undecided.into_iter().for_each(|text| *text += PORTABLE);
        }
        if let Some(first) = all.first().filter(|_| self.placer.uses_default_types()) {
            let types = match is_portable(&first.committed.metadata) {
                Some(true) => "portable",
                _ => "logical",
            };
            tracing::info!("connector {name}: ottla.column.types defaults to {types}");
        }
        Ok(())
    }

    fn is_new(&self, name: &str) -> Result<bool, SinkError> {
        // In a replay too, this is the connector's own consumer.
        let Some(consumer) = self.around.kafka.as_ref().map(|kafka| &kafka.consumer) else {
            return Ok(true);
        };
        let usual = format!("connect-{name}");
        let group = consumer.get("group.id").unwrap_or(&usual);
        let mut brokers = Brokers::new(consumer, self.around.runtime.clone()).map_err(fatal)?;
        let uses_default = self.placer.uses_default_types();
        let age = look_up(&mut brokers, group, uses_default).map_err(|error| {
            let message = format!("failed to read the offsets of group {group}: {error}");
            SinkError::Fatal(error.classify(ConnectError::new(ErrorKind::Connect, message)))
        })?;
        match age {
            Age::Unknown if uses_default => tracing::warn!(
                "connector {name}: its offsets do not say which column types it has, so it uses \
                 ottla.column.types=portable. To keep the columns of existing objects, set logical for those of an \
                 earlier release, or carried for those of Confluent's or Aiven's connector"
            ),
            Age::BelowLevel if uses_default => tracing::warn!(
                "connector {name}: ottla.version is below 3, so it uses ottla.column.types=logical. Spark cannot read \
                 all of these types: set portable once all workers are upgraded"
            ),
            _ => {}
        }
        Ok(matches!(age, Age::New | Age::Unknown))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_unmarked_partition_makes_a_connector_an_existing_one() {
        let (old, new) = ("cluster=0,topic=0", PORTABLE);
        for (commits, may_mark, expected) in [
            (&[][..], true, Age::New),
            (&[], false, Age::BelowLevel),
            (&["source1:"], true, Age::New),
            (&[""], true, Age::Unknown),
            (&["", new], false, Age::New),
            (&[new, "", old], true, Age::Existing),
        ] {
            let commits = Vec::from_iter(commits.iter().map(|text: &&str| (5, text.to_string())));
            assert_eq!(age(&commits, may_mark), expected, "{commits:?} {may_mark}");
        }
    }
}
