//! Turns a record into a message that is within SNS's limits.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ottla_connect::audit::hex;
use ottla_connect::config::Settings;
use ottla_connect::data::{RawRecord, SinkRecord, Value};
use ottla_connect::error::ConnectError;
use ottla_connect_sdk::sinks::in_flight::content::{self, Fields, json_of, text_of};
use sha2::{Digest, Sha256};

const SUBJECT_CHARS_MAX: usize = 99;
const ID_BYTES_MAX: usize = 128;
const ATTRIBUTE_NAME_BYTES_MAX: usize = 256;
const GROUP_FIELD: &str = "sns.message.group.field";
const DEDUPLICATION_FIELD: &str = "sns.deduplication.field";

pub struct Message {
    pub record: Arc<RawRecord>,
    /// `topic+partition+offset`, for errors.
    pub place: String,
    pub group: Option<String>,
    /// What counts towards the size limit: the body and the attributes' names, types and values.
    pub bytes: usize,
    body: String,
    subject: Option<String>,
    deduplication_id: Option<String>,
    attributes: Vec<(String, Attribute)>,
}

enum Attribute {
    /// The data type and the value.
    Text(&'static str, String),
    Binary(Bytes),
}

impl Attribute {
    fn of_field(value: &Value) -> Result<Attribute, ConnectError> {
        let is_scalar = |item: &Value| item.is_null() || item.to_text().is_some();
        let is_number = match value {
            Value::Float32(number) => number.is_finite(),
            Value::Float64(number) => number.is_finite(),
            other => matches!(other, Value::Decimal(_)) || other.as_i64().is_some(),
        };
        Ok(match value {
            Value::Bytes(bytes) => Attribute::Binary(bytes.clone()),
            Value::Array(items) if items.iter().all(is_scalar) => {
                Attribute::Text("String.Array", json_of(value)?)
            }
            _ if is_number => Attribute::Text("Number", text_of(value)?),
            _ => Attribute::Text("String", text_of(value)?),
        })
    }

    /// Never a number: the default header converter guesses types, which would differ from record to record.
    fn of_header(value: &Value) -> Result<Attribute, ConnectError> {
        Ok(match value {
            Value::Bytes(bytes) => Attribute::Binary(bytes.clone()),
            _ => Attribute::Text("String", text_of(value)?),
        })
    }

    fn data_type(&self) -> &'static str {
        match self {
            Attribute::Text(data_type, _) => data_type,
            Attribute::Binary(_) => "Binary",
        }
    }

    fn value_bytes(&self) -> usize {
        match self {
            Attribute::Text(_, text) => text.len(),
            Attribute::Binary(bytes) => bytes.len(),
        }
    }
}

impl Message {
    /// Calls `add` with the name and value of each request parameter.
    pub fn parameters(&self, mut add: impl FnMut(&str, &str)) {
        add("Message", &self.body);
        for (name, value) in [
            ("Subject", &self.subject),
            ("MessageGroupId", &self.group),
            ("MessageDeduplicationId", &self.deduplication_id),
        ] {
            if let Some(value) = value {
                add(name, value);
            }
        }
        for (i, (name, attribute)) in self.attributes.iter().enumerate() {
            let entry = |part: &str| format!("MessageAttributes.entry.{}.{part}", i + 1);
            add(&entry("Name"), name);
            add(&entry("Value.DataType"), attribute.data_type());
            match attribute {
                Attribute::Text(_, text) => add(&entry("Value.StringValue"), text),
                Attribute::Binary(bytes) => {
                    add(&entry("Value.BinaryValue"), &STANDARD.encode(bytes));
                }
            }
        }
    }
}

/// Where the parts of a message come from.
pub struct Mapping {
    is_fifo: bool,
    pub bytes_max: usize,
    subject: Option<String>,
    subject_field: Option<String>,
    group_field: Option<String>,
    deduplication_field: Option<String>,
    attribute_fields: Vec<String>,
    attribute_headers: Vec<String>,
}

impl Mapping {
    pub fn of(settings: &Settings, is_fifo: bool) -> Result<Mapping, ConnectError> {
        let given = |key: &str| {
            let text = settings.text(key).filter(|text| !text.is_empty());
            text.map(str::to_owned)
        };
        let names = |key: &str| -> Vec<String> {
            let names = settings.list(key).iter();
            names.filter(|name| !name.is_empty()).cloned().collect()
        };
        let mapping = Mapping {
            is_fifo,
            bytes_max: settings.long("sns.message.max.bytes") as usize,
            subject: given("sns.subject"),
            subject_field: given("sns.subject.field"),
            group_field: given(GROUP_FIELD),
            deduplication_field: given(DEDUPLICATION_FIELD),
            attribute_fields: names("sns.attribute.fields"),
            attribute_headers: names("sns.attribute.headers"),
        };
        if !is_fifo && mapping.deduplication_field.is_some() {
            return Err(ConnectError::config(format!(
                "{DEDUPLICATION_FIELD} needs a FIFO topic, whose name ends in .fifo: standard topics do not deduplicate"
            )));
        }
        let names = [&mapping.attribute_fields[..], &mapping.attribute_headers].concat();
        if let Some(twice) = (1..names.len()).find(|i| names[..*i].contains(&names[*i])) {
            return Err(ConnectError::config(format!(
                "{} occurs twice in sns.attribute.fields and sns.attribute.headers",
                names[twice]
            )));
        }
        Ok(mapping)
    }

    pub fn message(&self, record: &SinkRecord, fingerprint: &str) -> Result<Message, ConnectError> {
        let mut body = Vec::new();
        content::value(&record.value, &mut body)?;
        let body = String::from_utf8(body).map_err(|_| {
            ConnectError::data("the value is not valid UTF-8, which an SNS message must be")
        })?;
        if body.is_empty() {
            return Err(ConnectError::data(
                "the value is empty, and SNS accepts no empty message",
            ));
        }
        let mut fields = Fields::of(record);
        let attributes = self.attributes(record, &mut fields)?;
        let sizes = attributes
            .iter()
            .map(|(name, a)| name.len() + a.data_type().len() + a.value_bytes());
        let bytes = body.len() + sizes.sum::<usize>();
        if bytes > self.bytes_max {
            return Err(ConnectError::data(format!(
                "the message and its attributes have {bytes} bytes, and sns.message.max.bytes is {}",
                self.bytes_max
            )));
        }
        let place = content::place(record);
        let deduplication_id = match &self.deduplication_field {
            Some(path) => Some(field_id(&mut fields, DEDUPLICATION_FIELD, path)?),
            None if self.is_fifo => Some(content::uuid(&[&format!("{place}+{fingerprint}")])),
            None => None,
        };
        Ok(Message {
            record: record.original.clone(),
            place,
            group: self.group(record, &mut fields)?,
            bytes,
            body,
            subject: self.subject(&mut fields)?,
            deduplication_id,
            attributes,
        })
    }

    fn group(
        &self,
        record: &SinkRecord,
        fields: &mut Fields<'_>,
    ) -> Result<Option<String>, ConnectError> {
        if let Some(path) = &self.group_field {
            return field_id(fields, GROUP_FIELD, path).map(Some);
        }
        if !self.is_fifo {
            return Ok(None);
        }
        let mut key = Vec::new();
        if !record.key.value.is_null() {
            content::value(&record.key, &mut key)?;
        }
        if key.is_empty() {
            key = format!("{}-{}", record.source, record.partition).into_bytes();
        }
        Ok(Some(id(&key)))
    }

    /// A subject that SNS would reject is repaired, because it is no reason to lose the message.
    fn subject(&self, fields: &mut Fields<'_>) -> Result<Option<String>, ConnectError> {
        let found = self.subject_field.as_ref().and_then(|p| fields.get(p));
        let text = found
            .as_deref()
            .map(text_of)
            .transpose()?
            .unwrap_or_default();
        let line = text.replace(is_break_or_control, " ");
        Ok(match line.trim() {
            "" => self.subject.clone(),
            line => Some(line.chars().take(SUBJECT_CHARS_MAX).collect()),
        })
    }

    /// Without those that are missing, null or empty, which SNS rejects.
    fn attributes(
        &self,
        record: &SinkRecord,
        fields: &mut Fields<'_>,
    ) -> Result<Vec<(String, Attribute)>, ConnectError> {
        let mut attributes = Vec::new();
        for path in &self.attribute_fields {
            if let Some(value) = fields.get(path) {
                attributes.push((path.clone(), Attribute::of_field(&value)?));
            }
        }
        for name in &self.attribute_headers {
            let last = record.headers.iter().rfind(|header| header.key == *name);
            if let Some(value) = last.map(|h| &h.value.value).filter(|v| !v.is_null()) {
                attributes.push((name.clone(), Attribute::of_header(value)?));
            }
        }
        attributes.retain(|(_, attribute)| attribute.value_bytes() > 0);
        Ok(attributes)
    }
}

/// An empty ID is an error: as a deduplication ID, it would make SNS discard unrelated messages.
fn field_id(fields: &mut Fields<'_>, key: &str, path: &str) -> Result<String, ConnectError> {
    match text_of(&*fields.required(key, path)?)?.as_str() {
        "" => Err(ConnectError::data(format!(
            "{key}: the field {path} is empty"
        ))),
        text => Ok(id(text.as_bytes())),
    }
}

/// The text itself if SNS accepts it as a group or deduplication ID, and otherwise its SHA-256.
fn id(text: &[u8]) -> String {
    match text.len() <= ID_BYTES_MAX && text.iter().all(u8::is_ascii_graphic) {
        true => String::from_utf8_lossy(text).into_owned(),
        false => hex(&Sha256::digest(text)),
    }
}

fn is_break_or_control(c: char) -> bool {
    c.is_control() || c == '\u{2028}' || c == '\u{2029}'
}

pub fn check_subject(subject: &str) -> Result<(), String> {
    let subject = subject.trim();
    if subject.chars().count() > SUBJECT_CHARS_MAX || subject.contains(is_break_or_control) {
        return Err(format!(
            "a subject has at most {SUBJECT_CHARS_MAX} characters, and no line breaks or control characters"
        ));
    }
    Ok(())
}

pub fn check_attribute_name(name: &str) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
    let lower = name.to_ascii_lowercase();
    let rule = if !name.chars().all(is_allowed) || name.len() > ATTRIBUTE_NAME_BYTES_MAX {
        "has at most 256 letters, digits, underscores, hyphens and periods"
    } else if name.split('.').any(str::is_empty) {
        "has no leading, trailing or repeated period"
    } else if lower.starts_with("aws.") || lower.starts_with("amazon.") {
        "does not start with AWS. or Amazon."
    } else {
        return Ok(());
    };
    Err(format!(
        "{name} is not a valid attribute name, which {rule}"
    ))
}
