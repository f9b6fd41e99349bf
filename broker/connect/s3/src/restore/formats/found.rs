//! What an object has kept of its records, and what it has not.

use crate::connector::format::Field;
use crate::restore::{Job, Result};

/// A way in which restored bytes can differ from the original ones.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    Json(Field),
    Avro(Field),
    Strings(Field),
    Empty(Field),
    Separator,
    BinaryHeaders,
    RepeatedHeaders,
    NullHeaders,
}

impl Loss {
    fn text(self) -> String {
        match self {
            Loss::Json(part) => format!(
                "the original encoding of a {}: it is restored as JSON without a schema",
                part.name()
            ),
            Loss::Avro(part) => format!(
                "the schema id of a {}: it is restored as Avro with the object's schema",
                part.name()
            ),
            Loss::Strings(part) => format!(
                "the converter of a {0}: a string is restored as its text. Pass --base64 {0} for ByteArrayConverter, \
                 or --quoted {0} for JsonConverter",
                part.name()
            ),
            Loss::Empty(part) => format!(
                "the difference between an empty {} and null: both are restored as null",
                part.name()
            ),
            Loss::Separator => {
                "the lengths of records: one that contains the separator reads as several".into()
            }
            Loss::BinaryHeaders => {
                "the types of headers: a binary one is restored as base64, and JSON without spaces"
                    .into()
            }
            Loss::RepeatedHeaders => "headers with the same name, except the last one".into(),
            Loss::NullHeaders => "null headers: they are restored as empty ones".into(),
        }
    }
}

#[derive(Default)]
pub struct Found {
    pub(super) format: Option<&'static str>,
    fields: Vec<Field>,
    losses: Vec<Loss>,
    /// The Avro schemas of keys and values that need a schema id before them.
    pub schemas: [Option<String>; 2],
}

impl Found {
    pub(super) fn keep(&mut self, field: Field) {
        if !self.fields.contains(&field) {
            self.fields.push(field);
        }
    }

    pub(super) fn lose(&mut self, loss: Loss) {
        if !self.losses.contains(&loss) {
            self.losses.push(loss);
        }
    }

    pub fn depends_on_separator(&self) -> bool {
        self.losses.contains(&Loss::Separator)
    }

    /// Ends a message about a wrong number of records.
    pub fn split_hint(&self) -> &'static str {
        match self.depends_on_separator() {
            true => ". A record may contain the separator, or --bytes-separator is wrong",
            false => "",
        }
    }

    /// Prints what is lost. Fails if the range needs it.
    pub fn announce(&self, job: &Job) -> Result<()> {
        let Some(format) = self.format.filter(|_| !self.fields.is_empty()) else {
            return Ok(());
        };
        let note = |what: &str| {
            job.report
                .note(&format!("{format} objects did not keep {what}"))
        };
        for (field, what) in [
            (Field::Key, "keys: their records get none"),
            (Field::Headers, "headers: their records get none"),
            (
                Field::Timestamp,
                "timestamps: their records get the current time",
            ),
        ] {
            if !self.fields.contains(&field) {
                note(what);
            }
        }
        self.losses.iter().for_each(|loss| note(&loss.text()));
        if !self.fields.contains(&Field::Value) {
            job.report
                .note("objects without values are restored as tombstones");
        }
        let range = &job.options.range;
        if range.since.or(range.until).is_some() && !self.fields.contains(&Field::Timestamp) {
            return Err(format!(
                "--since and --until need timestamps, which these {format} objects lack. Select offsets instead"
            ));
        }
        Ok(())
    }
}
