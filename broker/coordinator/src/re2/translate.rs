//! Rewrites an expression for the regex crate, in one pass and without recursion.

use std::collections::HashSet;
use std::fmt::Write;

use regex_syntax::hir::ClassUnicode;

use super::class::Classes;
use super::{Alphabet, Error, Input, escape};

const REPEAT_COUNT_MAX: usize = 1000;

pub(super) struct Limits {
    /// The most items that counted repetitions may add.
    pub repeated_items: usize,
    pub output_bytes: usize,
}

#[derive(Clone, Copy, Default)]
struct Flags {
    ignores_case: bool,
    is_multi_line: bool,
    dot_matches_newline: bool,
}

struct Translator<'a> {
    input: Input<'a>,
    output: String,
    alphabet: Alphabet,
    limits: Limits,
    flags: Flags,
    /// The open groups, each with the count of items before it and the flags outside it.
    groups: Vec<(usize, Flags)>,
    names: HashSet<&'a str>,
    /// The count of items before the one that a repetition would apply to.
    last: Option<usize>,
    /// The characters, classes, anchors and groups so far, with counted repetitions written out.
    items: usize,
}

pub(super) fn translate(text: &str, alphabet: Alphabet, limits: Limits) -> Result<String, Error> {
    let mut translator = Translator {
        input: Input(text),
        output: String::new(),
        alphabet,
        limits,
        flags: Flags::default(),
        groups: Vec::new(),
        names: HashSet::new(),
        last: None,
        items: 0,
    };
    let mut follows_operator = false;
    while let Some(next) = translator.input.0.chars().next() {
        match repetition(&mut translator.input)? {
            Some(_) if follows_operator => {
                return Err(Error::Syntax("invalid nested repetition operator"));
            }
            Some((min, max)) => translator.repeat(min, max)?,
            None => translator.token()?,
        }
        // RE2/J also counts a brace that turns out to be a literal.
        follows_operator = matches!(next, '*' | '+' | '?' | '{');
    }
    match translator.groups.is_empty() {
        true => Ok(translator.output),
        false => Err(Error::Syntax("missing closing )")),
    }
}

/// Reads a repetition operator, if one comes next, and returns its least and highest count.
fn repetition(input: &mut Input) -> Result<Option<(usize, Option<usize>)>, Error> {
    let mut rest = Input(input.0);
    let counts = match rest.next() {
        Some('*') => Some((0, None)),
        Some('+') => Some((1, None)),
        Some('?') => Some((0, Some(1))),
        Some('{') => counts(&mut rest),
        _ => None,
    };
    if let Some((min, max)) = counts {
        if !(min..=REPEAT_COUNT_MAX).contains(&max.unwrap_or(min)) {
            return Err(Error::Syntax("invalid repeat count"));
        }
        // Greediness does not change whether a whole text matches.
        rest.eat("?");
        *input = rest;
    }
    Ok(counts)
}

/// Reads `n}`, `n,}` or `n,m}`. After anything else, the opening brace is a literal.
fn counts(input: &mut Input) -> Option<(usize, Option<usize>)> {
    fn number(input: &mut Input) -> Option<usize> {
        let digits = input.digits(10, usize::MAX);
        let is_number = digits == "0" || !(digits.is_empty() || digits.starts_with('0'));
        is_number.then(|| digits.parse().unwrap_or(usize::MAX))
    }
    let min = number(input)?;
    let max = match input.eat(",") {
        true if input.0.starts_with('}') => None,
        true => Some(number(input)?),
        false => Some(min),
    };
    input.eat("}").then_some((min, max))
}

impl Translator<'_> {
    /// Reads anything but a repetition.
    fn token(&mut self) -> Result<(), Error> {
        let classes = self.classes();
        if let Some(class) = classes.escaped(&mut self.input)? {
            return self.class(&class);
        }
        match self.input.next().expect("the caller has looked") {
            '(' if self.input.eat("?") => self.named_group_or_flags()?,
            '(' => self.open(),
            ')' => {
                let (start, flags) = self.groups.pop().ok_or(Error::Syntax("unexpected )"))?;
                self.output.push(')');
                (self.last, self.flags) = (Some(start), flags);
            }
            '|' => {
                self.item("|");
                self.last = None;
            }
            '^' if self.flags.is_multi_line => self.item("(?m:^)"),
            '$' if self.flags.is_multi_line => self.item("(?m:$)"),
            '^' => self.item(r"\A"),
            '$' => self.item(r"\z"),
            '.' => self.class(&classes.dot(self.flags.dot_matches_newline))?,
            '[' => {
                let class = classes.bracketed(&mut self.input)?;
                self.class(&class)?;
            }
            '\\' if self.input.eat("A") => self.item(r"\A"),
            '\\' if self.input.eat("z") => self.item(r"\z"),
            '\\' if self.input.eat("b") => self.item(r"(?-u:\b)"),
            '\\' if self.input.eat("B") => self.item(r"(?-u:\B)"),
            '\\' if self.input.eat("Q") => {
                let quoted = self.input.until(r"\E");
                let quoted = quoted.unwrap_or_else(|| std::mem::take(&mut self.input.0));
                quoted.chars().try_for_each(|c| self.literal(c.into()))?;
            }
            '\\' => {
                let code = escape::code_point(&mut self.input)?;
                self.literal(code)?;
            }
            c => self.literal(c.into())?,
        }
        Ok(())
    }

    /// Reads what follows `(?`.
    fn named_group_or_flags(&mut self) -> Result<(), Error> {
        if !self.input.eat("P<") && !self.input.eat("<") {
            return self.set_flags();
        }
        let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let name = self.input.until(">");
        let name = name.filter(|name| !name.is_empty() && name.chars().all(is_word));
        let name = name.ok_or(Error::Syntax("invalid named capture"))?;
        if !self.names.insert(name) {
            return Err(Error::Syntax("duplicate capture group name"));
        }
        self.open();
        Ok(())
    }

    /// Reads `flags)` or `flags:`, where a minus turns the flags after it off.
    fn set_flags(&mut self) -> Result<(), Error> {
        let (mut flags, mut turns_on, mut previous) = (self.flags, true, None);
        loop {
            let next = self.input.next();
            match next {
                Some('i') => flags.ignores_case = turns_on,
                Some('m') => flags.is_multi_line = turns_on,
                Some('s') => flags.dot_matches_newline = turns_on,
                Some('U') => {}
                Some('-') if turns_on => turns_on = false,
                Some(end @ (':' | ')')) if previous != Some('-') => {
                    if end == ':' {
                        self.open();
                    }
                    self.flags = flags;
                    return Ok(());
                }
                _ => return Err(Error::Syntax("invalid or unsupported Perl syntax")),
            }
            previous = next;
        }
    }

    fn open(&mut self) {
        self.groups.push((self.items, self.flags));
        self.item("(?:");
        self.last = None;
    }

    fn repeat(&mut self, min: usize, max: Option<usize>) -> Result<(), Error> {
        let missing = Error::Syntax("missing argument to repetition operator");
        let start = self.last.ok_or(missing)?;
        let copies = max.unwrap_or(min).saturating_sub(1);
        let added = (self.items - start).saturating_mul(copies);
        let left = self.limits.repeated_items.checked_sub(added);
        self.limits.repeated_items = left.ok_or(Error::TooLarge)?;
        self.items += added;
        // The regex crate applies an operator that follows another to that repetition, as RE2/J does in `a*(?i)+`.
        let max = max.map_or(String::new(), |max| max.to_string());
        let _ = write!(self.output, "{{{min},{max}}}");
        Ok(())
    }

    fn literal(&mut self, code: u32) -> Result<(), Error> {
        self.class(&self.classes().range(code, code))
    }

    fn class(&mut self, class: &ClassUnicode) -> Result<(), Error> {
        self.item("[");
        for range in class.ranges() {
            let (first, last) = (u32::from(range.start()), u32::from(range.end()));
            let _ = write!(self.output, r"\x{{{first:x}}}-\x{{{last:x}}}");
        }
        if class.ranges().is_empty() {
            self.output.push_str(r"^\x00-\x{10ffff}");
        }
        self.output.push(']');
        match self.output.len() <= self.limits.output_bytes {
            true => Ok(()),
            false => Err(Error::TooLarge),
        }
    }

    fn item(&mut self, text: &str) {
        self.last = Some(self.items);
        self.output.push_str(text);
        self.items += 1;
    }

    fn classes(&self) -> Classes {
        Classes {
            alphabet: self.alphabet,
            ignores_case: self.flags.ignores_case,
        }
    }
}
