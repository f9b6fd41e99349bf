//! Objects and arrays under open, closed and partially open content models.

use std::fmt::{self, Display};

use super::{
    constraints,
    graph::{ANY, Array, Id, NEVER, Object},
    patterns::Patterns,
};
use crate::compatibility::solver::{Pair, Solver, Step, cost};

/// A place in an object or a tuple. It displays as its path.
#[derive(Clone, Copy)]
enum Member<'a> {
    Property(&'a str),
    Pattern(&'a str),
    Item(usize),
}

impl Display for Member<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Property(name) => write!(f, "/properties/{}", escape(name)),
            Self::Pattern(pattern) => write!(f, "/patternProperties/{}", escape(pattern)),
            Self::Item(index) => write!(f, "/items/{index}"),
        }
    }
}

impl Member<'_> {
    /// Only the reader declares this member. The writer may already have used it as additional content.
    fn added(self, solver: &mut Solver<'_>, reader: Id, additional: Id) -> Step {
        let refusal = if additional == ANY {
            (
                "ADDED_TO_OPEN_CONTENT_MODEL",
                "the reader restricts a value for which the writer's open content model allows anything",
            )
        } else {
            (
                "ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
                "the reader rejects values that the writer allows as additional content",
            )
        };
        self.require(solver, (reader, additional), refusal)
    }

    /// Only the writer declares this member, so the reader treats it as additional content.
    fn removed(self, solver: &mut Solver<'_>, additional: Id, writer: Id) -> Step {
        let refusal = if additional == NEVER {
            (
                "REMOVED_FROM_CLOSED_CONTENT_MODEL",
                "the writer declares a value that the reader's closed content model forbids",
            )
        } else {
            (
                "REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
                "the writer declares a value that does not fit the reader's additional content",
            )
        };
        self.require(solver, (additional, writer), refusal)
    }

    fn require(self, solver: &mut Solver<'_>, pair: Pair, (change, text): (&str, &str)) -> Step {
        if solver.holds(pair)? {
            return Ok(());
        }
        let noun = match self {
            Self::Property(_) | Self::Pattern(_) => "PROPERTY",
            Self::Item(_) => "ITEM",
        };
        solver.refuse(format_args!("{noun}_{change}"), self, text)
    }
}

pub fn objects(
    solver: &mut Solver<'_>,
    patterns: &Patterns,
    reader: &Object<'_>,
    writer: &Object<'_>,
) -> Step {
    for (name, &read) in &reader.properties {
        solver.charge(cost([name]))?;
        if let Some(&written) = writer.properties.get(name) {
            solver.require(Member::Property(name), (read, written))?;
        } else {
            for schema in patterns.schemas_for(solver, writer, name)? {
                Member::Property(name).added(solver, read, schema)?;
            }
        }
    }
    for (name, &written) in &writer.properties {
        solver.charge(cost([name]))?;
        if !reader.properties.contains_key(name) {
            for schema in patterns.schemas_for(solver, reader, name)? {
                Member::Property(name).removed(solver, schema, written)?;
            }
        }
    }
    pattern_properties(solver, patterns, reader, writer)?;
    conditional_properties(solver, patterns, reader, writer)?;
    solver.require("/propertyNames", (reader.names, writer.names))?;
    required(solver, reader, writer)?;
    additional(
        solver,
        "ADDITIONAL_PROPERTIES",
        "/additionalProperties",
        (reader.additional, writer.additional),
    )?;
    dependencies(solver, reader, writer)?;
    constraints::range(
        solver,
        constraints::PROPERTIES,
        reader.keywords,
        writer.keywords,
    )
}

pub fn arrays(solver: &mut Solver<'_>, reader: &Array<'_>, writer: &Array<'_>) -> Step {
    for (index, &read) in reader.tuple.iter().enumerate() {
        match writer.tuple.get(index) {
            Some(&written) => solver.require(Member::Item(index), (read, written))?,
            None => Member::Item(index).added(solver, read, writer.rest)?,
        }
    }
    for (index, &written) in writer.tuple.iter().enumerate().skip(reader.tuple.len()) {
        Member::Item(index).removed(solver, reader.rest, written)?;
    }
    if reader.tuple.is_empty() {
        solver.require("/items", (reader.rest, writer.rest))?;
    } else {
        additional(
            solver,
            "ADDITIONAL_ITEMS",
            "/additionalItems",
            (reader.rest, writer.rest),
        )?;
    }
    conditional_items(solver, reader, writer)?;
    contains(solver, reader, writer)?;
    if reader.keywords["uniqueItems"] == true && writer.keywords["uniqueItems"] != true {
        constraints::refuse(
            solver,
            "UNIQUE_ITEMS_ADDED",
            "uniqueItems",
            reader.keywords,
            writer.keywords,
        )?;
    }
    constraints::range(solver, constraints::ITEMS, reader.keywords, writer.keywords)
}

fn pattern_properties(
    solver: &mut Solver<'_>,
    patterns: &Patterns,
    reader: &Object<'_>,
    writer: &Object<'_>,
) -> Step {
    let find = |object: &Object<'_>, pattern: &str| {
        let found = object.patterns.iter().find(|(own, _)| *own == pattern);
        found.map(|(_, schema)| *schema)
    };
    for &(pattern, read) in &reader.patterns {
        solver.charge(cost([pattern]) * (1 + writer.patterns.len()))?;
        if let Some(written) = find(writer, pattern) {
            solver.require(Member::Pattern(pattern), (read, written))?;
            continue;
        }
        // Any of the writer's patterns can match the same names.
        let others = writer.patterns.iter().map(|(_, schema)| *schema);
        for written in others.chain([writer.additional]) {
            Member::Pattern(pattern).added(solver, read, written)?;
        }
        for (name, &written) in writer.properties.iter().filter(|_| read != ANY) {
            if reader.properties.contains_key(name)
                && patterns.matches(solver, pattern, name)? != Some(false)
            {
                Member::Pattern(pattern).added(solver, read, written)?;
            }
        }
    }
    for &(pattern, written) in &writer.patterns {
        solver.charge(cost([pattern]) * (1 + reader.patterns.len()))?;
        if find(reader, pattern).is_none() {
            Member::Pattern(pattern).removed(solver, reader.additional, written)?;
        }
    }
    Ok(())
}

/// A property that a branch of the writer may declare can have any value. If the reader declares it in the same places,
/// the comparison of the branches decides.
fn conditional_properties(
    solver: &mut Solver<'_>,
    patterns: &Patterns,
    reader: &Object<'_>,
    writer: &Object<'_>,
) -> Step {
    let (read, written) = (&reader.conditional, &writer.conditional);
    solver.charge(cost(written.names.keys()) + cost(written.patterns.keys()))?;
    let covers = |read: Option<&Vec<u64>>, written: &[u64]| {
        let mut read = read.into_iter().flatten();
        written.iter().all(|place| read.any(|other| other == place))
    };
    for (name, places) in &written.names {
        solver.charge(places.len())?;
        if covers(read.names.get(name), places) {
            continue;
        }
        let schemas = match reader.properties.get(name) {
            Some(schema) => vec![*schema],
            None => patterns.schemas_for(solver, reader, name)?,
        };
        for schema in schemas {
            Member::Property(name).removed(solver, schema, ANY)?;
        }
    }
    for (pattern, places) in &written.patterns {
        for (name, &schema) in &reader.properties {
            solver.charge(cost([name]))?;
            if !writer.properties.contains_key(name)
                && patterns.matches(solver, pattern, name)? != Some(false)
            {
                Member::Property(name).added(solver, schema, ANY)?;
            }
        }
        if !covers(read.patterns.get(pattern), places) {
            Member::Pattern(pattern).removed(solver, reader.additional, ANY)?;
        }
    }
    Ok(())
}

/// An item that a branch of the writer, or its `contains`, may evaluate can have any value. The reader exempts it from
/// `unevaluatedItems` only if its subschemas evaluate the same items.
fn conditional_items(solver: &mut Solver<'_>, reader: &Array<'_>, writer: &Array<'_>) -> Step {
    solver.charge(writer.conditional.len())?;
    let longest = writer.conditional.iter().copied().max().unwrap_or_default();
    let items = reader.tuple.iter().enumerate().take(longest);
    for (index, &read) in items.skip(writer.tuple.len()) {
        Member::Item(index).added(solver, read, ANY)?;
    }
    let declared = reader.tuple.len().max(writer.tuple.len());
    match longest > declared && reader.conditional != writer.conditional {
        true => Member::Item(declared).removed(solver, reader.rest, ANY),
        false => Ok(()),
    }
}

fn contains(solver: &mut Solver<'_>, reader: &Array<'_>, writer: &Array<'_>) -> Step {
    let Some(read) = reader.contains else {
        return Ok(());
    };
    let Some(written) = writer.contains else {
        return solver.refuse(
            "CONTAINS_ADDED",
            "/contains",
            "only the reader requires an item of this kind",
        );
    };
    solver.require("/contains", (read, written))?;
    let bounds = |array: &Array<'_>| {
        let bound = |keyword: &str| array.keywords[keyword].as_f64();
        let max = bound("maxContains").unwrap_or(f64::INFINITY);
        (bound("minContains").unwrap_or(1.0), max)
    };
    let ((min, max), (written_min, written_max)) = (bounds(reader), bounds(writer));
    // A schema that matches more items can exceed the maximum.
    if min > written_min
        || max < written_max
        || (max.is_finite() && !solver.holds((written, read))?)
    {
        return solver.refuse(
            "CONTAINS_NARROWED",
            "/contains",
            "the writer allows a number of matching items that the reader does not",
        );
    }
    Ok(())
}

fn additional(solver: &mut Solver<'_>, name: &str, path: &str, pair: Pair) -> Step {
    let (change, verb) = match pair {
        _ if solver.holds(pair)? => return Ok(()),
        (NEVER, _) => ("REMOVED", "forbids"),
        (_, ANY) => ("NARROWED", "restricts"),
        _ => return solver.require(path, pair),
    };
    solver.refuse(
        format_args!("{name}_{change}"),
        path,
        format_args!("the reader {verb} additional content that the writer allows"),
    )
}

fn required(solver: &mut Solver<'_>, reader: &Object<'_>, writer: &Object<'_>) -> Step {
    solver.charge(cost(reader.required.keys()))?;
    for (name, &has_default) in &reader.required {
        if has_default || writer.required.contains_key(name) {
            continue;
        }
        let is_open = writer.additional == ANY && writer.patterns.is_empty();
        let (error_type, keyword) = if is_open || writer.properties.contains_key(name) {
            ("REQUIRED_ATTRIBUTE_ADDED", "required")
        } else {
            (
                "REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL",
                "properties",
            )
        };
        solver.refuse(
            error_type,
            format_args!("/{keyword}/{}", escape(name)),
            format_args!(
                "the reader requires '{name}' without a default and the writer may omit it"
            ),
        )?;
    }
    Ok(())
}

fn dependencies(solver: &mut Solver<'_>, reader: &Object<'_>, writer: &Object<'_>) -> Step {
    let path = |name: &str| format!("/dependencies/{}", escape(name));
    for (name, read) in &reader.dependent_names {
        solver.charge(cost([name]) + cost(read))?;
        let written = writer.dependent_names.get(name);
        let Some(missing) = read
            .iter()
            .find(|&other| !written.is_some_and(|names| names.contains(other)))
        else {
            continue;
        };
        let error_type = match written {
            None => "DEPENDENCY_ARRAY_ADDED",
            Some(written) if written.is_subset(read) => "DEPENDENCY_ARRAY_EXTENDED",
            Some(_) => "DEPENDENCY_ARRAY_CHANGED",
        };
        solver.refuse(
            error_type,
            path(name),
            format_args!("only the reader requires '{missing}' when '{name}' is present"),
        )?;
    }
    for (name, &read) in &reader.dependent_schemas {
        solver.charge(cost([name]))?;
        match writer.dependent_schemas.get(name) {
            Some(&written) => solver.require(path(name), (read, written))?,
            None => solver.refuse(
                "DEPENDENCY_SCHEMA_ADDED",
                path(name),
                format_args!("only the reader applies a further schema when '{name}' is present"),
            )?,
        }
    }
    Ok(())
}

/// Escapes a segment of a JSON Pointer.
fn escape(name: &str) -> String {
    name.replace('~', "~0").replace('/', "~1")
}
