//! Encodes JSON as a Protobuf message. It reads the JSON that the decoder prints.

use std::collections::HashMap;

use ottla_connect::codec::describe::protobuf_message;
use ottla_connect::data::{Map, Value};
use ottla_schema::protobuf::ProtobufSchema;
use prost::Message as _;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, Value as Field};

use super::{Mismatch, unknown, zigzag};
use crate::records::exact::{self, expected};

type Result<T> = std::result::Result<T, Mismatch>;

pub struct Message {
    descriptor: MessageDescriptor,
    /// Its position in the file, and then in each enclosing message.
    indexes: Vec<usize>,
}

impl Message {
    /// The message with this name, with or without its package. By default the first.
    pub fn find(
        schema: &ProtobufSchema,
        name: Option<&str>,
    ) -> std::result::Result<Message, String> {
        let mut all = Vec::new();
        list(schema.file().messages().collect(), &[], &mut all);
        let Some(name) = name else {
            return all
                .into_iter()
                .next()
                .ok_or_else(|| "it has no message".to_owned());
        };
        let qualified = format!("{}.{name}", schema.file().package_name());
        let names = || all.iter().map(|message| message.descriptor.full_name());
        match names().position(|known| known == name || known == qualified) {
            Some(index) => Ok(all.swap_remove(index)),
            None => Err(format!(
                "it has no message {name:?}. Its messages are {}",
                Vec::from_iter(names()).join(", ")
            )),
        }
    }

    pub fn encode(&self, value: &Value, out: &mut Vec<u8>) -> std::result::Result<(), String> {
        let message = message(&self.descriptor, value).map_err(Mismatch::message)?;
        // A count of zero is short for the first message.
        let indexes = if self.indexes == [0] {
            &[][..]
        } else {
            &self.indexes[..]
        };
        zigzag(indexes.len() as i64, out);
        for index in indexes {
            zigzag(*index as i64, out);
        }
        out.extend(message.encode_to_vec());
        Ok(())
    }
}

fn list(messages: Vec<MessageDescriptor>, parents: &[usize], all: &mut Vec<Message>) {
    let declared = messages.into_iter().enumerate();
    for (index, descriptor) in declared.filter(|(_, each)| !each.is_map_entry()) {
        let indexes = [parents, &[index][..]].concat();
        let children = descriptor.child_messages().collect();
        all.push(Message {
            descriptor,
            indexes: indexes.clone(),
        });
        list(children, &indexes, all);
    }
}

/// The JSON reader limits the depth.
fn message(of: &MessageDescriptor, value: &Value) -> Result<DynamicMessage> {
    let Value::Map(members) = value else {
        return message(of, &Value::Map(expand(of, value)?));
    };
    let mut result = DynamicMessage::new(of.clone());
    // The member that has set each field or oneof.
    let mut taken = HashMap::new();
    for (name, member) in members {
        let found = of
            .get_field_by_name(name)
            .or_else(|| of.get_field_by_json_name(name));
        let Some(field) = found else {
            let fields = Vec::from_iter(of.fields());
            return Err(unknown(
                "field",
                name,
                fields.iter().map(|field| field.name()),
            ));
        };
        if member.is_null() {
            continue;
        }
        let oneof = field.containing_oneof();
        let slot = oneof.map_or_else(|| field.name().to_owned(), |oneof| oneof.name().to_owned());
        if let Some(other) = taken.insert(slot, name) {
            return Err(format!("only one of the fields {other:?} and {name:?} can be set").into());
        }
        let value = field_value(&field, member).map_err(|e| e.in_field(name))?;
        let set = result.try_set_field(&field, value);
        set.map_err(|error| Mismatch::from(error.to_string()).in_field(name))?;
    }
    match of
        .fields()
        .find(|field| field.is_required() && !result.has_field(field))
    {
        Some(field) => Err(Mismatch::from("it is required".to_owned()).in_field(field.name())),
        None => Ok(result),
    }
}

/// The fields of a wrapper, a decimal, a time or a map entry that is not given as an object.
fn expand(of: &MessageDescriptor, value: &Value) -> Result<Map> {
    let fields = Vec::from_iter(of.fields());
    let members = match (of.full_name(), &fields[..]) {
        ("confluent.type.Decimal", _) => {
            let number = exact::decimal(value)?;
            let digits = number.unscaled().magnitude().to_string().len();
            vec![
                ("value", Value::Bytes(number.to_bytes().into())),
                ("precision", Value::Int64(digits as i64)),
                ("scale", Value::Int64(number.scale().into())),
            ]
        }
        (name, [only])
            if name.starts_with("google.protobuf.")
                && only.name() == "value"
                && only.kind().as_message().is_none() =>
        {
            vec![("value", value.clone())]
        }
        _ => {
            if let Value::Array(pair) = value
                && let ([key, value], true) = (&pair[..], is_entry(of))
            {
                let members = [("key".into(), key.clone()), ("value".into(), value.clone())];
                return Ok(members.into_iter().collect());
            }
            if let Some(Value::Map(members)) = protobuf_message(of).and_then(|of| of.carry(value)) {
                return Ok(members);
            }
            let names = Vec::from_iter(fields.iter().map(|field| field.name())).join(", ");
            return Err(expected(&format!("an object with the fields {names}"), value).into());
        }
    };
    Ok(members
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value))
        .collect())
}

/// Connect sources declare the entry of a map as an ordinary message, which the decoder prints as a map too.
fn is_entry(of: &MessageDescriptor) -> bool {
    let fields = of.descriptor_proto().field.iter();
    fields.map(|field| field.name()).eq(["key", "value"])
}

fn field_value(field: &FieldDescriptor, value: &Value) -> Result<Field> {
    let kind = field.kind();
    match (&kind, value) {
        (Kind::Message(entry), _) if field.is_map() => map(entry, value),
        (_, Value::Array(items)) if field.is_list() => {
            let items = items.iter().enumerate();
            let items =
                items.map(|(index, item)| single(&kind, item).map_err(|e| e.in_item(index)));
            items.collect::<Result<_>>().map(Field::List)
        }
        (Kind::Message(entry), Value::Map(entries)) if field.is_list() && is_entry(entry) => {
            let entries = entries.iter().map(|(key, value)| {
                let pair = Value::Array(vec![key.as_str().into(), value.clone()]);
                single(&kind, &pair).map_err(|e| e.in_field(key))
            });
            entries.collect::<Result<_>>().map(Field::List)
        }
        _ if field.is_list() => Err(expected("an array", value).into()),
        _ => single(&kind, value),
    }
}

/// Takes an object, or the array of pairs that the decoder prints if the keys are not strings.
fn map(entry: &MessageDescriptor, value: &Value) -> Result<Field> {
    let (keys, values) = (
        entry.map_entry_key_field().kind(),
        entry.map_entry_value_field().kind(),
    );
    let mut result = HashMap::new();
    let mut insert = |key: &Value, value: &Value| -> Result<()> {
        let key = match (&keys, key) {
            (Kind::Bool, Value::String(text)) if text == "true" || text == "false" => {
                Field::Bool(text == "true")
            }
            _ => single(&keys, key)?,
        };
        let key = key
            .into_map_key()
            .ok_or_else(|| "the key has an invalid type".to_owned())?;
        result.insert(key, single(&values, value)?);
        Ok(())
    };
    match value {
        Value::Map(entries) => {
            for (key, value) in entries {
                insert(&Value::String(key.clone()), value).map_err(|e| e.in_field(key))?;
            }
        }
        Value::Array(pairs) => {
            for (index, pair) in pairs.iter().enumerate() {
                let inserted = match pair {
                    Value::Array(pair) if pair.len() == 2 => insert(&pair[0], &pair[1]),
                    other => Err(expected("a key and a value in an array", other).into()),
                };
                inserted.map_err(|e| e.in_item(index))?;
            }
        }
        other => return Err(expected("an object", other).into()),
    }
    Ok(Field::Map(result))
}

fn single(kind: &Kind, value: &Value) -> Result<Field> {
    Ok(match (kind, value) {
        (Kind::Double, _) => Field::F64(exact::json_float(value)?),
        (Kind::Float, _) => Field::F32(exact::json_float(value)?),
        (Kind::Int32 | Kind::Sint32 | Kind::Sfixed32, _) => Field::I32(exact::integer(value)?),
        (Kind::Int64 | Kind::Sint64 | Kind::Sfixed64, _) => Field::I64(exact::integer(value)?),
        (Kind::Uint32 | Kind::Fixed32, _) => Field::U32(exact::integer(value)?),
        (Kind::Uint64 | Kind::Fixed64, _) => Field::U64(exact::integer(value)?),
        (Kind::Bool, Value::Boolean(value)) => Field::Bool(*value),
        (Kind::Bool, _) => return Err(expected("a boolean", value).into()),
        (Kind::String, Value::String(text)) => Field::String(text.clone()),
        (Kind::String, _) => return Err(expected("a string", value).into()),
        (Kind::Bytes, Value::Bytes(bytes)) => Field::Bytes(bytes.clone()),
        (Kind::Bytes, _) => Field::Bytes(exact::bytes(value)?.into()),
        (Kind::Enum(of), Value::String(name)) => match of.get_value_by_name(name) {
            Some(symbol) => Field::EnumNumber(symbol.number()),
            None => {
                let symbols = Vec::from_iter(of.values());
                return Err(unknown(
                    "symbol",
                    name,
                    symbols.iter().map(|symbol| symbol.name()),
                ));
            }
        },
        (Kind::Enum(_), _) => Field::EnumNumber(exact::integer(value)?),
        (Kind::Message(of), _) => Field::Message(message(of, value)?),
    })
}
