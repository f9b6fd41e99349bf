//! Passes progress from one rule to the next.
//!
//! A rule's output mixes partitions that are at different times. Each row therefore has a header with the time before
//! which all of the rule's partitions have written their rows. When no rows arrive, the next rule reads that time from
//! the first one's committed offsets.

use std::collections::BTreeMap;

use ottla_connect::data::{RawHeader, RawRecord};
use serde::{Deserialize, Serialize};

use crate::sql::fault::Fault;
use crate::sql::task::setup::Setup;

/// Its value is `1,ROW_TIME,COMPLETED,OUTPUT_TOPIC,INPUT_TOPIC,GROUP`.
const HEADER: &str = "__connect.sql.progress";
/// A rule is no longer waited for after this long without progress. It may have been deleted.
pub const PATIENCE_MS: i64 = 15 * 60_000;
/// The status names a rule that has made no progress for this long.
const STALLED_MS: i64 = 30_000;
/// The most rules that a partition waits for.
pub const MAX_SENDERS: usize = 1000;
const MAX_HEADER_BYTES: usize = 1024;

pub fn header(setup: &Setup, output: &str, time: i64, completed: i64) -> RawHeader {
    let (input, group) = (&setup.config.input, &setup.group);
    RawHeader {
        key: HEADER.to_owned(),
        value: Some(format!("1,{time},{completed},{output},{input},{group}").into()),
    }
}

/// Returns the two times and `INPUT_TOPIC,GROUP`. A header that was copied from another topic is ignored.
fn parse<'a>(value: &'a [u8], topic: &str) -> Option<(i64, i64, &'a str)> {
    let text = str::from_utf8(value)
        .ok()
        .filter(|text| text.len() <= MAX_HEADER_BYTES)?;
    let mut fields = text.strip_prefix("1,")?.splitn(4, ',');
    let (time, completed) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
    (fields.next()? == topic).then_some((time, completed, fields.next()?))
}

/// The event time of a row that this rule has written.
pub fn own_row_time(setup: &Setup, record: &RawRecord) -> Option<i64> {
    let header = record.headers.iter().find(|header| header.key == HEADER)?;
    let (time, _, name) = parse(header.value.as_deref()?, &record.topic)?;
    (name.split_once(',')?.1 == setup.group).then_some(time)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Sender {
    /// `i64::MAX` while it has nothing to do.
    completed: i64,
    heard: i64,
}

/// The rules that write to one partition, by `INPUT_TOPIC,GROUP`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Senders(BTreeMap<String, Sender>);

impl Senders {
    /// The time before which all of their rows have been read.
    pub fn completed(&self) -> i64 {
        self.0
            .values()
            .map(|sender| sender.completed)
            .fold(i64::MAX, i64::min)
    }

    pub fn names(&self) -> impl ExactSizeIterator<Item = &String> {
        self.0.keys()
    }

    /// Returns the row's time in the rule that wrote it.
    pub fn observe(&mut self, record: &RawRecord, now: i64) -> Option<i64> {
        let heard = record.timestamp.map_or(now, |timestamp| timestamp.min(now));
        if !self.0.is_empty() {
            self.0
                .retain(|_, sender| heard.saturating_sub(sender.heard) < PATIENCE_MS);
        }
        let header = record.headers.iter().find(|header| header.key == HEADER)?;
        let (time, completed, name) = parse(header.value.as_deref()?, &record.topic)?;
        let sender = Sender { completed, heard };
        if let Some(known) = self.0.get_mut(name) {
            *known = sender;
        } else if self.0.len() < MAX_SENDERS {
            self.0.insert(name.to_owned(), sender);
        }
        Some(time)
    }

    /// Takes reports from before the records that have been read. A rule whose offsets cannot be read is waited for
    /// until it has written nothing for `quiet_ms`.
    pub fn update(&mut self, reports: &Reports, quiet_ms: i64, now: i64) {
        self.0.retain(|name, sender| match reports.0.get(name) {
            Some(Watched {
                progress: Upstream::Gone,
                ..
            }) => false,
            Some(Watched {
                progress: Upstream::Hidden,
                ..
            }) => {
                if now.saturating_sub(sender.heard) >= quiet_ms {
                    sender.completed = i64::MAX;
                }
                true
            }
            // A row that is newer than the report says more.
            Some(&Watched {
                progress: Upstream::At(completed),
                asked,
                changed,
                ..
            }) if asked > sender.heard => {
                *sender = Sender {
                    completed,
                    heard: changed.max(sender.heard),
                };
                now - changed < PATIENCE_MS
            }
            _ => true,
        });
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Upstream {
    /// The time before which it has written its rows, or `i64::MAX` while it has nothing to do.
    At(i64),
    /// The ACLs hide it.
    Hidden,
    Gone,
}

#[derive(Clone, Copy, Debug)]
struct Watched {
    progress: Upstream,
    asked: i64,
    /// When the rule last committed, or had nothing to do.
    changed: i64,
    stamp: u64,
}

impl Watched {
    fn is_stalled(&self, now: i64) -> bool {
        matches!(self.progress, Upstream::At(_)) && now - self.changed > STALLED_MS
    }
}

/// What the offsets of upstream rules have shown.
#[derive(Clone, Debug, Default)]
pub struct Reports(BTreeMap<String, Watched>);

impl Reports {
    /// Asks about each rule at most once a second, or once a minute if that is denied.
    pub fn refresh<'a>(
        &mut self,
        now: i64,
        names: impl Iterator<Item = &'a String>,
        ask: impl Fn(&str) -> Result<(Upstream, u64), Fault>,
    ) {
        let before = std::mem::take(&mut self.0);
        let mut may_ask = true;
        for name in names {
            if self.0.contains_key(name) {
                continue;
            }
            let mut watched = before.get(name).copied();
            let interval = |known: Watched| {
                if known.progress == Upstream::Hidden {
                    60_000
                } else {
                    1000
                }
            };
            if may_ask && watched.is_none_or(|known| now - known.asked >= interval(known)) {
                let answer = match ask(name) {
                    Err(Fault::Fail(_)) => Ok((Upstream::Hidden, 0)),
                    answer => answer,
                };
                may_ask = answer.is_ok();
                if let Ok((progress, stamp)) = answer {
                    let same = watched
                        .filter(|known| known.stamp == stamp && progress != Upstream::At(i64::MAX));
                    let changed = same.map_or(now, |known| known.changed);
                    watched = Some(Watched {
                        progress,
                        asked: now,
                        changed,
                        stamp,
                    });
                }
            }
            self.0
                .extend(watched.map(|watched| (name.clone(), watched)));
        }
    }

    /// The group of a rule that has work and makes no progress.
    pub fn stalled(&self, now: i64) -> Option<&str> {
        let (name, _) = self.0.iter().find(|(_, watched)| watched.is_stalled(now))?;
        Some(name.split_once(',')?.1)
    }

    pub fn warnings(&self, now: i64) -> impl Iterator<Item = String> {
        self.0.iter().filter_map(move |(name, watched)| {
            let (topic, group) = name.split_once(',')?;
            match watched.progress {
                Upstream::Hidden => Some(format!(
                    "the input comes from the rule with group {group:?}, whose rows can be late after a pause. Allow \
                     Describe on that group and on topic {topic:?}"
                )),
                _ if watched.is_stalled(now) => Some(format!(
                    "the watermark waits for up to {} minutes for the rule with group {group:?}, which writes the input \
                     and makes no progress",
                    PATIENCE_MS / 60_000
                )),
                Upstream::At(_) | Upstream::Gone => None,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mutated_header_is_ignored_or_differs() {
        let value = b"1,17,-25,features,payments,a,b";
        let parsed = parse(value, "features");
        assert_eq!(parsed, Some((17, -25, "payments,a,b")));
        assert_eq!(parse(value, "copy"), None);
        for index in 0..value.len() {
            assert_ne!(parse(&value[..index], "features"), parsed);
            for flip in 1..=u8::MAX {
                let mut mutated = *value;
                mutated[index] ^= flip;
                assert_ne!(parse(&mutated, "features"), parsed);
            }
        }
    }
}
