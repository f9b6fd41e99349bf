//! Tells why `ottla topic consume` leaves records out.

use std::time::{Duration, Instant};

use ottla_admin::Cluster;
use ottla_admin::records::{Filter, OpenTransaction, Selection, open_transactions};

use crate::cli::admin::output;

/// A command that follows a topic checks this often, and reports a transaction that is open in two checks.
const INTERVAL: Duration = Duration::from_secs(5);

pub struct Notices {
    cluster: Cluster,
    /// `None` if transactions hide nothing.
    committed: Option<Selection>,
    due: Instant,
    /// Each transaction of the previous check, and whether it has been reported.
    open: Vec<(OpenTransaction, bool)>,
    filter_warnings: usize,
}

impl Notices {
    pub fn new(cluster: &Cluster, committed: Option<Selection>) -> Notices {
        Notices {
            cluster: cluster.clone(),
            committed,
            due: Instant::now(),
            open: Vec::new(),
            filter_warnings: 0,
        }
    }

    async fn transactions(&self) -> Vec<OpenTransaction> {
        match &self.committed {
            Some(selection) => open_transactions(&self.cluster, selection).await,
            None => Vec::new(),
        }
    }

    /// For a read that ends at the last stable offsets of now.
    pub async fn report_transactions(&self) {
        self.transactions().await.iter().for_each(report);
    }

    /// Repeats the warnings only if there are more than before.
    pub fn report_filter(&mut self, filter: &Filter) {
        let warnings = filter.warnings();
        if warnings.len() > self.filter_warnings {
            self.filter_warnings = warnings.len();
            output::warn(&warnings);
        }
    }

    /// For a read that waits for new records.
    pub async fn report_when_due(&mut self, filter: &Filter) {
        if Instant::now() < self.due {
            return;
        }
        self.due = Instant::now() + INTERVAL;
        self.report_filter(filter);
        let earlier = std::mem::take(&mut self.open);
        for open in self.transactions().await {
            let same = earlier
                .iter()
                .find(|(other, _)| other.stops.first() == open.stops.first());
            if let Some((_, false)) = same {
                report(&open);
            }
            self.open.push((open, same.is_some()));
        }
    }
}

fn report(open: &OpenTransaction) {
    output::warn(&[format!("{open}. Pass --uncommitted to read them")]);
}
