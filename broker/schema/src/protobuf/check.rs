//! Checks what `prost-reflect` and the printer assume about a file.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_reflect::{
    Kind, MessageDescriptor, ReflectMessage,
    prost_types::{
        DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
        field_descriptor_proto::{Label, Type},
    },
};

use super::{link::ROOT, source::join};
use crate::{
    SchemaError,
    limits::{self, Budget},
};

/// Reserved and extension ranges in one type. Linking compares each with every field.
const MAX_RANGES: usize = 2000;

/// What protox and prost-reflect allocate for a declaration or an option, for a token, and for each byte of text.
const ELEMENT_BYTES: usize = 2000;
const TOKEN_BYTES: usize = 200;
const COPIES: usize = 6;

/// An estimate of the memory for parsing or linking source without comments.
pub(super) fn text_memory(text: &str) -> usize {
    let words = text
        .split(|c: char| !c.is_alphanumeric() && c != '_')
        .filter(|word| !word.is_empty());
    // A map also declares a message with two fields, and an optional field a oneof.
    let elements = text.matches([';', ',', '{', '[']).count() + 3 * text.matches('<').count();
    let signs =
        text.matches(|c: char| !c.is_ascii_alphanumeric() && !c.is_ascii_whitespace() && c != '_');
    ELEMENT_BYTES * (elements + text.matches("optional").count() / 2)
        + TOKEN_BYTES * (words.count() + signs.count())
        + COPIES * text.len()
}

/// Counts the messages in a descriptor before it is decoded: two bytes can expand to hundreds.
/// Returns an estimate of the memory for linking it.
pub(super) fn encoded(bytes: &[u8]) -> Result<usize, SchemaError> {
    count_messages(
        bytes,
        &FileDescriptorProto::default().descriptor(),
        0,
        &mut Budget::elements(),
    )
}

/// Stops at malformed input, which decoding then reports.
fn count_messages(
    mut bytes: &[u8],
    message: &MessageDescriptor,
    depth: usize,
    elements: &mut Budget,
) -> Result<usize, SchemaError> {
    elements.spend(1)?;
    let mut memory = ELEMENT_BYTES;
    // The innermost message has two more levels: its fields and their options.
    limits::check(
        "the nesting depth",
        depth.saturating_sub(2),
        limits::MAX_PROTOBUF_NESTING,
    )?;
    while let Ok((number, wire_type)) = decode_key(&mut bytes) {
        let mut value = bytes;
        if skip_field(wire_type, number, &mut bytes, DecodeContext::default()).is_err() {
            break;
        }
        let kind = message.get_field(number).map(|field| field.kind());
        if wire_type == WireType::LengthDelimited
            && let Some(Kind::Message(child)) = &kind
            && let Ok(length) = decode_varint(&mut value)
        {
            memory += count_messages(&value[..length as usize], child, depth + 1, elements)?;
        } else {
            // Each byte of a packed list or a custom option can become a value.
            let factor = if kind == Some(Kind::String) {
                COPIES
            } else {
                TOKEN_BYTES
            };
            memory += factor * (value.len() - bytes.len()) + TOKEN_BYTES / 2;
        }
    }
    Ok(memory)
}

pub(super) fn syntax(syntax: &str) -> Result<(), SchemaError> {
    if !matches!(syntax, "proto2" | "proto3") {
        bail!("the syntax {syntax:?} is not supported; use proto2 or proto3");
    }
    Ok(())
}

/// Returns the memory that linking needs for full names.
pub(super) fn file(
    name: &str,
    file: &FileDescriptorProto,
    elements: &mut Budget,
) -> Result<usize, SchemaError> {
    file.syntax.as_deref().map_or(Ok(()), syntax)?;
    elements.spend(file.dependency.len())?;
    let mut checker = Checker {
        elements,
        name_bytes: 0,
        standalone: name == ROOT && file.dependency.is_empty(),
    };
    let package = file.package();
    if !package.is_empty() {
        package
            .split('.')
            .try_fold(String::new(), |scope, part| checker.name(&scope, part))?;
    }
    for service in &file.service {
        let scope = checker.name(package, service.name())?;
        for method in &service.method {
            checker.name(&scope, method.name())?;
        }
    }
    checker.fields(package, &file.extension)?;
    checker.types(package, &file.message_type, &file.enum_type)?;
    Ok(COPIES * checker.name_bytes)
}

struct Checker<'a> {
    elements: &'a mut Budget,
    name_bytes: usize,
    /// Whether this is the only file of the schema.
    standalone: bool,
}

impl Checker<'_> {
    fn name(&mut self, scope: &str, name: &str) -> Result<String, SchemaError> {
        self.elements.spend(1)?;
        let mut bytes = name.bytes();
        if !bytes
            .next()
            .is_some_and(|b| b.is_ascii_alphabetic() || b == b'_')
            || !bytes.all(|b| b.is_ascii_alphanumeric() || b == b'_')
        {
            bail!("invalid name {name:?} in {scope:?}");
        }
        let full = join(scope, name);
        limits::check_name(&full)?;
        self.name_bytes += full.len();
        Ok(full)
    }

    fn fields(&mut self, scope: &str, fields: &[FieldDescriptorProto]) -> Result<(), SchemaError> {
        for field in fields {
            let name = self.name(scope, field.name())?;
            limits::check_name(field.type_name())?;
            if field
                .r#type
                .is_some_and(|number| Type::try_from(number).is_err())
            {
                bail!("the field {name:?} has an unknown type");
            }
        }
        Ok(())
    }

    fn types(
        &mut self,
        scope: &str,
        messages: &[DescriptorProto],
        enums: &[EnumDescriptorProto],
    ) -> Result<(), SchemaError> {
        for enumeration in enums {
            let name = self.name(scope, enumeration.name())?;
            for value in &enumeration.value {
                self.name(scope, value.name())?;
            }
            ranges(
                &name,
                enumeration
                    .reserved_range
                    .iter()
                    .map(|range| (range.start(), range.end()))
                    .collect(),
            )?;
        }
        messages
            .iter()
            .try_for_each(|message| self.message(scope, message))
    }

    fn message(&mut self, scope: &str, message: &DescriptorProto) -> Result<(), SchemaError> {
        let name = self.name(scope, message.name())?;
        if scope == "google.protobuf" && name.ends_with("Options") && !self.standalone {
            bail!("{name:?} cannot be redefined; import google/protobuf/descriptor.proto");
        }
        self.fields(&name, &message.field)?;
        self.fields(&name, &message.extension)?;
        for oneof in &message.oneof_decl {
            self.name(&name, oneof.name())?;
        }
        let reserved = message
            .reserved_range
            .iter()
            .map(|range| (range.start(), range.end()));
        let extensions = message
            .extension_range
            .iter()
            .map(|range| (range.start(), range.end()));
        ranges(
            &name,
            reserved
                .chain(extensions)
                .map(|(start, end)| (start, end.saturating_sub(1)))
                .collect(),
        )?;
        if is_map_entry(message) && !has_key_and_value(message) {
            bail!(
                "the map entry {name:?} must have an integer, bool or string as field 1 and a single value as field 2"
            );
        }
        self.types(&name, &message.nested_type, &message.enum_type)
    }
}

fn ranges(owner: &str, mut inclusive: Vec<(i32, i32)>) -> Result<(), SchemaError> {
    limits::check(
        "the number of reserved ranges in one type",
        inclusive.len(),
        MAX_RANGES,
    )?;
    inclusive.sort_unstable();
    if inclusive.iter().any(|(start, end)| start > end)
        || inclusive.windows(2).any(|pair| pair[0].1 >= pair[1].0)
    {
        bail!("{owner:?} has empty or overlapping number ranges");
    }
    Ok(())
}

fn is_map_entry(message: &DescriptorProto) -> bool {
    message.options.as_ref().is_some_and(|options| {
        options.map_entry()
            || options.uninterpreted_option.iter().any(|option| {
                option
                    .name
                    .first()
                    .is_some_and(|part| part.name_part == "map_entry")
                    && option.identifier_value() == "true"
            })
    })
}

fn has_key_and_value(entry: &DescriptorProto) -> bool {
    let single = |number| {
        entry
            .field
            .iter()
            .find(|field| field.number() == number && field.label() != Label::Repeated)
    };
    entry.field.len() == 2
        && single(1).is_some_and(|key| {
            key.type_name().is_empty()
                && !matches!(key.r#type(), Type::Double | Type::Float | Type::Bytes)
        })
        && single(2).is_some_and(|value| value.r#type() != Type::Group)
}
