//! Protobuf's rules for updating a message, and Confluent's for packages and removed messages.
//!
//! Messages are matched by name and fields by number. A path starts at the file that declares the message.

use std::collections::{HashMap, HashSet};

use ottla_schema::protobuf::ProtobufSchema;
use prost_reflect::{
    Cardinality, FieldDescriptor, FileDescriptor, Kind, MessageDescriptor, OneofDescriptor,
};

use super::solver::{Pair, Reason, Rules, Solver, Step, cost, solve};

/// Stands for the two files. Every other pair holds positions in `Side::messages`.
const FILES: Pair = (usize::MAX, usize::MAX);

pub fn reasons(reader: &ProtobufSchema, writer: &ProtobufSchema) -> Vec<Reason> {
    solve(
        &Update {
            reader: Side::new(reader.file()),
            writer: Side::new(writer.file()),
        },
        FILES,
    )
}

struct Side<'a> {
    file: &'a FileDescriptor,
    /// Includes nested and imported messages.
    messages: Vec<MessageDescriptor>,
    positions: HashMap<String, usize>,
}

impl<'a> Side<'a> {
    fn new(file: &'a FileDescriptor) -> Self {
        let messages: Vec<_> = file.parent_pool().all_messages().collect();
        let positions = messages
            .iter()
            .map(|message| message.full_name().to_owned())
            .zip(0..)
            .collect();
        Self {
            file,
            messages,
            positions,
        }
    }

    fn declares(&self, message: &MessageDescriptor) -> bool {
        message.parent_file() == *self.file
    }
}

struct Update<'a> {
    reader: Side<'a>,
    writer: Side<'a>,
}

impl Rules for Update<'_> {
    fn compare(&self, solver: &mut Solver<'_>, pair: Pair) -> Step {
        if pair == FILES {
            return self.files(solver);
        }
        let (reader, writer) = (&self.reader.messages[pair.0], &self.writer.messages[pair.1]);
        solver.charge(
            (1 + reader.fields().len() + writer.fields().len()) * cost([writer.full_name()]),
        )?;
        let path = path(writer);
        self.fields(solver, &path, reader, writer)?;
        oneofs(solver, &path, reader, writer)
    }
}

impl Update<'_> {
    fn files(&self, solver: &mut Solver<'_>) -> Step {
        let (reader, writer) = (
            self.reader.file.package_name(),
            self.writer.file.package_name(),
        );
        if reader != writer {
            return solver.refuse(
                "PACKAGE_CHANGED",
                "",
                format_args!("the reader's package is '{reader}' and the writer's is '{writer}'"),
            );
        }
        for (writer, message) in self.writer.messages.iter().enumerate() {
            solver.charge(cost([message.full_name()]))?;
            if !self.writer.declares(message) || message.is_map_entry() {
                continue;
            }
            match self.reader.positions.get(message.full_name()) {
                Some(&reader) if self.reader.declares(&self.reader.messages[reader]) => {
                    solver.require("", (reader, writer))?
                }
                _ => solver.refuse(
                    "MESSAGE_REMOVED",
                    path(message),
                    format_args!(
                        "the reader does not declare the message '{}'",
                        message.full_name()
                    ),
                )?,
            }
        }
        Ok(())
    }

    fn fields(
        &self,
        solver: &mut Solver<'_>,
        path: &str,
        reader: &MessageDescriptor,
        writer: &MessageDescriptor,
    ) -> Step {
        for field in reader.fields() {
            let path = format!("{path}/{}", field.number());
            let written = writer.get_field(field.number());
            if is_required(&field) && !written.as_ref().is_some_and(is_required) {
                solver.refuse(
                    "REQUIRED_FIELD_ADDED",
                    &path,
                    format_args!(
                        "the reader requires the field '{}' and the writer does not",
                        field.name()
                    ),
                )?;
            }
            if let Some(written) = written {
                self.field_types(solver, &path, &field, &written)?;
            }
        }
        for field in writer.fields().filter(is_required) {
            if reader.get_field(field.number()).is_none() {
                solver.refuse(
                    "REQUIRED_FIELD_REMOVED",
                    format_args!("{path}/{}", field.number()),
                    format_args!("the reader lacks the required field '{}'", field.name()),
                )?;
            }
        }
        Ok(())
    }

    fn field_types(
        &self,
        solver: &mut Solver<'_>,
        path: &str,
        reader: &FieldDescriptor,
        writer: &FieldDescriptor,
    ) -> Step {
        let error_type = match (reader.kind(), writer.kind()) {
            (Kind::Message(read), Kind::Message(written))
                if reader.is_group() == writer.is_group() =>
            {
                let names = [read.full_name(), written.full_name()];
                solver.charge(cost(names))?;
                // A map's entry type is named after its field, and fields may be renamed.
                if names[0] == names[1]
                    || (reader.is_map() && writer.is_map())
                    || (reader.is_map() == writer.is_map() && succeeds(solver, &read, &written)?)
                {
                    return solver.require(
                        "",
                        (
                            self.reader.positions[names[0]],
                            self.writer.positions[names[1]],
                        ),
                    );
                }
                "FIELD_NAMED_TYPE_CHANGED"
            }
            (Kind::Message(_), _) | (_, Kind::Message(_)) => "FIELD_KIND_CHANGED",
            _ if encoding(reader) != encoding(writer) => "FIELD_SCALAR_KIND_CHANGED",
            (Kind::String | Kind::Bytes, _) => return Ok(()),
            _ if reader.is_list() != writer.is_list() && has_label(reader) && has_label(writer) => {
                "FIELD_NUMERIC_LABEL_CHANGED"
            }
            _ => return Ok(()),
        };
        solver.refuse(
            error_type,
            path,
            format_args!(
                "the writer's '{}' cannot be read as '{}'",
                declaration(writer),
                declaration(reader)
            ),
        )
    }
}

/// Whether a message under another full name is the same one, moved or renamed. The wire format has no type names, but
/// an unrelated message would lose the values, and readers interpret the well-known types by their names.
fn succeeds(
    solver: &mut Solver<'_>,
    reader: &MessageDescriptor,
    writer: &MessageDescriptor,
) -> Step<bool> {
    solver.charge(writer.fields().map(|field| cost([field.name()])).sum())?;
    let is_well_known = |message: &MessageDescriptor| {
        ["google.protobuf", "google.type", "confluent.type"].contains(&message.package_name())
    };
    let is_kept = |field: FieldDescriptor| {
        let read = reader.get_field(field.number());
        read.is_some_and(|read| read.name() == field.name())
    };
    Ok(!is_well_known(reader)
        && !is_well_known(writer)
        && (reader.name() == writer.name() || writer.fields().all(is_kept)))
}

fn oneofs(
    solver: &mut Solver<'_>,
    path: &str,
    reader: &MessageDescriptor,
    writer: &MessageDescriptor,
) -> Step {
    let existing: HashMap<_, _> = writer
        .oneofs()
        .filter(|oneof| !oneof.is_synthetic())
        .map(|oneof| (oneof.name().to_owned(), oneof))
        .collect();
    solver.charge(cost(existing.keys()))?;
    for oneof in reader.oneofs().filter(|oneof| !oneof.is_synthetic()) {
        let name = oneof.name();
        solver.charge(cost([name]))?;
        let mut written = oneof
            .fields()
            .filter_map(|field| writer.get_field(field.number()));
        if let Some(existing) = existing.get(name) {
            let numbers: HashSet<_> = oneof.fields().map(|field| field.number()).collect();
            for field in existing
                .fields()
                .filter(|field| !numbers.contains(&field.number()))
            {
                solver.refuse(
                    "ONEOF_FIELD_REMOVED",
                    format_args!("{path}/{name}/{}", field.number()),
                    format_args!("the reader's oneof lacks the field '{}'", field.name()),
                )?;
            }
            for field in written.filter(|field| oneof_of(field).as_ref() != Some(existing)) {
                solver.refuse(
                    "FIELD_MOVED_TO_EXISTING_ONEOF",
                    format_args!("{path}/{name}"),
                    format_args!(
                        "the writer can set '{}' together with another field of the reader's oneof",
                        field.name()
                    ),
                )?;
            }
        } else if let Some(first) = written.next()
            && let Some(second) = written
                .find(|field| oneof_of(field).is_none() || oneof_of(field) != oneof_of(&first))
        {
            solver.refuse(
                "MULTIPLE_FIELDS_MOVED_TO_ONEOF",
                format_args!("{path}/{name}"),
                format_args!(
                    "the writer can set both '{}' and '{}', and the reader keeps only one",
                    first.name(),
                    second.name()
                ),
            )?;
        }
    }
    Ok(())
}

/// One representative for each group of scalar types that share a wire encoding.
fn encoding(field: &FieldDescriptor) -> Kind {
    match field.kind() {
        Kind::Int32 | Kind::Uint32 | Kind::Uint64 | Kind::Bool | Kind::Enum(_) => Kind::Int64,
        Kind::Sint32 => Kind::Sint64,
        Kind::Sfixed32 => Kind::Fixed32,
        Kind::Sfixed64 => Kind::Fixed64,
        Kind::String => Kind::Bytes,
        other => other,
    }
}

/// Ignores the oneof that the compiler adds for a proto3 `optional` field.
fn oneof_of(field: &FieldDescriptor) -> Option<OneofDescriptor> {
    field
        .containing_oneof()
        .filter(|oneof| !oneof.is_synthetic())
}

fn is_required(field: &FieldDescriptor) -> bool {
    field.cardinality() == Cardinality::Required
}

/// Whether a scalar field is declared `optional`, `required` or `repeated`. Confluent lets any other become repeated.
fn has_label(field: &FieldDescriptor) -> bool {
    field.is_list() || (ottla_schema::protobuf::has_presence(field) && oneof_of(field).is_none())
}

fn declaration(field: &FieldDescriptor) -> String {
    let label = if field.is_list() { "repeated " } else { "" };
    let group = if field.is_group() { "group " } else { "" };
    format!("{label}{group}{:?} {}", field.kind(), field.name())
}

fn path(message: &MessageDescriptor) -> String {
    let name = message.full_name();
    let local = name.strip_prefix(message.package_name()).unwrap_or(name);
    format!("/{}", local.trim_start_matches('.').replace('.', "/"))
}
