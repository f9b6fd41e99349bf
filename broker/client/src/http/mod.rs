//! HTTP requests with bounded responses, and their errors. Internal to Ottla.

mod exchange;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

pub use exchange::{Answer, Failed, exchange};

/// Why an egress policy does not allow a request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    #[error("{0} is not an http:// or https:// URL")]
    Address(String),
    #[error("{0} is not in ottla.connect.allowed.hosts")]
    Host(String),
    #[error(
        "{0} is link-local and may reach a cloud metadata service; set ottla.connect.allow.link.local=true \
         to allow it"
    )]
    LinkLocal(String),
}

/// Whether a request was not sent because of whom it was for.
pub fn is_refused(error: &(dyn std::error::Error + 'static)) -> bool {
    let causes = std::iter::successors(Some(error), |e| e.source());
    causes.into_iter().any(|cause| cause.is::<Refused>())
}

/// An error and its causes, each once.
pub fn trace(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text += ": ";
            text += &cause_text;
        }
        source = cause.source();
    }
    text
}

/// What stands in a path for itself.
const PLAIN: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// A name as a part of a path.
pub fn path_part(name: &str) -> String {
    utf8_percent_encode(name, PLAIN).to_string()
}
