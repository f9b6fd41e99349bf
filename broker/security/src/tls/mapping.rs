//! `ssl.principal.mapping.rules`: `DEFAULT` and `RULE:pattern/replacement/[LU]`, separated by commas.

use regex::{Captures, Regex};

/// Java's predefined classes are ASCII, and the `regex` crate's are Unicode.
const ASCII_CLASSES: [(char, &str); 3] = [('d', "digit"), ('s', "space"), ('w', "word")];
const POSIX_CLASSES: [&str; 13] = [
    "Lower", "Upper", "ASCII", "Alpha", "Digit", "Alnum", "Punct", "Graph", "Print", "Blank",
    "Cntrl", "XDigit", "Space",
];

#[derive(Clone)]
pub struct Rules(Vec<Rule>);

#[derive(Clone)]
enum Rule {
    Default,
    Replace {
        whole: Regex,
        pattern: Regex,
        replacement: Vec<Piece>,
        case: Option<fn(&str) -> String>,
    },
}

#[derive(Clone)]
enum Piece {
    Literal(char),
    Group(usize),
}

impl Rules {
    /// Kafka skips text that is not a rule. Here it is an error, because a skipped rule changes who a client is.
    pub fn parse(text: &str) -> Result<Rules, String> {
        let mut rules = Vec::new();
        let mut rest = text;
        loop {
            rest = rest.trim_start_matches(|c: char| c == ',' || c.is_whitespace());
            if rest.is_empty() {
                return Ok(Rules(rules));
            }
            let invalid =
                || format!("expected DEFAULT or RULE:pattern/replacement/[LU] at: {rest}");
            if let Some(after) = rest.strip_prefix("RULE:") {
                let (pattern, after) = until_slash(after).ok_or_else(invalid)?;
                let (replacement, after) = until_slash(after).ok_or_else(invalid)?;
                let (flag, after) = after.split_once(',').unwrap_or((after, ""));
                let case: Option<fn(&str) -> String> = match flag.trim_end() {
                    "" => None,
                    "L" => Some(str::to_lowercase),
                    "U" => Some(str::to_uppercase),
                    _ => return Err(invalid()),
                };
                rules.push(Rule::replace(pattern, replacement, case)?);
                rest = after;
            } else {
                let (word, after) = rest.split_once(',').unwrap_or((rest, ""));
                if word.trim_end() != "DEFAULT" {
                    return Err(invalid());
                }
                rules.push(Rule::Default);
                rest = after;
            }
        }
    }

    /// The result of the first rule that matches the whole name.
    pub fn apply(&self, name: &str) -> Option<String> {
        self.0.iter().find_map(|rule| match rule {
            Rule::Default => Some(name.to_owned()),
            Rule::Replace {
                whole,
                pattern,
                replacement,
                case,
            } => whole.is_match(name).then(|| {
                let replaced = replace_all(pattern, name, replacement);
                match case {
                    Some(convert) => convert(&replaced),
                    None => replaced,
                }
            }),
        })
    }
}

impl Rule {
    fn replace(
        java: &str,
        replacement: &str,
        case: Option<fn(&str) -> String>,
    ) -> Result<Rule, String> {
        let compile = |pattern: &str| {
            Regex::new(pattern).map_err(|error| {
                let error = error.to_string();
                let cause = error.lines().last().unwrap_or_default();
                format!("{java}: {}", cause.trim_start_matches("error: "))
            })
        };
        let translated = translate(java)?;
        let pattern = compile(&translated)?;
        Ok(Rule::Replace {
            whole: compile(&format!("^(?:{translated})$"))?,
            replacement: pieces(replacement, &pattern)
                .ok_or_else(|| format!("{replacement}: $ must be followed by a group"))?,
            pattern,
            case,
        })
    }
}

/// Splits at the first slash that is not escaped.
fn until_slash(text: &str) -> Option<(&str, &str)> {
    let mut chars = text.char_indices();
    loop {
        match chars.next()? {
            (_, '\\') => drop(chars.next()),
            (at, '/') => return Some((&text[..at], &text[at + 1..])),
            _ => {}
        }
    }
}

/// Rewrites the syntax that means something else to the `regex` crate than to Java.
fn translate(java: &str) -> Result<String, String> {
    let mut pattern = String::new();
    let mut rest = java;
    let mut after_quantifier = false;
    while let Some(c) = take(&mut rest) {
        if c == '+' && after_quantifier {
            return Err(format!("{java}: possessive quantifiers are not supported"));
        }
        after_quantifier = matches!(c, '*' | '+' | '?') && !in_class(&pattern);
        if c != '\\' {
            pattern.push(c);
            continue;
        }
        let escaped = take(&mut rest).unwrap_or('\\');
        let lower = escaped.to_ascii_lowercase();
        let not = if escaped == lower { "" } else { "^" };
        let braced = rest.strip_prefix('{').and_then(|r| r.split_once('}'));
        let posix = braced.filter(|(name, _)| lower == 'p' && POSIX_CLASSES.contains(name));
        if let Some((_, class)) = ASCII_CLASSES.iter().find(|(letter, _)| *letter == lower) {
            pattern += &format!("[[:{not}{class}:]]");
        } else if let Some((class, after)) = posix {
            pattern += &format!("[[:{not}{}:]]", class.to_ascii_lowercase());
            rest = after;
        } else if escaped == 'Q' {
            let (quoted, after) = rest.split_once("\\E").unwrap_or((rest, ""));
            pattern += &regex::escape(quoted);
            rest = after;
        } else if escaped.is_ascii_alphanumeric() {
            pattern.extend(['\\', escaped]);
        } else {
            pattern += &format!("\\x{{{:x}}}", u32::from(escaped));
        }
    }
    Ok(pattern)
}

/// Whether a translated pattern ends inside a character class.
fn in_class(pattern: &str) -> bool {
    let count = |c: &str| pattern.matches(c).count() - pattern.matches(&format!("\\{c}")).count();
    count("[") > count("]")
}

fn take(text: &mut &str) -> Option<char> {
    let mut chars = text.chars();
    let first = chars.next();
    *text = chars.as_str();
    first
}

/// Parses a replacement. A reference to a group that does not exist is literal text.
fn pieces(mut rest: &str, pattern: &Regex) -> Option<Vec<Piece>> {
    let digit = |text: &str| Some(text.chars().next()?.to_digit(10)? as usize);
    let mut pieces = Vec::new();
    while let Some(c) = take(&mut rest) {
        pieces.push(match c {
            '\\' => Piece::Literal(take(&mut rest)?),
            '$' if rest.starts_with('{') => {
                let (name, after) = rest[1..].split_once('}')?;
                rest = after;
                Piece::Group(pattern.capture_names().position(|n| n == Some(name))?)
            }
            '$' if digit(rest)? >= pattern.captures_len() => Piece::Literal('$'),
            '$' => {
                let mut group = 0;
                while let Some(longer) = digit(rest)
                    .map(|digit| group * 10 + digit)
                    .filter(|longer| *longer < pattern.captures_len())
                {
                    group = longer;
                    rest = &rest[1..];
                }
                Piece::Group(group)
            }
            c => Piece::Literal(c),
        });
    }
    Some(pieces)
}

/// Java's `replaceAll`, which also replaces an empty match that directly follows another match.
fn replace_all(pattern: &Regex, text: &str, replacement: &[Piece]) -> String {
    let mut result = String::new();
    let (mut copied, mut from) = (0, 0);
    while let Some(captures) = pattern.captures_at(text, from) {
        let found = captures.get_match();
        result += &text[copied..found.start()];
        expand(&captures, replacement, &mut result);
        (copied, from) = (found.end(), found.end());
        if found.is_empty() {
            let Some(next) = text[from..].chars().next() else {
                break;
            };
            from += next.len_utf8();
        }
    }
    result + &text[copied..]
}

fn expand(captures: &Captures, replacement: &[Piece], into: &mut String) {
    for piece in replacement {
        match piece {
            Piece::Literal(c) => into.push(*c),
            Piece::Group(group) => into.extend(captures.get(*group).map(|found| found.as_str())),
        }
    }
}
