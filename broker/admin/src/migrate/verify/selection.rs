//! Which topics and groups are compared.

use ottla_proto::links::LinkStatus;
use regex::Regex;

use super::link::Link;
use crate::migrate::topics::Listing;

pub struct Selection {
    pub topics: Option<Pattern>,
    pub groups: Option<Pattern>,
    /// The patterns then choose among the link's topics and groups.
    pub(super) link: Option<Link>,
}

pub struct Pattern {
    text: String,
    regex: Regex,
}

impl Pattern {
    pub(super) fn new(option: &str, text: &str) -> Result<Pattern, String> {
        let regex = Regex::new(text).and_then(|_| Regex::new(&format!("^(?:{text})$")));
        let regex =
            regex.map_err(|error| format!("{option} is not a regular expression: {error}"))?;
        Ok(Pattern {
            text: text.to_owned(),
            regex,
        })
    }

    /// The alternatives of `a|b\.c`, read as plain names.
    fn names(&self) -> impl Iterator<Item = String> {
        let names = self.text.split('|').filter(|name| !name.is_empty());
        names.map(|name| name.replace("\\.", "."))
    }

    /// Whether the pattern only lists names, all of which exist. Then no hidden topic or group is meant.
    pub fn lists_only(&self, exists: impl Fn(&str) -> bool) -> bool {
        self.names().all(|name| exists(&name))
    }

    /// The pattern, or one of its alternatives, if it matches none of `names`. It is probably misspelt.
    pub fn unmatched(&self, names: &[&str]) -> Option<&str> {
        let is_unmatched = |regex: &Regex| !names.iter().any(|name| regex.is_match(name));
        if is_unmatched(&self.regex) {
            return Some(&self.text);
        }
        // Within brackets, a bar does not separate whole names.
        if self.text.contains(['(', '[']) {
            return None;
        }
        let parts = self.text.split('|').filter(|part| !part.is_empty());
        let mut parts = parts.filter(|part| !names.contains(part));
        parts.find(|part| Pattern::new("", part).is_ok_and(|part| is_unmatched(&part.regex)))
    }

    pub(super) fn matches(&self, name: &str) -> bool {
        self.regex.is_match(name)
    }

    pub fn is_empty(&self) -> bool {
        self.text.is_empty()
    }
}

impl Selection {
    pub fn new(topics: Option<&str>, groups: Option<&str>) -> Result<Selection, String> {
        Ok(Selection {
            topics: topics
                .map(|text| Pattern::new("--topics", text))
                .transpose()?,
            groups: groups
                .map(|text| Pattern::new("--groups", text))
                .transpose()?,
            link: None,
        })
    }

    /// Compares what this link of the target copies, and requires equal topic ids and offsets.
    pub fn of_link(self, status: LinkStatus) -> Result<Selection, String> {
        let link = Some(Link::new(status)?);
        Ok(Selection { link, ..self })
    }

    /// An internal topic counts only if the pattern spells out its name.
    pub fn has_topic(&self, source: &Listing, name: &str) -> bool {
        if let Some(link) = &self.link {
            return link.has_topic(source, name)
                && self.topics.as_ref().is_none_or(|p| p.matches(name));
        }
        match &self.topics {
            None => !source.is_infrastructure(name),
            Some(pattern) if source.is_infrastructure(name) => {
                pattern.names().any(|each| each == name)
            }
            Some(pattern) => pattern.regex.is_match(name),
        }
    }

    pub fn has_group(&self, name: &str) -> bool {
        match &self.groups {
            _ if self
                .link
                .as_ref()
                .is_some_and(|link| !link.groups.matches(name)) =>
            {
                false
            }
            None => !name.starts_with("console-consumer-") && !name.starts_with("__"),
            Some(pattern) => pattern.regex.is_match(name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_infrastructure_is_left_out_and_patterns_match_whole_names() {
        let all = Selection::new(None, None).unwrap();
        let mut source = Listing::default();
        assert!(all.has_topic(&source, "heartbeats"));
        source
            .topics
            .entry("mm2-configs.new.internal".into())
            .or_default();
        for name in [
            "__consumer_offsets",
            "mm2-offsets.old.internal",
            "old.checkpoints.internal",
            "heartbeats",
        ] {
            assert!(!all.has_topic(&source, name), "{name}");
        }
        // MirrorMaker's defaults leave these behind, which must be noticed.
        assert!(
            all.has_topic(&source, "orders-internal")
                && all.has_topic(&source, "_schemas")
                && all.has_group("connect-s3")
        );
        assert!(!all.has_group("console-consumer-1"));
        let some = Selection::new(Some("a|heartbeats|_.*"), Some("")).unwrap();
        assert!(some.has_topic(&source, "a") && some.has_topic(&source, "heartbeats"));
        assert!(
            !some.has_topic(&source, "ab")
                && !some.has_topic(&source, "__consumer_offsets")
                && !some.has_group("g")
        );
        assert!(Selection::new(Some("a)|(b"), None).is_err());
    }

    #[test]
    fn each_alternative_must_match() {
        for (text, expected) in [
            ("ab|c.*", None),
            ("a(b|x|y)", None),
            ("ab|cx", Some("cx")),
            ("ab,cd", Some("ab,cd")),
            ("", Some("")),
        ] {
            let pattern = Pattern::new("--topics", text).unwrap();
            assert_eq!(pattern.unmatched(&["ab", "cd"]), expected);
        }
    }
}
