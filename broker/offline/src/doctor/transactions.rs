//! One partition's aborted index and open transactions, checked against its batches.

use std::iter::Peekable;

use ottla_log::verify::{AbortedRows, Offline};
use ottla_log::{BatchFacts, BatchKind};
use ottla_proto::ids::PartitionId;
use ottla_raft::verify::PartitionEnd;
use ottla_raft::{AbortedTransaction, Transactions, aborted_rows};

use super::report::{Check, Finding};

pub struct TransactionCheck<'a> {
    rows: Peekable<AbortedRows<'a>>,
    /// According to the batches so far.
    seen: Transactions,
    /// Of the first batch. What lies before it is deleted.
    first_offset: i64,
    /// No batch was unreadable or lost, so `seen` is exact from the log start offset on.
    pub is_complete: bool,
}

fn finding(offset: i64, detail: String) -> Finding {
    Finding::new(Check::Index, detail).at(offset, offset)
}

impl<'a> TransactionCheck<'a> {
    pub fn new(store: &'a Offline, id: PartitionId, log_start_offset: i64) -> Self {
        TransactionCheck {
            rows: store.aborted_rows(id, log_start_offset).peekable(),
            seen: Transactions::default(),
            first_offset: i64::MAX,
            is_complete: true,
        }
    }

    /// Takes the next batch between the log start offset and the log end offset.
    pub fn batch(&mut self, facts: &BatchFacts, end: &PartitionEnd) -> Vec<Finding> {
        let offset = facts.base_offset;
        self.first_offset = self.first_offset.min(offset);
        let mut findings = Vec::new();
        self.skip_rows(offset, &mut findings);
        let is_here = |row: &Result<(i64, _), _>| row.as_ref().is_ok_and(|(at, _)| *at == offset);
        let row = self.rows.next_if(is_here).and_then(Result::ok);
        let expected = self.seen.replay(facts).filter(|_| self.is_complete);
        let problem = match row.map(|(_, row)| aborted_rows::decode(&row)) {
            Some(Ok(row)) => self.contradiction(&row, expected, facts, end),
            Some(Err(error)) => Some(error.to_string()),
            None => expected.map(|expected| {
                format!(
                    "the aborted index lacks the transaction of producer {} that begins at offset {}",
                    expected.producer_id, expected.first_offset
                )
            }),
        };
        findings.extend(problem.map(|detail| finding(offset, detail)));
        findings
    }

    fn contradiction(
        &self,
        row: &AbortedTransaction,
        expected: Option<AbortedTransaction>,
        facts: &BatchFacts,
        end: &PartitionEnd,
    ) -> Option<String> {
        let (id, first) = (row.producer_id, row.first_offset);
        let is_abort = matches!(facts.kind, BatchKind::Marker { committed, .. } if !committed);
        if !is_abort || (facts.producer_id, facts.base_offset) != (id, row.marker_offset) {
            return Some(no_marker());
        }
        if row.marker_offset >= end.transactions.aborted_end {
            let aborted_end = end.transactions.aborted_end;
            return Some(format!(
                "the partition state has no aborted transaction from offset {aborted_end} on, but the aborted index does"
            ));
        }
        // Retention and compaction may have removed its first batches.
        if let Some(found) = expected
            .map(|e| e.first_offset)
            .filter(|found| *found < first)
        {
            return Some(format!(
                "the aborted transaction of producer {id} begins at offset {found}, but the aborted index has {first}"
            ));
        }
        let open = self
            .seen
            .oldest()
            .filter(|_| self.is_complete)?
            .first_offset;
        (open < row.stable_offset).then(|| {
            let stable = row.stable_offset;
            format!("the aborted index has last stable offset {stable}, but a transaction is open since {open}")
        })
    }

    /// Passes the rows before `offset`, which no batch has claimed.
    fn skip_rows(&mut self, offset: i64, findings: &mut Vec<Finding>) {
        let is_before =
            |row: &Result<(i64, _), _>| !row.as_ref().is_ok_and(|(at, _)| *at >= offset);
        let mut first = None;
        while let Some(row) = self.rows.next_if(is_before) {
            match row {
                Ok((at, _)) => first = first.or(Some(at)),
                Err(error) => {
                    self.is_complete = false;
                    findings.push(Finding::new(Check::Index, error));
                }
            }
        }
        let first = first.filter(|_| self.is_complete);
        findings.extend(first.map(|at| finding(at, no_marker())));
    }

    pub fn finish(&mut self, end: &PartitionEnd) -> Vec<Finding> {
        let mut findings = Vec::new();
        // Rows beyond the end may belong to a snapshot that is being received.
        let last = end.staged_end.map_or(i64::MAX, |_| end.log_end_offset);
        self.skip_rows(last, &mut findings);
        if !self.is_complete {
            return findings;
        }
        let state = &end.transactions;
        for (id, _) in state
            .iter()
            .chain(self.seen.iter().filter(|(id, _)| state.get(*id).is_none()))
        {
            let [told, found] =
                [state, &self.seen].map(|t| t.get(id).map(|open| open.first_offset));
            if told != found && told.is_none_or(|first| first >= self.first_offset) {
                let [told_text, found_text] = [told, found].map(|first| match first {
                    Some(first) => format!("a transaction open since offset {first}"),
                    None => "no open transaction".to_owned(),
                });
                let detail = format!(
                    "the last stable offset may be wrong: producer {id} has {told_text} in the partition state, but \
                     {found_text} in the batches"
                );
                findings.push(finding(found.or(told).unwrap_or_default(), detail));
            }
        }
        findings
    }
}

fn no_marker() -> String {
    "the aborted index has a row here, but there is no abort marker of its producer".to_owned()
}
