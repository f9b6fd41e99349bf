//! Subscriptions by regular expression. As in Kafka, the syntax is RE2/J's, and the whole topic name must match.

use super::{Catalog, Matched};
use crate::Now;
use crate::re2::{Alphabet, Error, Pattern};

/// Limits counted repetitions, and with them the time per byte of a topic name.
const EXPANSION_BYTES_MAX: usize = 256 << 10;

pub(super) fn resolve(text: &str, catalog: &dyn Catalog, now: Now) -> Result<Matched, Error> {
    let pattern = Pattern::compile(text, Alphabet::Ascii, EXPANSION_BYTES_MAX)?;
    Ok(Matched {
        catalog_version: catalog.version(),
        topics: catalog.topics_matching(&|name| pattern.matches(name)),
        timestamp_ms: now.wall_ms,
    })
}

/// Escapes the text between `\Q` and `\E`, which RE2 supports and the regex crate does not. [`Pattern`] handles
/// the whole dialect; this function remains because it is part of the released API.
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
