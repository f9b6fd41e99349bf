//! What config providers have given, so that no message shows it: not in answers, statuses, dead letters or logs.
//!
//! One list for the process: a client's library or a sink may say anything of what it was told, and the log does not
//! know whose message it writes.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Mutex, RwLock};

use ottla_connect::config::HIDDEN;
use ottla_connect::config::providers::Resolved;
use ottla_connect::error::ConnectError;
use regex::bytes::Regex as BytesRegex;
use regex::{Regex, RegexBuilder};

/// What is shorter is a number or a switch rather than a secret, and would be found everywhere.
const SECRET_BYTES_MIN: usize = 6;
/// What is longer is a schema or a certificate, of which no message has all.
const SECRET_BYTES_MAX: usize = 4096;
/// A part of a secret that a message may have alone: the host of what was meant as a URL, say.
const PART_BYTES_MIN: usize = 8;
/// Parts of a URL besides its host may be keys, as those of webhooks are.
const URL_PART_BYTES_MIN: usize = 16;
/// Whoever may check configurations must not fill the memory with them.
const SECRETS_MAX: usize = 10_000;
/// Keys that say where something is, which messages must be free to say.
const PLACES: &[&str] = &["bootstrap.servers", "listeners", "rest.advertised"];

/// The directory of the files that a provider has copied from S3. Their paths are not secret.
pub(crate) const IMPORTS: &str = "ottla-s3-imports";

/// The endings of keys that name something. Other connectors and the broker use the same words.
const NAMES: &[&str] = &[
    "topic",
    "topics",
    "topic.name",
    "topics.regex",
    "topics.dir",
    "bucket.name",
    "region",
    "index",
    "group.id",
    "override.client.id",
    "class",
    "converter",
    "field",
    "fields",
    "field.name",
    "type",
    "format",
    "mechanism",
    "protocol",
    "username",
];

static KNOWN: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
static PATTERN: RwLock<Option<(Regex, BytesRegex)>> = RwLock::new(None);

/// From here on these values are hidden.
pub fn remember(resolved: &Resolved) {
    let given = resolved.given();
    let given = given.filter(|(key, _)| !PLACES.iter().any(|place| key.contains(place)));
    let given = given.filter(|(key, value)| !is_name(key) && !value.contains(IMPORTS));
    remember_parts(given.flat_map(|(_, value)| parts(value)));
}

/// Hides these texts from here on.
#[doc(hidden)]
pub fn remember_parts(parts: impl Iterator<Item = String>) {
    let mut known = KNOWN.lock().expect("no panic while it is held");
    let before = known.len();
    for part in parts {
        if known.len() < SECRETS_MAX {
            known.insert(part);
        }
    }
    if known.len() == before {
        return;
    }
    if known.len() == SECRETS_MAX {
        tracing::warn!(
            "messages hide at most {SECRETS_MAX} secrets; restart the worker so that they hide new ones"
        );
    }
    // Of those that begin alike the longest is to be found.
    let mut all: Vec<&String> = known.iter().collect();
    all.sort_by_key(|part| std::cmp::Reverse(part.len()));
    let all: Vec<String> = all.into_iter().map(|part| regex::escape(part)).collect();
    let pattern = all.join("|");
    // A host is written in lower case, however it was given.
    let mut text = RegexBuilder::new(&pattern);
    let mut bytes = regex::bytes::RegexBuilder::new(&pattern);
    let text = text.case_insensitive(true).size_limit(usize::MAX).build();
    let bytes = bytes.case_insensitive(true).size_limit(usize::MAX).build();
    let built = (text.expect("escaped text"), bytes.expect("escaped text"));
    *PATTERN.write().expect("no panic while it is held") = Some(built);
}

/// What to look for: the value, how JSON has it, and what may be told of it alone.
fn parts(value: &str) -> Vec<String> {
    let value = value.trim();
    let is_place = value.parse::<IpAddr>().is_ok() || value.parse::<SocketAddr>().is_ok();
    if !(SECRET_BYTES_MIN..=SECRET_BYTES_MAX).contains(&value.len()) || is_place {
        return Vec::new();
    }
    let json = serde_json::to_string(value).expect("text is JSON");
    let mut parts = vec![value.to_owned(), json[1..json.len() - 1].to_owned()];
    let cut = |text: &str, least: usize| -> Vec<String> {
        let pieces = text.split(['/', '?', '#', '@', ':', '&', '=', ',']);
        let long = pieces.filter(|piece| piece.len() >= least);
        long.map(str::to_owned).collect()
    };
    match reqwest::Url::parse(value) {
        Ok(url) if url.has_host() => {
            // The host may be told; all of the URL may not.
            if url.path() == "/" && url.query().is_none() && url.password().is_none() {
                return Vec::new();
            }
            parts.extend(url.password().map(str::to_owned));
            parts.extend(cut(url.path(), URL_PART_BYTES_MIN));
            parts.extend(cut(url.query().unwrap_or_default(), URL_PART_BYTES_MIN));
        }
        // A document has words that are nobody's secret.
        _ if value.contains(char::is_whitespace) || value.contains('{') => {}
        _ => parts.extend(cut(value, PART_BYTES_MIN)),
    }
    parts.retain(|part| part.len() >= SECRET_BYTES_MIN);
    parts
}

/// The text without secrets.
pub fn hide(text: &str) -> Cow<'_, str> {
    let pattern = PATTERN.read().expect("no panic while it is held");
    match &*pattern {
        Some((pattern, _)) => Cow::Owned(pattern.replace_all(text, regex::NoExpand(HIDDEN)).into()),
        None => Cow::Borrowed(text),
    }
}

/// For a message about this configuration: also hides the names that its providers gave, which may be misplaced secrets.
pub fn hide_resolved(resolved: &Resolved, text: &str) -> String {
    let names = resolved.given().filter(|(key, _)| is_name(key));
    names
        .flat_map(|(_, value)| parts(value))
        .fold(hide(text).into_owned(), |text, part| {
            text.replace(&part, HIDDEN)
        })
}

fn is_name(key: &str) -> bool {
    NAMES.iter().any(|name| key.ends_with(name))
}

/// The error and its causes without secrets.
pub fn hide_error(mut error: ConnectError) -> ConnectError {
    error.message = hide(&error.message).into_owned();
    error.cause = error.cause.map(|cause| Box::new(hide_error(*cause)));
    error
}

/// Where a log goes, without secrets. A line is written at once.
pub struct Hiding<W>(pub W);

impl<W: Write> Write for Hiding<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let pattern = PATTERN.read().expect("no panic while it is held");
        match &*pattern {
            Some((_, pattern)) => {
                let hidden = pattern.replace_all(line, regex::bytes::NoExpand(HIDDEN.as_bytes()));
                self.0.write_all(&hidden)?;
            }
            None => self.0.write_all(line)?,
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use ottla_connect::config::Props;
    use ottla_connect::config::providers::{Lookup, Providers};

    use super::*;

    struct Given(&'static str);

    impl Lookup for Given {
        fn environment(&self, _: &str) -> Option<String> {
            Some(self.0.to_owned())
        }
        fn file(&self, _: &str) -> Result<String, String> {
            Err("there is none".into())
        }
    }

    fn given(key: &str, value: &'static str) {
        let props = Props::from_iter([(key.to_owned(), "${env:X}".to_owned())]);
        let resolved = Providers::default().resolve(&props, &Given(value));
        remember(&resolved.expect("it is given"));
    }

    #[test]
    fn no_message_shows_what_a_provider_gave() {
        given("a", "wJalrXUtnFEMI/K7MDENG+bPxRfiCY\"KEY");
        given(
            "b",
            "https://hooks.example.com/services/T0123456789abcdefgh?x=1",
        );
        given("c", "http://s3.example.com:8333");
        given("d", "true");
        given("topics", "payments");
        assert_eq!(hide("b.payments"), "b.payments");
        given("bootstrap.servers", "kafka-0.kafka:9092");
        for (text, expected) in [
            ("no host wjalrxutnfemi: gone", "no host [hidden]: gone"),
            ("x=wJalrXUtnFEMI/K7MDENG+bPxRfiCY\"KEY.", "x=[hidden]."),
            (
                "hooks.example.com: /services/T0123456789abcdefgh",
                "hooks.example.com: /services/[hidden]",
            ),
            (
                "s3.example.com:8333 is not true to kafka-0.kafka:9092",
                "s3.example.com:8333 is not true to kafka-0.kafka:9092",
            ),
        ] {
            assert_eq!(hide(text), expected);
            let mut log = Vec::new();
            write!(Hiding(&mut log), "{text}").expect("a Vec takes all");
            assert_eq!(log, expected.as_bytes());
        }
        let json = r#"{"message":"wJalrXUtnFEMI/K7MDENG+bPxRfiCY\"KEY"}"#;
        assert_eq!(hide(json), r#"{"message":"[hidden]"}"#);
        let cause = ConnectError::data("K7MDENG+bPxRfiCY\"KEY");
        let error = hide_error(ConnectError::config("bad").because(cause));
        assert_eq!(error.to_string(), "bad: [hidden]");
    }
}
