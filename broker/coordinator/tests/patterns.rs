//! Regular expressions mean what they mean in RE2/J, which Kafka uses. `OTTLA_PATTERNS` is the number of random ones.

use std::io::Write;
use std::process::{Command, Stdio};

use ottla_coordinator::re2::{Alphabet, Error, Pattern};

const EXPANSION_BYTES: usize = 256 << 10;

/// Separated by spaces.
const LITERALS: &str = r"a a a A b b k K s 1 _ - - \. \- \_ é É ſ \é , & ~ # < : \n \t \v \f \a \x61 \x{4b} \x{212A} \141
    \0 \55 \x{d800} \x{10ffff} \< \{ \} \\ \] } ]";
const CLASSES: &str =
    r"\d \D \s \S \w \W \pL \PL \p{Lu} \p{^Ll} \P{^Lu} \pN \p{Pd} \p{Latin} \p{Any} \P{Any} \p{Cs}";
const MEMBERS: &str = r"a-b A-Z 0-9 --a +-- a- ^ [ && -- ~~ . | \x00-\x{ff} \x{d000}-\x{d900} [:alpha:] [:^lower:] [:word:]";
const OTHER_ITEMS: &str =
    r". . ^ $ \A \z \b \B \Qa.\E \Q\E \Q-\\E (?i) (?-i) (?s) (?m) (?U) (?is-m) (?) { {,2} {01} {1";
const OPERATORS: &str = "* + ? *? +? ?? {0} {1} {2} {0,} {2,} {0,1} {1,3} {1,2}?";
const GROUPS: &str = "( ( (?: (?i: (?-i: (?s: (?m: (?P<n> (?<m_1>";
const DAMAGE: &str = r"( ) [ ] [^ [: :] | \ \Q \E \C \Z \1 \8 \x \x{ \x{110000} \u0061 \p \p{ \p{greek} \p{Grek} (? (?- (?x)
    (?u) (?= (?<! (?P< (?P=n) (?<é> * + {2} {2,1} {1001} {99999999999999999999} b-a - [:foo:]";
const NAMES: &str = "C Cc Cf Cn Co Cs L LC Ll Lm Lo Lt Lu M Mc Me Mn N Nd Nl No P Pc Pd Pe Pf Pi Po Ps S Sc Sk Sm So Z Zl
    Zp Zs Adlam Arabic Armenian Avestan Balinese Bamum Batak Bengali Bopomofo Brahmi Braille Buginese Buhid
    Canadian_Aboriginal Carian Cham Cherokee Common Coptic Cuneiform Cypriot Cyrillic Deseret Devanagari
    Egyptian_Hieroglyphs Ethiopic Georgian Glagolitic Gothic Greek Gujarati Gurmukhi Han Hangul Hanunoo Hebrew Hiragana
    Imperial_Aramaic Inherited Inscriptional_Pahlavi Inscriptional_Parthian Javanese Kaithi Kannada Katakana Kayah_Li
    Kharoshthi Khmer Lao Latin Lepcha Limbu Linear_B Lisu Lycian Lydian Malayalam Mandaic Meetei_Mayek Mongolian Myanmar
    New_Tai_Lue Nko Ogham Ol_Chiki Old_Italic Old_Persian Old_South_Arabian Old_Turkic Oriya Osmanya Phags_Pa Phoenician
    Rejang Runic Samaritan Saurashtra Shavian Sinhala Sundanese Syloti_Nagri Syriac Tagalog Tagbanwa Tai_Le Tai_Tham
    Tai_Viet Tamil Telugu Thaana Thai Tibetan Tifinagh Ugaritic Unknown Vai Yi
    alnum alpha ascii blank cntrl digit graph lower print punct space upper word xdigit";
const SUBSCRIPTIONS: &str = r"orders\.[\w-.]+ orders[\w-_.]* orders\.[\d-a-z]+ ^orders\.\w{2,200}-1$ (?i)ORDERS.*
    \Qorders.\E.* \Qorders.eu-1 a)|(b [[:] [] [^] []a] a{* a*(?i)+ (?P<n>a)(?P<n>b)";

struct Random(u64);

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_mul(6364136223846793005).wrapping_add(1);
        (self.0 >> 33) as usize % end
    }

    fn pick(&mut self, words: &'static str) -> &'static str {
        let words = Vec::from_iter(words.split_whitespace());
        words[self.below(words.len())]
    }

    /// Mostly valid.
    fn expression(&mut self, depth: usize, out: &mut String) {
        for _ in 0..1 + self.below(3) {
            match self.below(24) {
                0 => out.push_str(self.pick(DAMAGE)),
                1..=2 => out.push('|'),
                3..=4 => out.push_str(self.pick(CLASSES)),
                5..=8 => out.push_str(self.pick(OTHER_ITEMS)),
                9..=12 => self.class(out),
                13..=15 if depth < 3 => {
                    out.push_str(self.pick(GROUPS));
                    self.expression(depth + 1, out);
                    out.push(')');
                }
                _ => out.push_str(self.pick(LITERALS)),
            }
            if self.below(3) == 0 {
                out.push_str(self.pick(OPERATORS));
            }
        }
    }

    fn class(&mut self, out: &mut String) {
        out.push_str(self.pick("[ [ [^"));
        for _ in 0..1 + self.below(3) {
            let words = match self.below(20) {
                0 => DAMAGE,
                1..=5 => CLASSES,
                6..=12 => MEMBERS,
                _ => LITERALS,
            };
            out.push_str(self.pick(words));
        }
        out.push(']');
    }
}

/// RE2/J's Unicode tables are old, so these are characters whose properties have not changed since.
fn texts() -> Vec<String> {
    let letters = || "aAbk1-.\n{é".chars();
    let singles = ('\0'..='\x7f').chain("éÉſ\u{212a}\u{a0}５α中€𝐀".chars());
    let pairs = letters().flat_map(|a| letters().map(move |b| format!("{a}{b}")));
    let longer = ["", "aaa", "aab", "a\nb", "a-b", "a{,2}", "orders.eu-1"];
    let singles = singles.map(String::from);
    singles
        .chain(pairs)
        .chain(longer.map(String::from))
        .collect()
}

/// One line for each pattern. Cargo runs tests in the crate's directory.
fn verdicts_of_re2j(patterns: &[String], texts: &[String]) -> String {
    let hex = |text: &String| String::from_iter(text.bytes().map(|byte| format!("{byte:02x}")));
    let mut lines = vec![Vec::from_iter(texts.iter().map(hex)).join(",")];
    lines.extend(patterns.iter().map(hex));
    let mut oracle = Command::new("../../tests/kafka/oracle");
    oracle.arg("patterns");
    let oracle = oracle.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let mut oracle = oracle.expect("python3 runs");
    let input = lines.join("\n") + "\n";
    let written = oracle.stdin.take().unwrap().write_all(input.as_bytes());
    let output = oracle.wait_with_output().unwrap();
    assert!(written.is_ok() && output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn difference(pattern: &str, alphabet: Alphabet, texts: &[String], re2j: &str) -> Option<String> {
    let compiled = match (Pattern::compile(pattern, alphabet, 16 << 20), re2j) {
        (Err(Error::Syntax(_)), "invalid") => return None,
        (Err(error), _) => return Some(format!("{pattern} is refused: {error}")),
        (Ok(_), "invalid") => return Some(format!("{pattern} is accepted")),
        (Ok(compiled), _) => compiled,
    };
    let is_known = |text: &str| alphabet == Alphabet::Unicode || text.is_ascii();
    let mut verdicts = texts.iter().zip(re2j.chars().map(|digit| digit == '1'));
    let wrong = verdicts.find(|(text, is)| is_known(text) && compiled.matches(text) != *is);
    wrong.map(|(text, is)| format!("{pattern} on {text:?} ({alphabet:?}) is {is} in RE2/J"))
}

#[test]
fn patterns_are_accepted_and_matched_as_by_re2j() {
    let count = std::env::var("OTTLA_PATTERNS").map_or(3000, |count| count.parse().unwrap());
    let mut patterns = Vec::from_iter(SUBSCRIPTIONS.split_whitespace().map(String::from));
    for name in NAMES.split_whitespace() {
        patterns.extend([format!(r"\p{{{name}}}"), format!("[[:{name}:]]")]);
    }
    let mut random = Random(1);
    for _ in 0..count {
        let mut pattern = String::new();
        random.expression(0, &mut pattern);
        patterns.push(pattern);
    }
    let texts = texts();
    let verdicts = verdicts_of_re2j(&patterns, &texts);
    assert_eq!(verdicts.lines().count(), patterns.len());
    let mut differences = Vec::new();
    for (pattern, verdict) in patterns.iter().zip(verdicts.lines()) {
        let differs = |alphabet| difference(pattern, alphabet, &texts, verdict);
        differences.extend(differs(Alphabet::Ascii).or_else(|| differs(Alphabet::Unicode)));
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    let share = |part: &str| verdicts.lines().filter(|line| line.contains(part)).count();
    assert!(share("invalid") > count / 20 && share("1") > count / 3);
}

#[test]
fn large_subscriptions_fit_and_explosive_ones_do_not() {
    let compile = |text: &str| Pattern::compile(text, Alphabet::Ascii, EXPANSION_BYTES);
    let name = |n: u64| format!("{:016x}.payments-eu", n.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let names = Vec::from_iter((0..1100).map(name)).join("|");
    for list in [
        names.replace('.', r"\."),
        format!(r"(?i)({names})\d{{0,2}}"),
    ] {
        let list = compile(&list).unwrap();
        assert!(list.matches(&name(1099)) && !list.matches(&name(1100)));
    }
    let longest_name = "a".repeat(249);
    assert!(compile(r"\pL{1,1000}").unwrap().matches(&longest_name));
    let nested = |depth| format!("{}a{}", "(b|c".repeat(depth), ")*".repeat(depth));
    assert!(compile(&nested(90)).unwrap().matches("cb"));
    let operators = format!("a{}", "*(?i)".repeat(6000));
    for text in [
        "(a{1000}){1000}",
        "((){1000}){9}",
        &nested(5000),
        &operators,
    ] {
        assert_eq!(compile(text).err(), Some(Error::TooLarge));
    }
}
