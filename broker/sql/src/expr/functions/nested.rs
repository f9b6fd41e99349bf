//! Arrays, maps and rows. They are JSON text, so the functions work on raw elements.

use std::cmp::Ordering;
use std::collections::HashSet;

use indexmap::IndexMap;

use super::text::{check_length, join};
use super::{Call, Function, INTEGER, Param, TEXT, function};
use crate::value::{DataError, Datum, Type, json};

const NESTED: Param = Param::Of(Type::Json);
const BOOLEAN: Param = Param::Of(Type::Boolean);
const VALUE: Param = Param::Value;

type Result<T> = std::result::Result<T, DataError>;

pub(super) static FUNCTIONS: &[Function] = &[
    function(&["ARRAY"], &[VALUE], Type::Json, |c| {
        array(c.values.iter().map(raw))
    })
    .variadic()
    .accepting_null(),
    function(&["MAP"], &[VALUE, VALUE], Type::Json, |c| {
        let pairs = c.values.as_chunks().0.iter();
        map(pairs.map(|[key, value]| Ok((name(key)?, raw(value)))))
    })
    .variadic()
    .accepting_null(),
    function(&["ROW"], &[VALUE], Type::Json, |c| {
        let fields = c.values.iter().enumerate();
        map(fields.map(|(index, value)| Ok((format!("EXPR${index}"), raw(value)))))
    })
    .variadic()
    .accepting_null(),
    function(&["CARDINALITY"], &[NESTED], Type::Integer, |c| {
        let mut count = 0;
        if let Datum::Json(raw) = &c.values[0] {
            json::for_each_child(raw, |_, _| count += 1)?;
        }
        Ok(Datum::Integer(count))
    }),
    function(&["ELEMENT"], &[NESTED], Type::Any, |c| {
        match elements(&c.values[0])?[..] {
            [] => Ok(Datum::Null),
            [only] => read(only),
            _ => Err(DataError::new("the array has more than one element")),
        }
    }),
    function(&["ARRAY_CONTAINS"], &[NESTED, VALUE], Type::Boolean, |c| {
        Ok(position(c)?.is_some().into())
    })
    .accepting_null_after_first(),
    function(&["ARRAY_POSITION"], &[NESTED, VALUE], Type::Integer, |c| {
        Ok(position(c)?.map_or(0, |index| index as i64 + 1).into())
    }),
    function(&["ARRAY_REMOVE"], &[NESTED, VALUE], Type::Json, |c| {
        filter(elements(&c.values[0])?, |element| {
            Ok(!equals(element, &c.values[1])?)
        })
    })
    .accepting_null_after_first(),
    function(&["ARRAY_APPEND"], &[NESTED, VALUE], Type::Json, |c| {
        array(
            elements(&c.values[0])?
                .into_iter()
                .chain([&*raw(&c.values[1])]),
        )
    })
    .accepting_null_after_first(),
    function(&["ARRAY_PREPEND"], &[NESTED, VALUE], Type::Json, |c| {
        array(
            [&*raw(&c.values[1])]
                .into_iter()
                .chain(elements(&c.values[0])?),
        )
    })
    .accepting_null_after_first(),
    function(&["ARRAY_CONCAT"], &[NESTED], Type::Json, |c| {
        array(all_elements(c)?)
    })
    .variadic(),
    function(&["ARRAY_DISTINCT"], &[NESTED], Type::Json, distinct),
    function(&["ARRAY_UNION"], &[NESTED, NESTED], Type::Json, distinct),
    function(&["ARRAY_INTERSECT"], &[NESTED, NESTED], Type::Json, |c| {
        let mut others = keys(&c.values[1])?;
        filter(elements(&c.values[0])?, |element| {
            Ok(others.remove(&key(element)?))
        })
    }),
    function(&["ARRAY_EXCEPT"], &[NESTED, NESTED], Type::Json, |c| {
        let mut seen = keys(&c.values[1])?;
        filter(elements(&c.values[0])?, |element| {
            Ok(seen.insert(key(element)?))
        })
    }),
    function(&["ARRAY_REVERSE"], &[NESTED], Type::Json, |c| {
        array(elements(&c.values[0])?.into_iter().rev())
    }),
    function(
        &["ARRAY_SORT"],
        &[NESTED, BOOLEAN, BOOLEAN],
        Type::Json,
        sort,
    )
    .optional(2),
    function(&["ARRAY_MIN"], &[NESTED], Type::Any, |c| {
        Ok(present(c)?.min_by(Datum::total_cmp).unwrap_or_default())
    }),
    function(&["ARRAY_MAX"], &[NESTED], Type::Any, |c| {
        Ok(present(c)?.max_by(Datum::total_cmp).unwrap_or_default())
    }),
    function(
        &["ARRAY_SLICE"],
        &[NESTED, INTEGER, INTEGER],
        Type::Json,
        slice,
    )
    .optional(1),
    function(&["ARRAY_JOIN"], &[NESTED, TEXT, TEXT], Type::Text, |c| {
        let texts = elements(&c.values[0])?
            .into_iter()
            .map(|raw| json::read(raw, Type::Text));
        let texts = texts.collect::<Result<Vec<_>>>()?;
        let parts = texts
            .iter()
            .filter_map(|text| text.as_str().or(c.optional_text(2)));
        join(&parts.collect::<Vec<_>>(), c.text(1))
    })
    .optional(1),
    function(&["MAP_KEYS"], &[NESTED], Type::Json, |c| {
        array(members(&c.values[0])?.keys().map(|name| quote(name)))
    }),
    function(&["MAP_VALUES"], &[NESTED], Type::Json, |c| {
        array(members(&c.values[0])?.values())
    }),
    function(&["MAP_ENTRIES"], &[NESTED], Type::Json, |c| {
        let entries = members(&c.values[0])?.into_iter();
        array(entries.map(|(name, value)| format!(r#"{{"key":{},"value":{value}}}"#, quote(&name))))
    }),
    function(&["MAP_FROM_ARRAYS"], &[NESTED, NESTED], Type::Json, |c| {
        let (keys, values) = (elements(&c.values[0])?, elements(&c.values[1])?);
        if keys.len() != values.len() {
            return Err(DataError::new("the arrays have different lengths"));
        }
        let pairs = keys.into_iter().zip(values);
        map(pairs.map(|(key, value)| Ok((name(&read(key)?)?, value))))
    }),
    function(&["MAP_UNION"], &[NESTED], Type::Json, |c| {
        let maps = c.values.iter().map(members).collect::<Result<Vec<_>>>()?;
        map(maps.into_iter().flatten().map(Ok))
    })
    .variadic(),
];

/// A value as JSON text.
pub(super) fn raw(value: &Datum) -> String {
    let mut out = Vec::new();
    value.write_json(&mut out);
    String::from_utf8(out).unwrap_or_default()
}

pub(super) fn quote(text: &str) -> String {
    raw(&Datum::text(text))
}

fn read(raw: &str) -> Result<Datum> {
    json::read(raw, Type::Any)
}

/// Joins the parts with commas, between two brackets.
fn enclose(
    open: char,
    parts: impl IntoIterator<Item = impl AsRef<str>>,
    close: char,
) -> Result<Datum> {
    let mut text = String::from(open);
    for part in parts {
        ottla_budget::check();
        if text.len() > 1 {
            text.push(',');
        }
        text.push_str(part.as_ref());
        check_length(text.len())?;
    }
    text.push(close);
    // Reading checks the depth.
    read(&text)
}

/// An array of raw values.
pub(super) fn array(elements: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Datum> {
    enclose('[', elements, ']')
}

/// An object of names and raw values. A repeated name keeps its last value.
pub(super) fn map(
    members: impl Iterator<Item = Result<(String, impl AsRef<str>)>>,
) -> Result<Datum> {
    let members = members.inspect(|_| ottla_budget::check());
    let members = members.collect::<Result<IndexMap<_, _>>>()?;
    let text = members
        .iter()
        .map(|(name, value)| format!("{}:{}", quote(name), value.as_ref()));
    enclose('{', text, '}')
}

/// The member name for a key, as `map[key]` looks for it.
pub(super) fn name(key: &Datum) -> Result<String> {
    let text = key.key_text().map(|text| text.to_string());
    text.ok_or_else(|| DataError::new("a key is NULL"))
}

pub(super) fn elements(value: &Datum) -> Result<Vec<&str>> {
    let mut elements = Vec::new();
    match value {
        Datum::Json(raw) if raw.starts_with('[') => json::for_each_child(raw, |_, element| {
            ottla_budget::check();
            elements.push(element);
        })?,
        other => return Err(json::wrong_shape(other, "an array")),
    }
    Ok(elements)
}

pub(super) fn members(value: &Datum) -> Result<IndexMap<String, &str>> {
    let mut members = IndexMap::new();
    match value {
        Datum::Json(raw) if raw.starts_with('{') => json::for_each_child(raw, |name, member| {
            ottla_budget::check();
            members.insert(name.to_owned(), member);
        })?,
        other => return Err(json::wrong_shape(other, "a map")),
    }
    Ok(members)
}

fn all_elements<'a>(call: &Call<'a>) -> Result<Vec<&'a str>> {
    let mut all = Vec::new();
    for value in call.values {
        all.extend(elements(value)?);
    }
    Ok(all)
}

fn values(raw: &[&str]) -> Result<Vec<Datum>> {
    let raw = raw.iter().inspect(|_| ottla_budget::check());
    raw.map(|element| read(element)).collect()
}

/// The elements of the first argument that are not NULL.
fn present(call: &Call<'_>) -> Result<impl Iterator<Item = Datum> + use<>> {
    let values = values(&elements(&call.values[0])?)?;
    Ok(values.into_iter().filter(|value| !value.is_null()))
}

/// As `=`, except that NULL equals NULL and nested values are compared by their text.
fn equals(element: &str, value: &Datum) -> Result<bool> {
    Ok(match (&read(element)?, value) {
        (element @ Datum::Null, _)
        | (element, Datum::Null)
        | (element @ Datum::Json(_), Datum::Json(_)) => element == value,
        (element, _) => element.compare(value)?.is_eq(),
    })
}

fn position(call: &Call<'_>) -> Result<Option<usize>> {
    for (index, element) in elements(&call.values[0])?.into_iter().enumerate() {
        if equals(element, &call.values[1])? {
            return Ok(Some(index));
        }
    }
    Ok(None)
}

fn filter(elements: Vec<&str>, mut keep: impl FnMut(&str) -> Result<bool>) -> Result<Datum> {
    let mut kept = Vec::new();
    for element in elements {
        ottla_budget::check();
        if keep(element)? {
            kept.push(element);
        }
    }
    array(kept)
}

/// Elements are equal if GROUP BY would put them in one group.
fn key(element: &str) -> Result<Vec<u8>> {
    let mut key = Vec::new();
    read(element)?.write_key(&mut key);
    Ok(key)
}

fn keys(value: &Datum) -> Result<HashSet<Vec<u8>>> {
    let elements = elements(value)?.into_iter();
    elements
        .inspect(|_| ottla_budget::check())
        .map(key)
        .collect()
}

fn distinct(call: &Call<'_>) -> Result<Datum> {
    let mut seen = HashSet::new();
    filter(
        all_elements(call)?,
        |element| Ok(seen.insert(key(element)?)),
    )
}

fn sort(call: &Call<'_>) -> Result<Datum> {
    let flag = |index: usize| {
        call.values
            .get(index)
            .map(|value| *value == Datum::Boolean(true))
    };
    let ascending = flag(1).unwrap_or(true);
    let nulls_first = flag(2).unwrap_or(ascending);
    let forward =
        |is_forward: bool, order: Ordering| if is_forward { order } else { order.reverse() };
    let raw = elements(&call.values[0])?;
    let mut pairs: Vec<_> = values(&raw)?.into_iter().zip(raw).collect();
    pairs.sort_by(|(a, _), (b, _)| {
        ottla_budget::check();
        forward(nulls_first, b.is_null().cmp(&a.is_null()))
            .then_with(|| forward(ascending, a.total_cmp(b)))
    });
    array(pairs.into_iter().map(|(_, raw)| raw))
}

fn slice(call: &Call<'_>) -> Result<Datum> {
    let elements = elements(&call.values[0])?;
    let length = elements.len() as i64;
    let position = |offset: i64| {
        if offset < 0 {
            offset + length + 1
        } else {
            offset.max(1)
        }
    };
    let range = position(call.integer(1))..=position(call.optional_integer(2).unwrap_or(length));
    let numbered = elements.into_iter().zip(1..);
    array(
        numbered
            .filter(|(_, position)| range.contains(position))
            .map(|(element, _)| element),
    )
}
