//! Confluent's and Aiven's `ExtractTopic`: takes the topic from the key, the value or a header.

use super::Transform;
use super::json_path;
use super::operand::Side;
use crate::config::tables::{NULL, REQUIRED, high, low, medium, text};
use crate::config::{Check, Definition, Kind, Settings};
use crate::data::{SinkRecord, Value};
use crate::error::ConnectError;

const SKIP: &str = "skip.missing.or.null";
const SKIP_DEF: Definition = low(
    SKIP,
    Kind::Boolean,
    text("false"),
    "Whether a record keeps its topic if the name is missing, null or empty. Otherwise it is a bad record.",
);
const FIELD_DOC: &str = "The field that has the topic's name. If not set, the whole key or value.";

pub(super) const CONFLUENT: &[Definition] = &[
    medium("field", Kind::String, text(""), FIELD_DOC),
    medium(
        "field.format",
        Kind::String,
        text("PLAIN"),
        "PLAIN: field is a name. JSON_PATH: it is a path such as $.a.b or $[\"a\"][\"b\"].",
    )
    .check(Check::OneOfIgnoringCase(&["PLAIN", "JSON_PATH", ""]))
    .recommend(&["PLAIN", "JSON_PATH"]),
    SKIP_DEF,
];

pub(super) const HEADER: &[Definition] = &[
    high("field", Kind::String, REQUIRED, "The header's name.").check(Check::NonEmpty),
    low(
        "field.format",
        Kind::String,
        text("PLAIN"),
        "The format of field.",
    )
    .only(&["PLAIN"], "a header has no fields"),
    SKIP_DEF,
];

pub(super) const AIVEN: &[Definition] =
    &[high("field.name", Kind::String, NULL, FIELD_DOC), SKIP_DEF];

enum Place {
    Header(String),
    /// An empty path is the whole key or value.
    Field(Side, Vec<String>),
}

pub(super) struct ExtractTopic {
    place: Place,
    skips_missing: bool,
    /// Aiven's `skip.missing.or.null` does not cover a field of a null key or value.
    skips_null_parent: bool,
}

fn plain_path(field: &str) -> Vec<String> {
    Vec::from_iter((!field.is_empty()).then(|| field.to_owned()))
}

fn at(place: Place, settings: &Settings) -> ExtractTopic {
    ExtractTopic {
        place,
        skips_missing: settings.boolean(SKIP),
        skips_null_parent: true,
    }
}

pub(super) fn confluent(
    side: Side,
    settings: &Settings,
) -> Result<Box<dyn Transform>, ConnectError> {
    let field = settings.required_text("field");
    let path = match settings.required_text("field.format") {
        "JSON_PATH" => json_path::parse_path(field)
            .map_err(|why| ConnectError::config(format!("field {field}: {why}")))?,
        _ => plain_path(field),
    };
    Ok(Box::new(at(Place::Field(side, path), settings)))
}

pub(super) fn header(settings: &Settings) -> Result<ExtractTopic, ConnectError> {
    let name = settings.required_text("field").to_owned();
    Ok(at(Place::Header(name), settings))
}

pub(super) fn aiven(side: Side, settings: &Settings) -> Result<Box<dyn Transform>, ConnectError> {
    let path = plain_path(settings.text("field.name").unwrap_or_default());
    Ok(Box::new(ExtractTopic {
        skips_null_parent: false,
        ..at(Place::Field(side, path), settings)
    }))
}

impl ExtractTopic {
    fn error(&self, what: &str) -> ConnectError {
        let place = match &self.place {
            Place::Header(name) => format!("header {name}"),
            Place::Field(Side::Key, path) if path.is_empty() => "key".to_owned(),
            Place::Field(Side::Value, path) if path.is_empty() => "value".to_owned(),
            Place::Field(_, path) => format!("field {}", path.join(".")),
        };
        ConnectError::data(format!("The topic is taken from the {place}, {what}"))
    }

    fn find<'a>(&self, record: &'a mut SinkRecord) -> Result<Option<&'a Value>, ConnectError> {
        let (whole, path) = match &self.place {
            Place::Header(name) => return Ok(record.header(name).map(|h| &h.value.value)),
            Place::Field(side, path) => (&side.of(record).value, path),
        };
        let has_fields = matches!(whole, Value::Struct(_) | Value::Map(_));
        if path.is_empty() || has_fields || whole.is_null() && self.skips_null_parent {
            return Ok(json_path::field(whole, path));
        }
        let found = whole.type_name();
        Err(self.error(&format!("which needs a struct or a map, not {found}")))
    }
}

impl Transform for ExtractTopic {
    fn apply(&mut self, mut record: SinkRecord) -> Result<Option<SinkRecord>, ConnectError> {
        let topic = match self.find(&mut record)? {
            None | Some(Value::Null) => String::new(),
            Some(value) => value.to_text().ok_or_else(|| {
                let found = value.type_name();
                self.error(&format!("which must be a string or a number, not {found}"))
            })?,
        };
        if !topic.is_empty() {
            record.topic = topic.into();
        } else if !self.skips_missing {
            return Err(self.error("which is missing, null or empty"));
        }
        Ok(Some(record))
    }

    fn routes_by_content(&self) -> bool {
        true
    }
}
