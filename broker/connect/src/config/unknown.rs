//! Keys that no table defines. Kafka Connect ignores them, so they are warnings here, unless ignoring one would
//! leave data less protected than its author asked for.

use super::Problem;

/// Words in the names of keys that ask for encryption.
const ENCRYPTION: &[&str] = &[
    "sse",
    "ssea",
    "ssec",
    "kms",
    "encrypt",
    "encrypted",
    "encryption",
];

/// Parts of the names of keys that restrict access or sign data.
const GUARDS: &[&str] = &[
    "connector.client.config.override.",
    "https.ssl.client.auth",
    "ottla.audit.",
    "ottla.connect.allowed.",
    "ottla.connect.proxy",
    "ottla.metrics.oauth",
    "ottla.metrics.pass",
    "ottla.metrics.read",
    "ottla.metrics.tls",
    "ottla.metrics.user",
    "ottla.rest.",
    "ottla.signature.",
    "param.allow",
    "rest.extension.",
    "security.protocol",
];

/// What is wrong with a configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    pub errors: Vec<Problem>,
    /// Errors only in strict mode.
    pub warnings: Vec<Problem>,
}

impl Findings {
    pub fn warn(&mut self, key: &str, message: String) {
        let key = key.to_owned();
        self.warnings.push(Problem { key, message });
    }

    /// Reports a key that no table defines, with the nearest defined one.
    pub fn unknown(&mut self, key: &str, value: &str, nearest: Option<&str>) {
        if is_comment(key) {
            return;
        }
        let message = undefined(key, nearest);
        let is_off = ["", "false", "none"]
            .iter()
            .any(|off| off.eq_ignore_ascii_case(value.trim()));
        // Kafka's own keys, such as security.protocol, are often strays in connector files.
        let is_own_guard = key.starts_with("ottla.") && is_guard(key);
        if is_off || !(is_encryption(key) || is_own_guard || nearest.is_some_and(protects)) {
            return self.warn(key, message);
        }
        let stop = if nearest.is_some() { "" } else { "." };
        self.errors.push(Problem {
            key: key.to_owned(),
            message: format!("{message}{stop} It asks for protection, so it cannot be ignored."),
        });
    }

    /// Makes every warning an error.
    pub fn strict(&mut self) {
        self.errors.append(&mut self.warnings);
    }
}

pub(super) fn undefined(key: &str, nearest: Option<&str>) -> String {
    // A key is the user's text, and a log line stays one line.
    let key = key.replace(char::is_control, " ");
    match nearest {
        Some(nearest) => format!("Configuration is not defined: {key}. Did you mean {nearest}?"),
        None => format!("Configuration is not defined: {key}"),
    }
}

/// The defined key that was probably meant, whatever the letter case.
pub(super) fn nearest<'a>(key: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    ottla_base::nearest(&key.trim().to_ascii_lowercase(), known)
}

/// JSON has no comments, so people write them as keys: `_comment`, `//`, `# note`, `comment.1`.
pub(super) fn is_comment(key: &str) -> bool {
    let key = key.trim_start().to_ascii_lowercase();
    key.starts_with(['_', '#', ';', '!'])
        || ["//", "/*", "--", "$comment", "comment"]
            .iter()
            .any(|start| key.starts_with(start))
}

fn is_encryption(key: &str) -> bool {
    let mut words = key.split(['.', '_', '-']);
    words.any(|word| ENCRYPTION.iter().any(|w| w.eq_ignore_ascii_case(word)))
}

fn is_guard(key: &str) -> bool {
    GUARDS.iter().any(|guard| key.contains(guard))
}

fn protects(key: &str) -> bool {
    is_encryption(key) || is_guard(key)
}
