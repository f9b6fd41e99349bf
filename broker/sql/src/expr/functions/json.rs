//! Functions that write or check JSON text.

use std::collections::BTreeMap;

use super::nested::{array, elements, map, members, name, raw};
use super::{Call, Function, Param, TEXT, function};
use crate::value::{DataError, Datum, Type, json};

/// The first argument of JSON_OBJECT and JSON_ARRAY: true for NULL ON NULL, false for ABSENT ON NULL.
const KEEPS_NULL: Param = Param::Of(Type::Boolean);

pub(super) static FUNCTIONS: &[Function] = &[
    function(
        &["JSON_OBJECT"],
        &[KEEPS_NULL, Param::Value],
        Type::Text,
        |c| {
            let mut sorted = BTreeMap::new();
            let (pairs, _) = c.values[1..].as_chunks();
            for [key, value] in pairs.iter().filter(|[_, value]| is_kept(c, value)) {
                sorted.insert(name(key)?, write(value)?);
            }
            map(sorted.into_iter().map(Ok))?.cast(Type::Text)
        },
    )
    .optional(1)
    .variadic()
    .accepting_null(),
    function(
        &["JSON_ARRAY"],
        &[KEEPS_NULL, Param::Value],
        Type::Text,
        |c| {
            let kept = c.values[1..].iter().filter(|value| is_kept(c, value));
            array(kept.map(write).collect::<Result<Vec<_>, _>>()?)?.cast(Type::Text)
        },
    )
    .optional(1)
    .variadic()
    .accepting_null(),
    function(&["JSON_STRING"], &[Param::Value], Type::Text, |c| {
        write(&c.values[0]).map(Datum::from)
    }),
    function(&["JSON"], &[TEXT], Type::Any, |c| match c.text(0).trim() {
        "" => Ok(Datum::Null),
        text => Datum::from_json(text),
    }),
    function(&["IS JSON"], &[TEXT, TEXT], Type::Boolean, |c| {
        let shape = json::raw(c.text(0)).map(|raw| match raw.as_bytes() {
            [b'{', ..] => "OBJECT",
            [b'[', ..] => "ARRAY",
            _ => "SCALAR",
        });
        Ok(shape
            .is_ok_and(|shape| ["VALUE", shape].contains(&c.text(1)))
            .into())
    })
    .accepting_null(),
];

fn is_kept(call: &Call<'_>, value: &Datum) -> bool {
    !value.is_null() || call.values[0] == Datum::Boolean(true)
}

/// JSON text as Flink writes it, with the members of every object sorted by name.
fn write(value: &Datum) -> Result<String, DataError> {
    let child = |raw: &str| match raw.starts_with(['{', '[']) {
        true => write(&json::read(raw, Type::Any)?),
        false => Ok(raw.to_owned()),
    };
    Ok(match value {
        Datum::Json(text) if text.starts_with('{') => {
            let mut members = members(value)?;
            members.sort_keys();
            raw(&map(members
                .into_iter()
                .map(|(name, member)| Ok((name, child(member)?))))?)
        }
        Datum::Json(_) => {
            let elements = elements(value)?.into_iter().map(child);
            raw(&array(elements.collect::<Result<Vec<_>, _>>()?)?)
        }
        _ => raw(value),
    })
}
