//! Confluent's `Filter$Key` and `Filter$Value`: keeps or drops records by a condition on their fields.

use super::Transform;
use super::json_path::Condition;
use super::operand::Side;
use crate::config::tables::{REQUIRED, high, medium, text};
use crate::config::{Check, Definition, Kind, Settings};
use crate::data::SinkRecord;
use crate::error::ConnectError;

pub(super) const TABLE: &[Definition] = &[
    high(
        "filter.condition",
        Kind::String,
        REQUIRED,
        "JSONPath with a condition: $[?(@.amount > 1000 && @.country != 'FR')].",
    )
    .check(Check::By(condition)),
    high(
        "filter.type",
        Kind::String,
        REQUIRED,
        "include: only records for which it holds are kept. exclude: they are dropped.",
    )
    .one_of(&["include", "exclude"]),
    medium(
        "missing.or.null.behavior",
        Kind::String,
        text("fail"),
        "How to handle a record in which the path matches nothing: fail, include or exclude.",
    )
    .one_of(&["fail", "include", "exclude"]),
];

fn condition(text: &str) -> Result<(), String> {
    Condition::parse(text).map(|_| ())
}

struct FilterCondition {
    side: Side,
    condition: Condition,
    text: String,
    include: bool,
    /// `None`: it fails.
    keep_missing: Option<bool>,
}

pub(super) fn build(side: Side, settings: &Settings) -> Result<Box<dyn Transform>, ConnectError> {
    let text = settings.required_text("filter.condition");
    let condition = Condition::parse(text);
    Ok(Box::new(FilterCondition {
        side,
        condition: condition.map_err(|e| ConnectError::config(format!("filter.condition: {e}")))?,
        text: text.to_owned(),
        include: settings.required_text("filter.type") == "include",
        keep_missing: match settings.required_text("missing.or.null.behavior") {
            "include" => Some(true),
            "exclude" => Some(false),
            _ => None,
        },
    }))
}

impl Transform for FilterCondition {
    fn apply(&mut self, mut record: SinkRecord) -> Result<Option<SinkRecord>, ConnectError> {
        let holds = self.condition.holds(&self.side.of(&mut record).value);
        let keep = match (holds, self.keep_missing) {
            (Some(holds), _) => holds == self.include,
            (None, Some(keep)) => keep,
            (None, None) => {
                let why = format!("{} leads to nothing in this record", self.text);
                return Err(ConnectError::data(why));
            }
        };
        Ok(keep.then_some(record))
    }
}
