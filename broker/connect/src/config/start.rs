//! `ottla.start.from`: where a topic-partition begins that has no committed offset.

use std::collections::HashMap;

use crate::time::{Zone, parse_iso};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    Earliest,
    Latest,
    /// The first record that is not older, in milliseconds since 1970.
    TimeMs(i64),
    /// Of these topic-partitions; others as `auto.offset.reset` says.
    Offsets(HashMap<(String, i32), i64>),
}

impl std::str::FromStr for Start {
    type Err = String;

    fn from_str(text: &str) -> Result<Start, String> {
        match text {
            "earliest" => return Ok(Start::Earliest),
            "latest" => return Ok(Start::Latest),
            _ => {}
        }
        if let Some(ms) = parse_iso(text, Zone::UTC) {
            return Ok(Start::TimeMs(ms));
        }
        let mut offsets = HashMap::new();
        for part in text.split(',').map(str::trim) {
            let (place, offset) = entry(part).ok_or_else(|| {
                format!(
                    "{part} is not one of earliest, latest, a time like 2026-03-01T12:00Z, topic:partition:offset"
                )
            })?;
            if offsets.insert(place, offset).is_some() {
                return Err(format!("{part}: the topic-partition occurs twice"));
            }
        }
        Ok(Start::Offsets(offsets))
    }
}

fn entry(text: &str) -> Option<((String, i32), i64)> {
    let mut parts = text.split(':');
    let topic = parts.next().filter(|t| !t.is_empty())?;
    let partition = parts.next()?.parse().ok().filter(|p| *p >= 0)?;
    let offset = parts.next()?.parse().ok().filter(|o| *o >= 0)?;
    let whole = parts.next().is_none();
    whole.then(|| ((topic.to_owned(), partition), offset))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_offsets_and_names() {
        let start = |text: &str| text.parse::<Start>();
        assert_eq!(start("earliest"), Ok(Start::Earliest));
        assert_eq!(start("1970-01-01T00:00:01Z"), Ok(Start::TimeMs(1000)));
        let offsets = [(("a.b".to_owned(), 0), 7), (("c".to_owned(), 11), 0)];
        assert_eq!(start("a.b:0:7, c:11:0"), Ok(Start::Offsets(offsets.into())));
        for wrong in [
            "",
            "now",
            "a:0",
            "a:0:-1",
            "a:x:1",
            "a:0:1:2",
            "a:0:1,a:0:2",
            ":0:1",
        ] {
            assert!(start(wrong).is_err(), "{wrong}");
        }
    }
}
