//! The path, query and body of a request.

use std::sync::Arc;

use bytes::Bytes;
use ottla_budget::json_tree_bytes;
use ottla_security::acl::Operation;
use ottla_security::acl::rights::Rights;
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::error::{Code, Result};
use crate::model::content::ANNOTATION_COPIES;
use crate::model::state::{State, Version};
use crate::model::{Object, subject};
use crate::settings::Settings;

const SUBJECT_BYTES_MAX: usize = 4096;
/// Of a body without its schema. This part takes many times its size when it is parsed.
const FIELDS_BYTES_MAX: usize = 1 << 20;

pub struct Request {
    pub settings: Arc<Settings>,
    /// Decoded segments, without a leading `/contexts/NAME`.
    pub path: Vec<String>,
    /// The qualifier of that context.
    context: String,
    query: Vec<(String, String)>,
    /// `None` if the registry does not apply ACLs.
    pub rights: Option<Rights>,
    pub body: Bytes,
    /// Old clients reject a registration's response if it has more than the id.
    pub accepts_unknown_fields: bool,
}

impl Request {
    pub fn new(settings: Arc<Settings>, path: &str, query: &str) -> Result<Request> {
        let decode = |text: &str| match percent_decode_str(text).decode_utf8() {
            Ok(text) => Ok(text.into_owned()),
            Err(_) => Err(Code::BadRequest.with("the URL is not UTF-8")),
        };
        let segments = path.trim_matches('/').split_terminator('/');
        let mut path: Vec<String> = segments.map(decode).collect::<Result<_>>()?;
        let mut context = String::new();
        if path.len() > 2 && path[0] == "contexts" {
            context = format!(":.{}:", path[1].trim_matches(':').trim_start_matches('.'));
            path.drain(..2);
        }
        let query = query.replace('+', " ");
        let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        let query = pairs
            .map(|(name, value)| Ok((decode(name)?, decode(value)?)))
            .collect::<Result<_>>()?;
        Ok(Request {
            settings,
            path,
            context,
            query,
            rights: None,
            body: Bytes::new(),
            accepts_unknown_fields: false,
        })
    }

    pub fn parameters(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.query
            .iter()
            .filter(move |(key, _)| key == name)
            .map(|(_, value)| value.as_str())
    }

    pub fn parameter(&self, name: &'static str) -> Option<&str> {
        self.parameters(name).find(|value| !value.is_empty())
    }

    /// Python sends `True`.
    pub fn flag(&self, name: &'static str) -> bool {
        self.parameter(name)
            .is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// Whether a list includes an item. Python sends `deleted_only`.
    pub fn lists(&self, is_deleted: bool) -> bool {
        match self.flag("deletedOnly") || self.flag("deleted_only") {
            true => is_deleted,
            false => !is_deleted || self.flag("deleted"),
        }
    }

    /// Applies `offset` and `limit`. A limit below 1 means none.
    pub fn window<T>(&self, items: impl IntoIterator<Item = T>) -> Result<impl Iterator<Item = T>> {
        let number = |name| match self.parameter(name).map_or(Ok(0), str::parse::<i64>) {
            Ok(number) => Ok(usize::try_from(number).ok().filter(|number| *number > 0)),
            Err(_) => Err(Code::BadRequest.with(format!("the parameter {name} must be a number"))),
        };
        Ok(items
            .into_iter()
            .skip(number("offset")?.unwrap_or(0))
            .take(number("limit")?.unwrap_or(usize::MAX)))
    }

    pub fn page(&self, items: impl IntoIterator<Item = impl Serialize>) -> Result<Value> {
        Ok(self.window(items)?.map(|item| json!(item)).collect())
    }

    /// A parameter that holds a subject or a prefix. `default` applies unless the URL names a context.
    pub fn qualified(&self, name: &'static str, default: &str) -> String {
        let given = self.parameter(name).unwrap_or(default);
        match self.context.is_empty() {
            true => subject::qualify("", given),
            false => subject::qualify(
                &self.context,
                given.trim_start_matches(subject::ALL_CONTEXTS),
            ),
        }
    }

    /// The path from the subject on.
    fn arguments(&self) -> &[String] {
        &self.path[if self.path[0] == "compatibility" {
            2
        } else {
            1
        }..]
    }

    /// The subject or context in the path. Empty for the global scope.
    pub fn scope(&self) -> String {
        subject::qualify(
            &self.context,
            self.arguments().first().map_or("", String::as_str),
        )
    }

    /// The subject in the path, or the one for which it is an alias, if the caller has this right on it.
    pub fn subject(&self, state: &State, operation: Operation) -> Result<String> {
        let name = self.scope();
        let name = state.alias(&name).unwrap_or(name);
        self.require(operation, &name).map(|()| name)
    }

    pub fn has_version(&self) -> bool {
        self.arguments().len() > 2
    }

    /// The version in the path. `None` is the latest.
    pub fn version_number(&self) -> Result<Option<i32>> {
        let text = self.arguments()[2].trim();
        match text.parse() {
            Ok(number @ 1..) => Ok(Some(number)),
            _ if text == "-1" || text.eq_ignore_ascii_case("latest") => Ok(None),
            _ => Err(Code::InvalidVersion.with(format!(
                "'{text}' is not a version: use 1 to {}, or latest",
                i32::MAX
            ))),
        }
    }

    pub fn version<'a>(
        &self,
        state: &'a State,
        subject: &str,
        with_deleted: bool,
    ) -> Result<&'a Version> {
        let number = self.version_number()?;
        let latest = latest(state, subject, with_deleted)?;
        let Some(number) = number else {
            return Ok(latest);
        };
        let version = state
            .version(subject, number)
            .filter(|version| with_deleted || !version.is_deleted);
        version.ok_or_else(|| Code::VersionNotFound.with(format!("Version {number} not found.")))
    }

    /// The body, which is an object.
    pub fn json(&self) -> Result<Value> {
        #[derive(Deserialize)]
        struct Body<'a> {
            #[serde(borrow)]
            schema: Option<&'a RawValue>,
        }
        let invalid =
            |error| Code::BadRequest.with(format!("the body is not a JSON object: {error}"));
        let bytes = self
            .body
            .strip_prefix("\u{feff}".as_bytes())
            .unwrap_or(&self.body);
        let mut fields = json_tree_bytes(bytes);
        if bytes.len() > FIELDS_BYTES_MAX || fields > FIELDS_BYTES_MAX {
            let schema = match serde_json::from_slice::<Body>(bytes) {
                Err(error) if bytes.len() > FIELDS_BYTES_MAX => return Err(invalid(error)),
                body => body.ok().and_then(|body| body.schema),
            };
            let schema = schema
                .map(RawValue::get)
                .filter(|text| text.starts_with('"'));
            fields -= schema.map_or(0, |text| json_tree_bytes(text.as_bytes()));
            if bytes.len() - schema.map_or(0, str::len) > FIELDS_BYTES_MAX {
                let message = format!(
                    "the body has more than {FIELDS_BYTES_MAX} bytes besides the schema string"
                );
                return Err(Code::RequestTooLarge.with(message));
            }
        }
        ottla_budget::expect(2 * bytes.len() + ANNOTATION_COPIES * fields);
        serde_json::from_slice::<Object>(bytes)
            .map(Value::Object)
            .map_err(invalid)
    }
}

pub fn latest<'a>(state: &'a State, subject: &str, with_deleted: bool) -> Result<&'a Version> {
    let latest = state.versions(subject, with_deleted).next_back();
    latest.ok_or_else(|| Code::SubjectNotFound.with(format!("Subject '{subject}' not found.")))
}

/// Checks a subject or context before it is stored.
pub fn check_name(name: &str) -> Result<()> {
    let is_reserved =
        name.starts_with(subject::ALL_CONTEXTS) || ["__GLOBAL", "__EMPTY"].contains(&name);
    let problem = if name.len() > SUBJECT_BYTES_MAX {
        format!("is longer than {SUBJECT_BYTES_MAX} bytes")
    } else if name.contains(char::is_control) {
        "contains a control character".to_owned()
    } else if is_reserved || subject::qualify("", name) != name {
        "is reserved".to_owned()
    } else {
        return Ok(());
    };
    Err(Code::InvalidSubject.with(format!("the subject name {problem}")))
}
