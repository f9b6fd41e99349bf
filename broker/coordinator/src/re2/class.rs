//! Character classes: in brackets, Perl's, POSIX's and Unicode's.

use std::sync::LazyLock;

use regex_syntax::hir::{Class, ClassUnicode, ClassUnicodeRange, HirKind};

use super::{Alphabet, Error, Input, escape};

const INVALID: Error = Error::Syntax("invalid character class range");

/// The names that RE2/J knows: no aliases, and no recent scripts. Their members are those of current Unicode.
const CATEGORIES: &str = "Cc Cf Co L Ll Lm Lo Lt Lu M Mc Me Mn N Nd Nl No P Pc Pd Pe Pf Pi Po Ps S Sc Sk Sm So Z Zl Zp Zs";
const SCRIPTS: &str = "Arabic Armenian Avestan Balinese Bamum Batak Bengali Bopomofo Brahmi Braille Buginese Buhid \
    Canadian_Aboriginal Carian Cham Cherokee Common Coptic Cuneiform Cypriot Cyrillic Deseret Devanagari \
    Egyptian_Hieroglyphs Ethiopic Georgian Glagolitic Gothic Greek Gujarati Gurmukhi Han Hangul Hanunoo Hebrew \
    Hiragana Imperial_Aramaic Inherited Inscriptional_Pahlavi Inscriptional_Parthian Javanese Kaithi Kannada \
    Katakana Kayah_Li Kharoshthi Khmer Lao Latin Lepcha Limbu Linear_B Lisu Lycian Lydian Malayalam Mandaic \
    Meetei_Mayek Mongolian Myanmar New_Tai_Lue Nko Ogham Ol_Chiki Old_Italic Old_Persian Old_South_Arabian \
    Old_Turkic Oriya Osmanya Phags_Pa Phoenician Rejang Runic Samaritan Saurashtra Shavian Sinhala Sundanese \
    Syloti_Nagri Syriac Tagalog Tagbanwa Tai_Le Tai_Tham Tai_Viet Tamil Telugu Thaana Thai Tibetan Tifinagh \
    Ugaritic Vai Yi";
const POSIX: &str =
    "alnum alpha ascii blank cntrl digit graph lower print punct space upper word xdigit";

/// Builds classes under the flags at one place of an expression.
#[derive(Clone, Copy)]
pub(super) struct Classes {
    pub alphabet: Alphabet,
    pub ignores_case: bool,
}

impl Classes {
    pub fn range(self, first: u32, last: u32) -> ClassUnicode {
        let first = char::from_u32(first).unwrap_or('\u{e000}');
        let last = char::from_u32(last).unwrap_or('\u{d7ff}');
        let range = (first <= last).then(|| ClassUnicodeRange::new(first, last));
        self.signed(ClassUnicode::new(range), false)
    }

    pub fn dot(self, matches_newline: bool) -> ClassUnicode {
        let excluded: &[_] = if matches_newline {
            &[]
        } else {
            &[('\n', '\n')]
        };
        self.signed(ranges(excluded), true)
    }

    /// Reads a class whose opening bracket has been read.
    pub fn bracketed(self, input: &mut Input) -> Result<ClassUnicode, Error> {
        let is_negated = input.eat("^");
        // A bracket that comes first is a member.
        let mut class = self.member(input)?;
        while !input.eat("]") {
            class.union(&self.member(input)?);
        }
        let folded = Classes {
            ignores_case: false,
            ..self
        };
        Ok(folded.signed(class, is_negated))
    }

    fn member(self, input: &mut Input) -> Result<ClassUnicode, Error> {
        if input.0.starts_with("[:")
            && let Some(opened) = input.until(":]")
        {
            let name = opened.strip_prefix("[:").ok_or(INVALID)?;
            let (name, is_negated) = without_caret(name);
            let class = is_among(POSIX, name).then(|| parsed(&format!("[[:{name}:]]")));
            return Ok(self.signed(class.ok_or(INVALID)?, is_negated));
        }
        if let Some(class) = self.escaped(input)? {
            return Ok(class);
        }
        let first = character(input)?;
        let is_range = !input.0.starts_with("-]") && input.eat("-");
        let last = if is_range { character(input)? } else { first };
        match first <= last {
            true => Ok(self.range(first, last)),
            false => Err(INVALID),
        }
    }

    /// Reads a class such as `\d` or `\p{Greek}`, if one comes next.
    pub fn escaped(self, input: &mut Input) -> Result<Option<ClassUnicode>, Error> {
        let mut rest = Input(input.0);
        let (true, Some(letter)) = (rest.eat(r"\"), rest.next()) else {
            return Ok(None);
        };
        let (class, has_caret) = match letter.to_ascii_lowercase() {
            'd' => (ranges(&[('0', '9')]), false),
            's' => (ranges(&[('\t', '\n'), ('\x0c', '\r'), (' ', ' ')]), false),
            'w' => (
                ranges(&[('0', '9'), ('A', 'Z'), ('_', '_'), ('a', 'z')]),
                false,
            ),
            'p' => property(&mut rest).ok_or(INVALID)?,
            _ => return Ok(None),
        };
        *input = rest;
        let is_negated = letter.is_ascii_uppercase() != has_caret;
        Ok(Some(self.signed(class, is_negated)))
    }

    /// Folds the case, then negates, and drops what is outside the alphabet.
    fn signed(self, mut class: ClassUnicode, is_negated: bool) -> ClassUnicode {
        static CASED: LazyLock<ClassUnicode> = LazyLock::new(|| parsed(r"\p{Cased}"));
        if self.ignores_case {
            // Folding visits every member, so it gets only those that have a case.
            let mut cased = class.clone();
            cased.intersect(&CASED);
            cased.case_fold_simple();
            class.union(&cased);
        }
        if is_negated {
            class.negate();
        }
        if self.alphabet == Alphabet::Ascii {
            class.intersect(&ranges(&[('\0', '\x7f')]));
        }
        class
    }
}

fn character(input: &mut Input) -> Result<u32, Error> {
    match input.next().ok_or(Error::Syntax("missing closing ]"))? {
        '\\' => escape::code_point(input),
        c => Ok(c.into()),
    }
}

/// Reads what follows `\p`. Also returns whether a caret negates it.
fn property(input: &mut Input) -> Option<(ClassUnicode, bool)> {
    let letter;
    let name = match input.next()? {
        '{' => input.until("}")?,
        c => {
            letter = c.to_string();
            &letter
        }
    };
    let (name, has_caret) = without_caret(name);
    let class = match name {
        "Any" => ranges(&[('\0', char::MAX)]),
        "Cs" => ClassUnicode::empty(),
        "C" => parsed(r"[\p{gc=Cc}\p{gc=Cf}\p{gc=Co}]"),
        "Unknown" => parsed(r"[\p{gc=Cn}\p{gc=Co}]"),
        _ if is_among(CATEGORIES, name) => parsed(&format!(r"\p{{gc={name}}}")),
        _ if is_among(SCRIPTS, name) => parsed(&format!(r"\p{{sc={name}}}")),
        _ => return None,
    };
    Some((class, has_caret))
}

fn without_caret(name: &str) -> (&str, bool) {
    name.strip_prefix('^')
        .map_or((name, false), |name| (name, true))
}

fn is_among(names: &str, name: &str) -> bool {
    names.split(' ').any(|known| known == name)
}

fn ranges(ranges: &[(char, char)]) -> ClassUnicode {
    ClassUnicode::new(ranges.iter().map(|&(a, b)| ClassUnicodeRange::new(a, b)))
}

/// A class in the syntax of the regex crate.
fn parsed(text: &str) -> ClassUnicode {
    let parsed = regex_syntax::parse(text).expect("the regex crate knows all of RE2/J's names");
    match parsed.into_kind() {
        HirKind::Class(Class::Unicode(class)) => class,
        // A class with one member, such as Zl.
        HirKind::Literal(literal) => {
            let member = String::from_utf8_lossy(&literal.0);
            ClassUnicode::new(member.chars().map(|c| ClassUnicodeRange::new(c, c)))
        }
        other => unreachable!("{text} is {other:?}"),
    }
}
