//! New records as they arrive, at a rate that a page can show.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::browse::{PAGE_RECORDS, Query, UPDATE_INTERVAL, Update};
use super::decode::Decoder;
use super::filter::Filter;
use super::reader::{Event, Reader};
use super::search::Search;
use super::selection::Bound;
use super::view::PREVIEW_BYTES;
use crate::{Cluster, Error, Result, Warnings};

/// How often a tail looks for open transactions.
const TRANSACTION_INTERVAL: Duration = Duration::from_secs(5);

pub struct Tail {
    cluster: Cluster,
    search: Search,
    /// The open transactions that hold back new records, and when they were looked up.
    hidden: (Warnings, Instant),
    reader: Reader,
    filter: Filter,
    update: Update,
    interval: Duration,
}

impl Tail {
    /// Uses the query's topic, partitions and filter.
    pub async fn open(cluster: &Cluster, decoder: Decoder, query: &Query) -> Result<Tail> {
        Tail::search(cluster, decoder, Search::from(query)).await
    }

    /// Ignores the search's order, range and cursor.
    pub async fn search(cluster: &Cluster, decoder: Decoder, mut search: Search) -> Result<Tail> {
        search.start = Bound::End;
        let (mut reader, filter) = search.open(cluster, decoder).await?;
        reader.follow();
        let hidden = search.hidden(cluster).await;
        Ok(Tail {
            cluster: cluster.clone(),
            search,
            hidden: (hidden, Instant::now()),
            reader,
            filter,
            update: Update::default(),
            interval: Duration::ZERO,
        })
    }

    /// The latest matches since the previous call. The first call returns at once.
    pub async fn next(&mut self) -> Result<Update> {
        let mut latest = VecDeque::new();
        let due = Instant::now() + std::mem::replace(&mut self.interval, UPDATE_INTERVAL);
        while Instant::now() < due {
            match self.reader.next().await? {
                Some(Event::Records(records)) => {
                    self.update.scanned += records.len() as i64;
                    for record in &records {
                        let found = self.filter.select(record).await;
                        latest.extend(found.map(|decoded| decoded.view(PREVIEW_BYTES)));
                        if latest.len() > PAGE_RECORDS {
                            latest.pop_front();
                            self.update.skipped += 1;
                        }
                    }
                }
                Some(Event::Skipped(message) | Event::Failed(_, Error { message, .. })) => {
                    self.update.warnings.add(message)
                }
                None => return Err(Error::unavailable(self.update.warnings.join("; "))),
            }
        }
        if self.hidden.1.elapsed() >= TRANSACTION_INTERVAL {
            self.hidden = (self.search.hidden(&self.cluster).await, Instant::now());
        }
        let mut update = Update {
            records: latest.into(),
            ..self.update.clone()
        };
        for warning in self.hidden.0.iter().cloned().chain(self.filter.warnings()) {
            update.warnings.add(warning);
        }
        if let Some(error) = self.reader.outage() {
            update.warnings.add(error.to_string());
        }
        Ok(update)
    }
}
