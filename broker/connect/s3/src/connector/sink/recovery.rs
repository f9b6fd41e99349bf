//! Continuing after the brokers have lost records or commits.
//!
//! A *series* is an unbroken sequence of a partition's commits. It ends when an operator sets the offset. Within a series
//! no offset is planned twice, so an object of the same series and another plan proves that the brokers have lost something.

use ottla_connect::rotate::Commit;
use ottla_connect::rotate::segments::{Metadata, Origin};
use ottla_connect::sink::{Replaced, Source};

/// An upload id is a series and a counter of this many bits.
const COUNTER_BITS: u32 = 28;
/// A series is [`TAG`] and this many bits.
const RANDOM_BITS: u32 = 24;
/// Tells a series from the random upload ids of release 6d19166e.
const TAG: u64 = 0x07a;
/// Follows the origin in the metadata of a commit that has neither a plan nor a chain.
const FIELD: &str = ",series=";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Series(u64);

impl Series {
    pub fn new(bits: u64) -> Series {
        Series((TAG << RANDOM_BITS) | (bits % (1 << RANDOM_BITS)))
    }

    fn checked(bits: u64) -> Option<Series> {
        (bits >> RANDOM_BITS == TAG).then_some(Series(bits))
    }

    pub fn of_upload(id: u64) -> Option<Series> {
        Series::checked(id >> COUNTER_BITS)
    }

    /// A random upload id in the lower half of the series.
    pub fn first_upload(self) -> u64 {
        (self.0 << COUNTER_BITS) | (rand::random::<u64>() % (1 << (COUNTER_BITS - 1)))
    }

    /// A plan has the series in its upload ids, and that of an audited connector follows from its configuration.
    pub fn add_to(self, commit: &mut Commit) {
        if Origin::parse(&commit.metadata).is_some() {
            commit.metadata += &format!("{FIELD}{:x}", self.0);
        }
    }

    /// The inverse of [`Series::add_to`].
    pub fn take_from(commit: &mut Commit) -> Option<Series> {
        let field = commit.metadata.split_off(commit.metadata.find(FIELD)?);
        Series::checked(u64::from_str_radix(&field[FIELD.len()..], 16).ok()?)
    }
}

/// Whether the log has lost records that were committed or planned.
pub(super) fn is_truncated(
    metadata: &Metadata,
    offset: i64,
    origin: Origin,
    source: &Source,
) -> bool {
    let plan = metadata.segments.first().zip(metadata.segments.last());
    let has_lost_plan = plan.is_some_and(|(first, last)| {
        // Release 6d19166e commits a leader epoch that may end within an intact plan.
        let is_covered = Series::of_upload(last.upload).is_some();
        // Ottla moves an offset back to the end of a recovered log, and keeps its metadata.
        offset < first.first
            || (is_covered && source.intact_end.is_some_and(|end| end <= last.last))
    });
    source.replaced == Some(Replaced::Truncated) || (has_lost_plan && metadata.origin == origin)
}

#[cfg(test)]
mod tests {
    use ottla_connect::rotate::segments::PlannedSegment;

    use super::*;

    #[test]
    fn a_series_is_read_from_uploads_and_from_any_part_of_a_commit() {
        for series in (0..100).map(|_| Series::new(rand::random())) {
            assert_eq!(
                Series::of_upload(series.first_upload() + 1_000_000),
                Some(series)
            );
            let mut commit = Commit {
                offset: 0,
                metadata: Origin::default().to_string(),
            };
            series.add_to(&mut commit);
            for end in 0..commit.metadata.len() {
                let metadata = format!("{}é", &commit.metadata[..end]);
                assert_eq!(
                    Series::take_from(&mut Commit {
                        offset: 0,
                        metadata
                    }),
                    None
                );
            }
            assert_eq!(Series::take_from(&mut commit), Some(series));
            assert_eq!(Origin::parse(&commit.metadata), Some(Origin::default()));
        }
    }

    #[test]
    fn a_plan_is_superseded_only_if_its_records_are_lost() {
        let (own, here) = (Series::new(1).first_upload(), Origin::default());
        let mirror = Origin::of(Some("other"), Some("other"));
        for (upload, offset, origin, intact_end, expected) in [
            (own, 10, here, None, false),
            (own, 10, here, Some(20), false),
            (own, 10, here, Some(19), true),
            (7, 10, here, Some(19), false),
            (7, 5, here, None, true),
            (own, 5, mirror, Some(5), false),
        ] {
            let segment = PlannedSegment {
                first: 10,
                last: 19,
                records: 10,
                clock_ms: 0,
                upload,
                layout: 0,
            };
            let metadata = Metadata {
                segments: vec![segment],
                ..Metadata::default()
            };
            let source = Source {
                intact_end,
                ..Source::default()
            };
            assert_eq!(
                is_truncated(&metadata, offset, origin, &source),
                expected,
                "{offset} {intact_end:?}"
            );
        }
    }
}
