//! Proves from a history that the broker kept its promises, or says where it did not.
//!
//! | rule | meaning |
//! | --- | --- |
//! | lost-write | an acknowledged record is in every later complete read |
//! | unseen | every partition with acknowledged records was read to an end beyond them |
//! | inconsistent-offsets | one (partition, offset) never shows two records, to anyone, ever |
//! | duplicate | one record is never at two offsets |
//! | nonmonotonic-send | records of one producer keep their order in a partition |
//! | foreign | nothing is read that was not sent |
//! | poll-skip | an answer to a fetch has every offset from the one asked for (no compaction here) |
//! | realtime | an acknowledged record is below the high watermark of every read that starts later |
//! | taken-back | what a read showed, acknowledged or not, is there for every read that starts later: records and high watermark |
//! | replicas-differ | when nobody writes any more, complete reads of each replica are the same |
//! | offset-regress | a committed group offset is never lost, moved back, or made up, whoever is a member |
//! | group-split | two members never own one partition in the same generation of a group |
//! | came-back | the last record of a key is what was last written to it: what was deleted or replaced does not come back |
//! | failed-send | no producer is told what must not happen: a lost sequence, an unknown error |
//! | failed-read | no reader is told what must not happen: an offset that was there is out of range |
//! | aborted-read | a `read_committed` consumer or share group gets no record of a transaction that its producer never asked to commit |
//! | uncommitted-read | nor does it get a record before that request, or at or beyond the last stable offset |
//! | torn-transaction | if any record or the offset of a transaction is visible, no read skips a record of it |
//! | not-fenced | a request of a replaced epoch is refused: a delayed EndTxn cannot end the next transaction |
//! | hanging-transaction | in the end, no partition has an open transaction and no group a pending offset |
//! | offset-not-atomic | a stable offset is that of the last committed transaction that sent one |
//! | double-ownership | two members of a KIP-848 group never own one partition at the same time |
//! | lost-record | a share group accepts or rejects every committed record, or delivers it up to the limit |
//! | redelivered | it gets no record again whose accept or reject was confirmed |
//! | double-lock | it gets no record while a member holds its lock, as a later successful acknowledgement proves |
//! | over-limit | no delivery count exceeds the limit |
//! | stuck-share-group | in the end, its start offsets are at the ends of the partitions |
//! | skipped | after a restore, no group offset from before it lies past a new record |
//! | unexpected-error | the clients in `workload` get only errors that they can retry or that fencing explains |

mod groups;
mod keys;
mod records;
mod restores;
mod shares;
#[cfg(test)]
mod tests;
mod transactions;

use std::collections::HashMap;
use std::fmt;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use crate::history::{History, Recorder};
pub use keys::{KeyView, KeyWrite, check_keys};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Rule {
    LostWrite,
    Unseen,
    InconsistentOffsets,
    Duplicate,
    NonmonotonicSend,
    Foreign,
    PollSkip,
    Realtime,
    TakenBack,
    ReplicasDiffer,
    OffsetRegress,
    GroupSplit,
    CameBack,
    FailedSend,
    FailedRead,
    AbortedRead,
    UncommittedRead,
    TornTransaction,
    NotFenced,
    HangingTransaction,
    OffsetNotAtomic,
    DoubleOwnership,
    LostRecord,
    Redelivered,
    DoubleLock,
    OverLimit,
    StuckShareGroup,
    Skipped,
    UnexpectedError,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub rule: Rule,
    pub text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.rule, self.text)
    }
}

/// What the history showed; printed by tests, so that one that saw nothing is noticed.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Summary {
    pub sent_records: u64,
    pub acknowledged_records: u64,
    /// In complete reads.
    pub stored_records: u64,
    pub reads: u64,
    pub commits_acknowledged: u64,
    /// Generations of consumer groups.
    pub generations: u64,
    pub transactions_committed: u64,
    pub transactions_aborted: u64,
    /// Partitions that members of KIP-848 groups were given.
    pub assignments: u64,
    /// Confirmed accepts and rejects of the share group.
    pub shared_records: u64,
}

/// Every broken promise, at most `MAX_VIOLATIONS` for each rule.
pub fn check(history: &History) -> (Summary, Vec<Violation>) {
    let mut found = Findings::default();
    let restored = restores::check(history, &mut found);
    let history = restored.as_ref().unwrap_or(history);
    let mut summary = records::check(history, &mut found);
    groups::check(history, &mut summary, &mut found);
    groups::check_ownership(history, &mut summary, &mut found);
    let transactions = transactions::check(history, &mut summary, &mut found);
    shares::check(history, &transactions, &mut summary, &mut found);
    (summary, found.list)
}

/// Checks every promise; where one is broken, the history is written to a file for a person to read.
pub fn assert_kept(recorder: &Recorder, name: &str) -> Summary {
    let (summary, violations) = recorder.look(check);
    if !violations.is_empty() {
        let file = format!("ottla-history-{name}-{}.txt", std::process::id());
        let path = std::env::temp_dir().join(file);
        let written = recorder.look(|history| write(history, &path));
        let list: Vec<String> = violations.iter().map(Violation::to_string).collect();
        panic!(
            "{summary:?}; history in {} ({written:?}); broken promises:\n{}",
            path.display(),
            list.join("\n")
        );
    }
    summary
}

fn write(history: &History, path: &Path) -> io::Result<()> {
    let mut file = io::BufWriter::new(File::create(path)?);
    let mut events = history.events.iter();
    events.try_for_each(|event| writeln!(file, "{event:?}"))
}

const MAX_VIOLATIONS: usize = 100;

#[derive(Default)]
struct Findings {
    list: Vec<Violation>,
    counts: HashMap<Rule, usize>,
}

impl Findings {
    fn add(&mut self, rule: Rule, text: impl FnOnce() -> String) {
        let count = self.counts.entry(rule).or_default();
        *count += 1;
        if *count <= MAX_VIOLATIONS {
            self.list.push(Violation { rule, text: text() });
        }
    }
}
