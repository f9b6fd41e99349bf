//! Subscriptions by regular expression. As in Kafka, the syntax is RE2/J's, and the whole topic name must match.

use regex::bytes::{Regex, RegexBuilder};

use super::{Catalog, Matched};
use crate::Now;
use crate::re2::{Alphabet, Error, Pattern};

/// Limits counted repetitions, and with them the time per byte of a topic name.
const EXPANSION_BYTES_MAX: usize = 256 << 10;

pub(super) fn resolve(text: &str, catalog: &dyn Catalog, now: Now) -> Result<Matched, Error> {
    let pattern = Pattern::compile(text, Alphabet::Ascii, EXPANSION_BYTES_MAX)?;
    Ok(matched(&|name| pattern.matches(name), catalog, now))
}

/// For an expression that a group has already. Earlier releases accepted the regex crate's dialect, so one that RE2/J
/// refuses keeps that meaning.
pub(super) fn resolve_stored(text: &str, catalog: &dyn Catalog, now: Now) -> Option<Matched> {
    resolve(text, catalog, now).ok().or_else(|| {
        let regex = compile_as_released(text).ok()?;
        let matches = |name: &str| regex.is_match(name.as_bytes());
        Some(matched(&matches, catalog, now))
    })
}

fn matched(matches: &dyn Fn(&str) -> bool, catalog: &dyn Catalog, now: Now) -> Matched {
    Matched {
        catalog_version: catalog.version(),
        topics: catalog.topics_matching(matches),
        timestamp_ms: now.wall_ms,
    }
}

fn compile_as_released(text: &str) -> Result<Regex, regex::Error> {
    let mut builder = RegexBuilder::new(&format!("^(?:{})$", without_quotes(text)));
    builder.size_limit(EXPANSION_BYTES_MAX);
    // Unicode makes `\w` very large. Only classes such as `\pL` need it.
    match builder.unicode(false).build() {
        Err(regex::Error::Syntax(_)) => builder.unicode(true).build(),
        built => built,
    }
}

/// Escapes the text between `\Q` and `\E`, which RE2 supports and the regex crate does not.
pub fn without_quotes(pattern: &str) -> String {
    let (mut out, mut rest) = (String::new(), pattern);
    while let Some((before, after)) = rest.split_once('\\') {
        out.push_str(before);
        if let Some(quoted) = after.strip_prefix('Q') {
            let (literal, after) = quoted.split_once(r"\E").unwrap_or((quoted, ""));
            out.push_str(&regex::escape(literal));
            rest = after;
        } else {
            let mut chars = after.chars();
            out.push('\\');
            out.extend(chars.next());
            rest = chars.as_str();
        }
    }
    out + rest
}
