//! Applies the blame policy to the items of a bulk response.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use ottla_connect::config::{Props, Settings};
use ottla_connect::data::RawRecord;
use ottla_connect_sdk::base::system::now_ms;
use ottla_connect_sdk::sinks::blame::{Decision, Policy, Rejection, Streaks, Suspect, is_dominant};
use serde_json::Value;

use super::document::Indexes;
use super::response::Verdict;

/// Retries of a record that may not be at fault, unless `max.retries` is lower.
const RETRIES: u32 = 5;
/// Retries after a [`Verdict::MappingConflict`]. A race ends with one mapping update, and a bad document delays its batch
/// for all of them.
const MAPPING_CONFLICT_RETRIES: u32 = 3;

/// The server's default of `index.mapping.total_fields.limit`.
const DEFAULT_FIELD_LIMIT: usize = 1000;

/// Retired indexes accept nothing, so they share a streak that ends with the request or with any accepted record.
const RETIRED: &str = "";

/// What an item says about its index.
#[derive(Clone, Copy)]
pub enum Evidence {
    Accepted,
    /// With the number of its retries.
    Rejected(Suspect, u32),
    /// The same for the retry of a suspect record. It joins no streak, because the request lacks the accepted records
    /// that were between the rejected ones.
    RejectedAgain(u32),
    None,
}

impl Evidence {
    /// A rejection for the record's content.
    pub fn of_record(retries: u32) -> Evidence {
        match retries {
            0 => Evidence::Rejected(Suspect::Record, 0),
            _ => Evidence::RejectedAgain(retries),
        }
    }
}

pub struct Rejections {
    pub policy: Policy,
    pub has_dead_letters: bool,
    streaks: Mutex<Streaks>,
    has_timestamp_router: bool,
    /// With that transform: the latest timestamp of each topic, and its index.
    current: Mutex<HashMap<Arc<str>, (i64, String)>>,
}

impl Rejections {
    pub fn new(settings: &Settings, props: &Props) -> Rejections {
        let text = |key: &str| props.get(key).map_or("", |value| value.trim());
        let is_router = |name: &str| {
            let class = text(&format!("transforms.{}.type", name.trim()));
            class.rsplit('.').next() == Some("TimestampRouter")
        };
        Rejections {
            policy: Policy::of(settings, RETRIES.min(settings.long("max.retries") as u32)),
            has_dead_letters: text("errors.tolerance").eq_ignore_ascii_case("all")
                && !text("errors.deadletterqueue.topic.name").is_empty(),
            streaks: Mutex::default(),
            has_timestamp_router: text("transforms").split(',').any(is_router),
            current: Mutex::default(),
        }
    }

    /// The record goes to this index.
    pub fn note_index(&self, record: &RawRecord, index: &str) {
        if self.has_timestamp_router
            && let Some(time) = record.timestamp.filter(|time| *time <= now_ms())
        {
            let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
            let latest = current.entry(record.topic.clone()).or_default();
            if time > latest.0 {
                *latest = (time, index.to_owned());
            }
        }
    }

    /// Whether the record's index is named after a period that has ended.
    pub fn is_late(&self, record: &RawRecord, index: &str, indexes: &Indexes) -> bool {
        let index_at = |time| indexes.index(&record.topic, time).ok();
        let current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        index_at(record.timestamp) != index_at(Some(now_ms()))
            || current
                .get(&record.topic)
                .is_some_and(|(time, name)| name != index && Some(*time) > record.timestamp)
    }

    /// What becomes of an item, if it was rejected. `counted` is its result of [`Self::count`].
    pub fn judge(
        &self,
        verdict: Verdict,
        evidence: Evidence,
        counted: Option<Rejection>,
    ) -> Option<(Decision, Rejection)> {
        let rejection = match evidence {
            Evidence::RejectedAgain(retries) => Rejection {
                suspect: Suspect::Record,
                retries,
                alike: 0,
            },
            _ => counted?,
        };
        let may_be_race =
            verdict == Verdict::MappingConflict && rejection.retries < MAPPING_CONFLICT_RETRIES;
        match self.policy.judge(rejection) {
            Decision::Skip if may_be_race => Some((Decision::Retry, rejection)),
            decision => Some((decision, rejection)),
        }
    }

    /// Takes the items of a request with their indexes, and returns the rejections by position. All rejections of one
    /// streak have its full length, so that its first records are not skipped either.
    pub fn count(&self, items: &[(&str, Evidence)]) -> HashMap<usize, Rejection> {
        let mut streaks = self.streaks.lock().unwrap_or_else(PoisonError::into_inner);
        let (mut attempt, mut rejections) = (streaks.clone(), HashMap::new());
        for (at, &(index, evidence)) in items.iter().enumerate() {
            match evidence {
                Evidence::Accepted => {
                    attempt.accepted(index);
                    attempt.accepted(RETIRED);
                }
                Evidence::Rejected(suspect, retries) => {
                    let alike = attempt.rejected(streak(index, suspect));
                    rejections.insert(
                        at,
                        Rejection {
                            suspect,
                            retries,
                            alike,
                        },
                    );
                }
                Evidence::RejectedAgain(_) | Evidence::None => {}
            }
        }
        if rejections.is_empty() {
            *streaks = attempt;
            return rejections;
        }
        let is_counted = |found: &Rejection| {
            found.suspect != Suspect::Either && self.policy.judge(*found) == Decision::Skip
        };
        let mut lengths = HashMap::new();
        for (at, &(index, evidence)) in items.iter().enumerate().rev() {
            if let Some(rejection) = rejections.get_mut(&at) {
                // Its streak was short. The retry only lacks the accepted records that were in between.
                if rejection.suspect == Suspect::Either && rejection.retries > 0 {
                    rejection.alike = 1;
                    continue;
                }
                rejection.alike = *lengths
                    .entry(streak(index, rejection.suspect))
                    .or_insert(rejection.alike);
            } else if matches!(evidence, Evidence::Accepted) {
                lengths.remove(index);
                lengths.remove(RETIRED);
            }
        }
        count_dominant(items, &mut rejections);
        for (at, &(index, evidence)) in items.iter().enumerate() {
            if matches!(evidence, Evidence::Accepted) {
                streaks.accepted(index);
            } else if rejections.get(&at).is_some_and(is_counted) {
                streaks.rejected(index);
            }
        }
        rejections
    }
}

/// Joins the streaks of an index that rejects most of its documents in a request.
fn count_dominant(items: &[(&str, Evidence)], rejections: &mut HashMap<usize, Rejection>) {
    let mut counts = HashMap::<&str, (usize, usize)>::new();
    for (index, evidence) in items {
        let (rejected, all) = counts.entry(*index).or_default();
        *rejected += usize::from(matches!(evidence, Evidence::Rejected(Suspect::Record, _)));
        *all += 1;
    }
    for (at, rejection) in rejections {
        let (rejected, all) = counts[items[*at].0];
        if is_dominant(rejected, all) {
            rejection.alike = rejection.alike.max(rejected);
        }
    }
}

fn streak(index: &str, suspect: Suspect) -> &str {
    match suspect {
        Suspect::Either => RETIRED,
        _ => index,
    }
}

/// Whether the error is about the field limit, and the document alone exceeds both that and the server's default.
pub fn is_too_wide(document: &[u8], error: &str) -> bool {
    let limit = error
        .split_once("Limit of total fields [")
        .and_then(|(_, rest)| rest.split_once(']')?.0.parse::<usize>().ok());
    limit.is_some_and(|limit| {
        let document = serde_json::from_slice(document).unwrap_or_default();
        fields_below(vec![&document]) > limit.max(DEFAULT_FIELD_LIMIT)
    })
}

/// How many fields dynamic mapping creates below a field with these values. A string has a keyword field.
fn fields_below(mut values: Vec<&Value>) -> usize {
    let (mut fields, mut has_keyword) = (HashMap::<&str, Vec<&Value>>::new(), false);
    while let Some(value) = values.pop() {
        has_keyword |= value.is_string();
        values.extend(value.as_array().into_iter().flatten());
        for (name, inner) in value.as_object().into_iter().flatten() {
            fields.entry(name).or_default().push(inner);
        }
    }
    usize::from(has_keyword) + fields.len() + fields.into_values().map(fields_below).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use ottla_connect::config::classes::Vendor;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_document_that_no_usual_index_holds_is_blamed_for_the_field_limit() {
        let wide = |count: usize| Value::from_iter((0..count).map(|n| (n.to_string(), "text")));
        for (document, limit, expected) in [
            (wide(501), 1000, true),
            (wide(501), 2000, false),
            (wide(20), 10, false),
            (json!({"list": [wide(400), wide(400)]}), 1000, false),
        ] {
            let error = format!("Limit of total fields [{limit}] has been exceeded");
            assert_eq!(
                is_too_wide(document.to_string().as_bytes(), &error),
                expected
            );
        }
    }

    #[test]
    fn records_stop_a_task_only_if_many_come_together() {
        let props = Props::from_iter([("connection.url".to_owned(), "127.0.0.1".to_owned())]);
        let rejections = Rejections::new(
            &super::super::settings(Vendor::Aiven, &props).unwrap(),
            &props,
        );
        let late = |retries| ("yesterday", Evidence::Rejected(Suspect::Either, retries));
        let [bad, good] = [Evidence::Rejected(Suspect::Record, 0), Evidence::Accepted]
            .map(|evidence| ("today", evidence));
        for (items, expected) in [
            ([bad, good].repeat(150), Decision::Skip),
            ([bad, bad, bad, bad, good].repeat(24), Decision::Skip),
            ([bad, bad, bad, bad, good].repeat(25), Decision::Stop),
            (
                [late(0), ("today", Evidence::Accepted)].repeat(150),
                Decision::Retry,
            ),
            (vec![late(RETRIES); 150], Decision::Skip),
            (vec![late(0); 99], Decision::Retry),
            (vec![late(0); 100], Decision::Stop),
        ] {
            assert_eq!(
                rejections.policy.judge(rejections.count(&items)[&0]),
                expected
            );
        }
    }
}
