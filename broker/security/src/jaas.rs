//! JAAS login configuration: the value of `sasl.jaas.config`, and the file that `KAFKA_OPTS` names.
//!
//! Errors give a line number and never quote the input, which contains passwords.

#[cfg(test)]
mod tests;
mod tokens;

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::io::Read;

use self::tokens::{Syntax, Token, Tokens};
use crate::{Lookup, SettingsError};

pub const CONFIG_KEY: &str = "sasl.jaas.config";
const FILE_PROPERTY: &str = "java.security.auth.login.config";
const MAX_FILE_BYTES: u64 = 64 << 20;
const FLAGS: [&str; 4] = ["required", "requisite", "sufficient", "optional"];

/// One login module with its options: `Module required name="value";`.
#[derive(Clone, PartialEq, Eq)]
pub struct Entry {
    /// The Java class name.
    pub module: String,
    options: BTreeMap<String, String>,
}

impl Entry {
    pub fn option(&self, name: &str) -> Option<&str> {
        self.options.get(name).map(String::as_str)
    }

    pub fn options(&self) -> impl Iterator<Item = (&str, &str)> {
        self.options
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()))
    }
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entry")
            .field("module", &self.module)
            .finish_non_exhaustive()
    }
}

/// Parses one or more entries, as in the body of a file's section.
pub fn parse(text: &str) -> Result<Vec<Entry>, SettingsError> {
    let mut tokens = Tokens::new(text, Syntax::Property);
    let mut entries = Vec::new();
    while !tokens.is_at_end()? {
        let module = tokens.text("a login module class")?;
        entries.push(entry(module, &mut tokens)?);
    }
    if entries.is_empty() {
        return Err(SettingsError("no login module is specified".into()));
    }
    Ok(entries)
}

/// Parses the value of the configuration key `key`, which holds exactly one entry.
pub(crate) fn parse_one(key: &str, text: &str) -> Result<Entry, SettingsError> {
    let entries = parse(text).map_err(|error| SettingsError(format!("{key}: {error}")))?;
    let [entry] = <[Entry; 1]>::try_from(entries).map_err(|entries| {
        SettingsError(format!(
            "{key}: expected one login module, found {}",
            entries.len()
        ))
    })?;
    Ok(entry)
}

/// A client's entry: `sasl.jaas.config`, or else the first entry of the file's `KafkaClient` section.
pub fn client_entry(lookup: Lookup) -> Result<Option<Entry>, SettingsError> {
    match lookup(CONFIG_KEY).filter(|text| !text.trim().is_empty()) {
        Some(text) => parse_one(CONFIG_KEY, &text).map(Some),
        None => Ok(section("KafkaClient")?.and_then(|entries| entries.into_iter().next())),
    }
}

/// A section of the file that `-Djava.security.auth.login.config=` names in `KAFKA_OPTS`.
/// `None` if no file is named or it has no such section.
pub fn section(name: &str) -> Result<Option<Vec<Entry>>, SettingsError> {
    let java_options = std::env::var("KAFKA_OPTS").unwrap_or_default();
    Ok(read_file(&java_options)?.remove(name))
}

type Sections = BTreeMap<String, Vec<Entry>>;

fn read_file(java_options: &str) -> Result<Sections, SettingsError> {
    let Some(location) = system_property(java_options, FILE_PROPERTY) else {
        return Ok(Sections::new());
    };
    // Java takes a second `=` to mean "only this file", and accepts a URL.
    let location = location.trim_start_matches('=');
    let path = location
        .strip_prefix("file://")
        .or(location.strip_prefix("file:"))
        .unwrap_or(location);
    let failed = |why: &dyn fmt::Display| {
        SettingsError(format!("JAAS file {path} (from KAFKA_OPTS): {why}"))
    };
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes))
        .map_err(|error| failed(&error))?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(failed(&format_args!(
            "the file is larger than {MAX_FILE_BYTES} bytes"
        )));
    }
    let text = std::str::from_utf8(&bytes)
        .ok()
        .filter(|text| !text.contains('\0'));
    let text = text.ok_or_else(|| failed(&"the file is not UTF-8 text"))?;
    parse_file(text, java_options).map_err(|error| failed(&error))
}

/// The value of the last `-Dname=value`.
pub(crate) fn system_property<'a>(java_options: &'a str, name: &str) -> Option<&'a str> {
    let is_quote = |c| c == '"' || c == '\'';
    java_options.split_whitespace().rev().find_map(|word| {
        let value = word
            .trim_matches(is_quote)
            .strip_prefix("-D")?
            .strip_prefix(name)?
            .strip_prefix('=')?;
        Some(value.trim_matches(is_quote))
    })
}

fn parse_file(text: &str, java_options: &str) -> Result<Sections, SettingsError> {
    let mut tokens = Tokens::new(text, Syntax::File);
    let mut sections = Sections::new();
    while !tokens.is_at_end()? {
        let name = tokens.text("a section name")?;
        if sections.contains_key(&name) {
            return Err(tokens.error("this section appears twice"));
        }
        tokens.expect('{', "`{` after the section name")?;
        let mut entries = Vec::new();
        loop {
            let mut entry = match tokens.next()? {
                Token::Symbol('}') => break,
                Token::Text(module) => entry(module, &mut tokens)?,
                _ => return Err(tokens.error("expected a login module class or `}`")),
            };
            for value in entry.options.values_mut() {
                *value = expand(value, java_options).ok_or_else(|| {
                    tokens.error(
                        "an option refers to a `${property}` that KAFKA_OPTS does not set with -D",
                    )
                })?;
            }
            entries.push(entry);
        }
        if !tokens.is_at_end()? {
            tokens.expect(';', "`;` after `}`")?;
        }
        sections.insert(name, entries);
    }
    sections.retain(|_, entries| !entries.is_empty());
    Ok(sections)
}

/// Parses the rest of an entry, up to and including its semicolon.
fn entry(module: String, tokens: &mut Tokens) -> Result<Entry, SettingsError> {
    const FLAG: &str = "required, requisite, sufficient or optional after the login module class";
    let flag = tokens.text(FLAG)?;
    if !FLAGS.iter().any(|known| known.eq_ignore_ascii_case(&flag)) {
        return Err(tokens.error(&format!("expected {FLAG}")));
    }
    let mut options = BTreeMap::new();
    loop {
        match tokens.next()? {
            Token::Symbol(';') => return Ok(Entry { module, options }),
            Token::Text(name) => {
                tokens.expect('=', "`=` after an option name")?;
                options.insert(name, tokens.text("an option value")?);
            }
            _ => return Err(tokens.error("expected an option, or `;` at the end of the entry")),
        }
    }
}

/// Replaces `${name}` with a system property, as Java does in files. `None` if the property is not set.
fn expand(mut value: &str, java_options: &str) -> Option<String> {
    let mut expanded = String::new();
    while let Some((before, after)) = value.split_once("${")
        && let Some((name, rest)) = after.split_once('}')
    {
        expanded.push_str(before);
        match name {
            "/" => expanded.push('/'),
            // Java keeps `${{...}}` as it is.
            _ if name.starts_with('{') => expanded.extend(["${", name, "}"]),
            _ => expanded.push_str(system_property(java_options, name)?),
        }
        value = rest;
    }
    Some(expanded + value)
}
