//! Keeps object names that contain the values of records out of statuses and logs.

use std::sync::LazyLock;

use object_store::path::Path;
use ottla_connect::config::Props;
use ottla_connect::error::ConnectError;
use ottla_connect_sdk::base::denial::Denial;
use regex::Regex;

const HIDDEN: &str = "[name hidden; see errors.log.include.messages]";
/// A URL's path, and the body of an error response. Both can have the name in an encoding of their own.
static URL_PATH: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"(https?://[^/\s]+)/\S*").expect("valid"));
static BODY: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"(?s)<(?:.*?<Code>(\w+)</Code>)?.*").expect("valid"));

pub fn names_have_contents(props: &Props) -> bool {
    let given = |key: &str| props.get(key).map_or("", |value| value.trim());
    !given("partition.field.name").is_empty() || given("file.name.template").contains("key")
}

#[derive(Clone, Copy, Default)]
pub struct Concealment {
    pub is_on: bool,
}

impl Concealment {
    /// A message about the object `key`.
    pub fn text(self, key: &str, text: &str) -> String {
        if !self.is_on {
            return text.to_owned();
        }
        let text = BODY
            .replace(&text.replace(key, "\0"), "$1")
            .replace(Path::from(key).as_ref(), "\0");
        URL_PATH.replace_all(&text, "$1").replace('\0', HIDDEN)
    }

    pub fn error(self, key: &str, mut error: ConnectError) -> ConnectError {
        if let Some(denial) = Denial::take(&mut error) {
            return denial.mark(self.error(key, error));
        }
        error.message = self.text(key, &error.message);
        error.cause = error.cause.map(|cause| Box::new(self.error(key, *cause)));
        error
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_keeps_its_cause_and_no_form_of_the_name() {
        let key = "t/email=a b<canary>/t+0.json";
        let text = format!(
            "object {key}: PUT https://s3:1/b/t/email%3Da%20b%3Ccanary%3E/t%2B0.json returned 403: \
             <?xml?>\n<Error><Code>AccessDenied</Code><Key>t/email=a b&lt;canary&gt;</Key></Error>"
        );
        assert_eq!(Concealment::default().text(key, &text), text);
        assert_eq!(
            Concealment { is_on: true }.text(key, &text),
            format!("object {HIDDEN}: PUT https://s3:1 returned 403: AccessDenied")
        );
    }
}
