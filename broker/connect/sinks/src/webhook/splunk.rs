//! Splunk's HTTP Event Collector (HEC): its event objects, its token and its response codes.

use std::ops::Range;

use ottla_connect::config::Settings;
use ottla_connect::converter::json_pieces::{sequence, text};
use ottla_connect::data::{Schema, SinkRecord, Typed, Unit, Value};
use ottla_connect::error::ConnectError;
use ottla_connect_sdk::clients::http::Answer;
use ottla_connect_sdk::sinks::in_flight::content::{self, Fields, text_of};
use reqwest::header::HeaderValue;

use super::deliver::{self, Verdict};

pub const EVENT_PATH: &str = "/services/collector/event";
pub const TOKEN: &str = "ottla.splunk.token";
const TIME_FIELD: &str = "ottla.splunk.time.field";
/// The years 2001 to 2286 in seconds, which is Splunk's own unit. As milliseconds, these are a few months of 1970.
const SECONDS: Range<f64> = 1e9..1e10;
const SECOND: i128 = 1_000_000_000;
/// The year 10000. A later time is a number in a finer unit than its schema says.
const END: i128 = 253_402_300_800 * SECOND;

/// Refuses keys of the webhook sink that contradict the format.
pub fn check(settings: &Settings) -> Result<(), ConnectError> {
    let is_set = |key: &&str| settings.text(key).is_some_and(|text| !text.is_empty());
    if let Some(key) = ["batch.prefix", "batch.separator", "batch.suffix"]
        .into_iter()
        .find(is_set)
    {
        return Err(ConnectError::config(format!(
            "{key} cannot be set with ottla.body.format=splunk, which sends one event per line"
        )));
    }
    if settings.secret("http.headers.authorization").is_some() {
        return Err(ConnectError::config(format!(
            "with ottla.body.format=splunk, set {TOKEN} instead of http.headers.authorization"
        )));
    }
    Ok(())
}

pub fn authorization(settings: &Settings) -> Result<HeaderValue, ConnectError> {
    let given = settings.secret(TOKEN).map_or("", |s| s.reveal().trim());
    let token = given.strip_prefix("Splunk ").unwrap_or(given);
    if token.is_empty() {
        return Err(ConnectError::config(format!(
            "ottla.body.format=splunk needs {TOKEN}"
        )));
    }
    let mut value = HeaderValue::from_bytes(format!("Splunk {token}").as_bytes())
        .map_err(|_| ConnectError::config(format!("{TOKEN} is not a valid header value")))?;
    value.set_sensitive(true);
    Ok(value)
}

/// The object around each event.
#[derive(Clone, Debug)]
pub struct Envelope {
    /// Those of host, source, sourcetype and index that are set.
    metadata: Vec<(&'static str, String)>,
    time_field: Option<String>,
    indexed_fields: Vec<String>,
}

impl Envelope {
    pub fn of(settings: &Settings) -> Envelope {
        let given = |key: &str| {
            let text = settings.text(key).filter(|text| !text.is_empty());
            text.map(str::to_owned)
        };
        let metadata = ["host", "source", "sourcetype", "index"]
            .into_iter()
            .filter_map(|name| Some((name, given(&format!("ottla.splunk.{name}"))?)));
        Envelope {
            metadata: metadata.collect(),
            time_field: given(TIME_FIELD),
            indexed_fields: settings.list("ottla.splunk.fields").to_vec(),
        }
    }

    pub fn write(&self, record: &SinkRecord, out: &mut Vec<u8>) -> Result<(), ConnectError> {
        out.extend_from_slice(b"{\"event\":");
        event(record, out)?;
        let mut fields = Fields::of(record);
        let time = match &self.time_field {
            Some(path) => Some(field_time(
                fields.required_described(TIME_FIELD, path)?,
                path,
            )?),
            None => {
                let ms = record.timestamp.filter(|ms| *ms >= 0);
                ms.map(|ms| i128::from(ms) * Unit::Millis.nanos())
            }
        };
        if let Some(nanos) = time {
            let unit = Unit::of(nanos);
            let (fraction, digits) = (nanos % SECOND / unit.nanos(), unit.digits());
            let member = format!(",\"time\":{}.{fraction:0digits$}", nanos / SECOND);
            out.extend_from_slice(member.as_bytes());
        }
        for (name, template) in &self.metadata {
            out.extend_from_slice(format!(",\"{name}\":").as_bytes());
            text(&template.replace("${topic}", &record.topic), out);
        }
        let indexed = self.indexed_fields.iter();
        let indexed: Vec<_> = indexed
            .filter_map(|path| Some((path, fields.get(path)?.into_owned())))
            .collect();
        if !indexed.is_empty() {
            out.extend_from_slice(b",\"fields\":");
            sequence(b"{}", indexed.iter(), out, |(path, value), out| {
                text(path, out);
                out.push(b':');
                indexed_field(value, out)
            })?;
        }
        out.push(b'}');
        Ok(())
    }
}

fn event(record: &SinkRecord, out: &mut Vec<u8>) -> Result<(), ConnectError> {
    let line = match &record.value.value {
        Value::Null => "",
        Value::String(line) => line,
        Value::Bytes(bytes) => std::str::from_utf8(bytes).map_err(|_| {
            ConnectError::data("the value is not valid UTF-8, which a Splunk event must be")
        })?,
        _ => return content::json(&record.value, out),
    };
    if line.is_empty() {
        return Err(ConnectError::data(
            "the value is null or empty, and Splunk accepts no blank event",
        ));
    }
    text(line, out);
    Ok(())
}

/// Nanoseconds since 1970.
fn field_time(
    (schema, value): (Option<&Schema>, &Value),
    path: &str,
) -> Result<i128, ConnectError> {
    let is_seconds = || {
        let number = value.to_text().and_then(|text| text.parse::<f64>().ok());
        number.is_some_and(|number| SECONDS.contains(&number))
    };
    let time = Typed::of(schema, value).ok().and_then(|time| match time {
        Typed::Plain(_) | Typed::Decimal(_) if is_seconds() => Some(time.epoch_nanos()? * 1000),
        time => time.epoch_nanos(),
    });
    let time = time.filter(|nanos| (0..END).contains(nanos));
    time.ok_or_else(|| {
        ConnectError::data(format!(
            "{TIME_FIELD}: the field {path} is not a time in the years 1970 to 9999: a timestamp, a date, epoch seconds, milliseconds or ISO 8601"
        ))
    })
}

/// HEC rejects nested objects here, so everything becomes a string or an array of strings.
fn indexed_field(value: &Value, out: &mut Vec<u8>) -> Result<(), ConnectError> {
    let string = |value: &Value, out: &mut Vec<u8>| text_of(value).map(|s| text(&s, out));
    match value {
        Value::Array(items) => sequence(b"[]", items.iter(), out, string),
        other => string(other, out),
    }
}

/// What the response to a request with this many events means, and the reason for a message.
pub fn verdict(answer: &Answer, events: usize) -> (Verdict, String) {
    let body: serde_json::Value = serde_json::from_slice(&answer.body).unwrap_or_default();
    let fatal = |hint: &str| (Verdict::Never, format!("{}; {hint}", answer.reason()));
    let found = match (deliver::verdict(answer.status), body["code"].as_u64()) {
        // 24 and 25 warn of a queue that is filling up.
        (Verdict::Taken, Some(0 | 24 | 25)) => Verdict::Taken,
        (Verdict::Taken, _) => {
            return fatal("this is not the response of Splunk's event endpoint");
        }
        (Verdict::Again, _) => Verdict::Again,
        (_, Some(1..=4 | 16 | 21 | 22)) => return fatal("check ottla.splunk.token"),
        (_, Some(7)) => return fatal("check that the token may write to ottla.splunk.index"),
        (_, Some(10 | 11 | 14)) => {
            return fatal("indexer acknowledgment is not supported: disable it for the token");
        }
        (Verdict::Refused, Some(5 | 6 | 12 | 13 | 15)) => {
            let index = body["invalid-event-number"].as_u64();
            let index = index.filter(|index| *index < events as u64);
            index.map_or(Verdict::Refused, |i| Verdict::RefusedAt(i as usize))
        }
        // An unknown code is no reason to skip a record.
        (Verdict::Refused, Some(_)) if answer.status != 413 => Verdict::Never,
        (other, _) => other,
    };
    (found, answer.reason())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn of(status: u16, body: impl Into<Vec<u8>>, events: usize) -> Verdict {
        let answer = Answer {
            status,
            headers: Default::default(),
            body: body.into().into(),
        };
        verdict(&answer, events).0
    }

    #[test]
    fn a_time_can_be_in_seconds_or_milliseconds() {
        for (value, ms) in [
            (Value::Int64(1_767_261_600), 1_767_261_600_000),
            (Value::Float64(1_767_261_600.023), 1_767_261_600_023),
            (Value::Int64(1_767_261_600_023), 1_767_261_600_023),
        ] {
            assert_eq!(field_time((None, &value), "at").ok(), Some(ms * 1_000_000));
        }
    }

    #[test]
    fn every_documented_code_has_its_handling() {
        for (status, codes, expected) in [
            (200, &[0, 24, 25][..], Verdict::Taken),
            (200, &[17], Verdict::Never),
            (400, &[5, 6, 12, 13, 15], Verdict::RefusedAt(1)),
            (400, &[7, 10, 11, 14, 16, 21, 22, 99], Verdict::Never),
            (401, &[2, 3], Verdict::Never),
            (403, &[1, 4], Verdict::Never),
            (429, &[26, 27], Verdict::Again),
            (500, &[8], Verdict::Again),
            (503, &[9, 18, 19, 20, 23], Verdict::Again),
        ] {
            for code in codes {
                let body = format!(r#"{{"text":"t","code":{code},"invalid-event-number":1}}"#);
                assert_eq!(of(status, body, 2), expected, "{code}");
            }
        }
        assert_eq!(of(200, "<html>Log in</html>", 2), Verdict::Never);
        assert_eq!(of(413, "<html>Too large</html>", 2), Verdict::Refused);
        assert_eq!(of(400, r#"{"code":6}"#, 2), Verdict::Refused);
        let beyond = r#"{"code":6,"invalid-event-number":2}"#;
        assert_eq!(of(400, beyond, 2), Verdict::Refused);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn no_response_names_an_event_outside_the_request(
            status in prop_oneof![Just(200u16), Just(400), 100..600u16],
            (code, number, events) in (0..30u8, -3..30i64, 1..20usize),
            at in 0..50usize,
            noise in prop::collection::vec(any::<u8>(), 0..3),
            arbitrary in any::<Vec<u8>>(),
        ) {
            let mut mutated = format!(r#"{{"text":"Invalid data","code":{code},"invalid-event-number":{number}}}"#).into_bytes();
            mutated.splice(at..at + noise.len(), noise);
            for body in [mutated, arbitrary] {
                match of(status, body, events) {
                    Verdict::RefusedAt(index) => prop_assert!(index < events),
                    Verdict::Taken => prop_assert_eq!(status / 100, 2),
                    _ => {}
                }
            }
        }
    }
}
