//! Encodes JSON as Avro binary with a given schema. It reads the JSON that the decoder prints.

use ottla_connect::codec::describe::avro_type;
use ottla_connect::data::{Map, Value};
use ottla_schema::avro::{AvroSchema, Field, Kind, Logical, Record, Type, TypeId};

use super::{Mismatch, parse, unknown, zigzag};
use crate::records::exact::{self, expected};

type Result<T = ()> = std::result::Result<T, Mismatch>;

const DEPTH_MAX: usize = 200;
/// Unions try each branch and defaults can contain defaults, so the work is limited by the size of the input.
const STEPS_MIN: usize = 1 << 20;
const STEPS_PER_BYTE: usize = 16;

pub fn encode(
    schema: &AvroSchema,
    text: &[u8],
    out: &mut Vec<u8>,
) -> std::result::Result<(), String> {
    let root = &schema[schema.root()];
    let value = match (parse(text), &root.kind, str::from_utf8(text)) {
        (Ok(value @ Value::String(_)), ..) => value,
        // A key such as alice needs no quotes.
        (_, Kind::String | Kind::Enum(_), Ok(text)) => text.into(),
        (parsed, ..) => parsed?,
    };
    let mut writer = Writer {
        schema,
        out,
        steps: STEPS_MIN + STEPS_PER_BYTE * text.len(),
        depth: 0,
        is_default: false,
    };
    let result = match root.kind {
        // Confluent's serializers write top-level bytes without a length.
        Kind::Bytes => writer
            .bytes(
                root,
                None,
                &carry(schema, schema.root(), &value).unwrap_or(value),
            )
            .map(|bytes| writer.out.extend(bytes)),
        _ => writer.value(schema.root(), &value),
    };
    match writer.steps {
        0 => Err("its unions or defaults take too many steps to encode".to_owned()),
        _ => result.map_err(Mismatch::message),
    }
}

/// What carries a logical type that is given as the decoder prints it, such as a date as `2026-01-31`.
fn carry(schema: &AvroSchema, id: TypeId, value: &Value) -> Option<Value> {
    let of = &schema[id];
    let is_annotated = || {
        ["logicalType", "connect.name"]
            .into_iter()
            .any(|key| of.attributes.contains_key(key))
    };
    let is_candidate = match (&of.kind, value) {
        (_, Value::Null | Value::Map(_) | Value::Array(_)) => false,
        (Kind::Int | Kind::Long, Value::String(_)) | (Kind::Bytes | Kind::Fixed(_), _) => {
            is_annotated()
        }
        // The largest struct with a logical type has four numbers.
        (Kind::Record(record), _) => {
            record.fields.len() <= 4
                && record.fields.iter().all(|field| {
                    matches!(
                        schema[field.type_id].kind,
                        Kind::Int | Kind::Long | Kind::Bytes
                    )
                })
        }
        _ => false,
    };
    is_candidate.then(|| avro_type(schema, id)?.carry(value))?
}

struct Writer<'a> {
    schema: &'a AvroSchema,
    out: &'a mut Vec<u8>,
    steps: usize,
    depth: usize,
    /// A default is in Avro's own JSON notation, in which each character of a string can stand for a byte.
    is_default: bool,
}

impl Writer<'_> {
    fn value(&mut self, id: TypeId, value: &Value) -> Result {
        self.steps = self.steps.saturating_sub(1);
        if self.steps == 0 || self.depth == DEPTH_MAX {
            return Err(format!("it is nested more than {DEPTH_MAX} levels deep").into());
        }
        self.depth += 1;
        let schema = self.schema;
        let carried = (!self.is_default).then(|| carry(schema, id, value));
        let result = self.write(&schema[id], carried.flatten().as_ref().unwrap_or(value));
        self.depth -= 1;
        result
    }

    fn write(&mut self, of: &Type, value: &Value) -> Result {
        match (&of.kind, value) {
            (Kind::Null, Value::Null) => {}
            (Kind::Boolean, Value::Boolean(value)) => self.out.push(u8::from(*value)),
            (Kind::Int, _) => zigzag(exact::integer::<i32>(value)?.into(), self.out),
            (Kind::Long, _) => zigzag(exact::integer(value)?, self.out),
            (Kind::Float, _) => self
                .out
                .extend(exact::json_float::<f32>(value)?.to_le_bytes()),
            (Kind::Double, _) => self
                .out
                .extend(exact::json_float::<f64>(value)?.to_le_bytes()),
            (Kind::String, Value::String(text)) => {
                let is_uuid = of.logical() == Some(Logical::Uuid) && !self.is_default;
                if is_uuid && uuid::Uuid::parse_str(text).is_err() {
                    return Err("expected a UUID".to_owned().into());
                }
                self.sized(text.as_bytes());
            }
            (Kind::Bytes, _) => {
                let bytes = self.bytes(of, None, value)?;
                self.sized(&bytes);
            }
            (Kind::Fixed(fixed), _) => {
                let bytes = self.bytes(of, Some(fixed.size), value)?;
                if bytes.len() != fixed.size {
                    return Err(
                        format!("expected {} bytes, found {}", fixed.size, bytes.len()).into(),
                    );
                }
                self.out.extend(bytes);
            }
            (Kind::Enum(of), Value::String(symbol)) => {
                let symbols = || of.symbols.iter().map(String::as_str);
                let index = symbols().position(|known| known == symbol);
                let index = index.ok_or_else(|| unknown("symbol", symbol, symbols()))?;
                zigzag(index as i64, self.out);
            }
            (Kind::Array(id), Value::Array(items)) => {
                self.count(items.len());
                for (index, item) in items.iter().enumerate() {
                    self.value(*id, item).map_err(|e| e.in_item(index))?;
                }
                self.out.push(0);
            }
            (Kind::Map(id), Value::Map(entries)) => {
                self.count(entries.len());
                for (key, item) in entries {
                    self.sized(key.as_bytes());
                    self.value(*id, item).map_err(|e| e.in_field(key))?;
                }
                self.out.push(0);
            }
            (Kind::Record(record), Value::Map(fields)) => self.record(record, fields)?,
            (Kind::Union(branches), _) => self.union(branches, value)?,
            (kind, _) => return Err(expected(kind.keyword(), value).into()),
        }
        Ok(())
    }

    /// An empty array or map has only the zero that ends it.
    fn count(&mut self, count: usize) {
        if count > 0 {
            zigzag(count as i64, self.out);
        }
    }

    fn sized(&mut self, bytes: &[u8]) {
        zigzag(bytes.len() as i64, self.out);
        self.out.extend(bytes);
    }

    /// The content of bytes, or of a fixed type with this size.
    fn bytes(&mut self, of: &Type, size: Option<usize>, value: &Value) -> Result<Vec<u8>> {
        if let (true, Value::String(text)) = (self.is_default, value) {
            let bytes: Option<Vec<u8>> = text.chars().map(|c| u8::try_from(c).ok()).collect();
            return bytes.ok_or_else(|| expected("bytes", value).into());
        }
        if of
            .attributes
            .get("logicalType")
            .and_then(|name| name.as_str())
            != Some("decimal")
        {
            return Ok(exact::bytes(value)?);
        }
        // Connect sources omit the precision and write negative scales.
        let attribute = |name: &str| i32::try_from(of.attributes.get(name)?.as_i64()?).ok();
        let (number, scale) = (exact::decimal(value)?, attribute("scale").unwrap_or(0));
        let scaled = number.rescale(scale);
        let scaled =
            scaled.ok_or_else(|| format!("{number} has more than {scale} decimal places"))?;
        let digits = scaled.unscaled().magnitude().to_string().len() as i32;
        if let Some(precision) = attribute("precision").filter(|precision| digits > *precision) {
            return Err(format!("{scaled} has more than {precision} digits").into());
        }
        let bytes = scaled.to_bytes();
        let padding = size.map_or(0, |size| size.saturating_sub(bytes.len()));
        self.steps = self.steps.saturating_sub(padding);
        let sign = if bytes.first() >= Some(&0x80) {
            0xff
        } else {
            0
        };
        Ok([vec![sign; padding.min(self.steps)], bytes].concat())
    }

    fn record(&mut self, record: &Record, fields: &Map) -> Result {
        let names = || record.fields.iter().map(|field| field.name.as_str());
        if names().filter(|name| fields.contains_key(*name)).count() < fields.len()
            && let Some(name) = fields
                .keys()
                .find(|name| !names().any(|known| known == *name))
        {
            return Err(unknown("field", name, names()));
        }
        for field in &record.fields {
            let result = match fields.get(field.name.as_str()) {
                Some(value) => self.value(field.type_id, value),
                None => self.absent(field),
            };
            result.map_err(|e| e.in_field(&field.name))?;
        }
        Ok(())
    }

    /// Writes the field's default, or else null.
    fn absent(&mut self, field: &Field) -> Result {
        let Some(default) = &field.default else {
            let missing = |_| Mismatch::from("it is missing and has no default".to_owned());
            return self.value(field.type_id, &Value::Null).map_err(missing);
        };
        let text = default.to_string();
        self.steps = self.steps.saturating_sub(text.len());
        let default = parse(text.as_bytes())?;
        let outer = std::mem::replace(&mut self.is_default, true);
        let result = self.value(field.type_id, &default);
        self.is_default = outer;
        result
    }

    /// Takes the value of a branch, or an object that names the branch, as in `{"long": 5}`.
    fn union(&mut self, branches: &[TypeId], value: &Value) -> Result {
        let schema = self.schema;
        let kind = |index: usize| &schema[branches[index]].kind;
        let is_candidate = |index: &usize| matches!(kind(*index), Kind::Null) == value.is_null();
        let mut candidates = Vec::from_iter((0..branches.len()).filter(is_candidate));
        let named = self
            .named_branch(branches, value)
            .filter(|_| !self.is_default);
        match (&candidates[..], named) {
            ([], _) => return Err(expected("a type of the union", value).into()),
            (&[only], None) => return self.branch(branches, only, value),
            (&[only], Some((index, inner))) => {
                let plain = self.branch(branches, only, value);
                return plain.or_else(|_| self.branch(branches, index, inner));
            }
            (_, Some((index, inner))) => return self.branch(branches, index, inner),
            (_, None) => {}
        }
        if !self.is_default {
            // A string could also be read as a number, a symbol or Base64.
            candidates.sort_by_key(|index| !matches!(kind(*index), Kind::String | Kind::Enum(_)));
        }
        let (start, mut fitting) = (self.out.len(), Vec::new());
        for index in candidates {
            if self.branch(branches, index, value).is_ok() {
                if self.is_default || !matches!(value, Value::Map(_)) {
                    return Ok(());
                }
                fitting.push((index, self.out.split_off(start)));
            }
        }
        let names = |indexes: Vec<usize>| {
            Vec::from_iter(indexes.into_iter().map(|index| kind(index).full_name())).join(", ")
        };
        match &fitting[..] {
            [(_, bytes)] => {
                self.out.extend(bytes);
                Ok(())
            }
            [] => Err(format!(
                "it fits none of the types {}",
                names((0..branches.len()).collect())
            )
            .into()),
            [(first, _), ..] => Err(format!(
                "it fits each of the types {}. Name one, as in {{\"{}\": ...}}",
                names(fitting.iter().map(|(index, _)| *index).collect()),
                kind(*first).full_name()
            )
            .into()),
        }
    }

    /// Leaves the output unchanged if the value does not fit.
    fn branch(&mut self, branches: &[TypeId], index: usize, value: &Value) -> Result {
        let start = self.out.len();
        zigzag(index as i64, self.out);
        let result = self.value(branches[index], value);
        result.inspect_err(|_| self.out.truncate(start))
    }

    /// The only member that is not null, if the name of each member is that of one branch.
    fn named_branch<'v>(
        &self,
        branches: &[TypeId],
        value: &'v Value,
    ) -> Option<(usize, &'v Value)> {
        let Value::Map(members) = value else {
            return None;
        };
        let kinds = || branches.iter().map(|id| &self.schema[*id].kind).enumerate();
        let mut set = None;
        for (name, member) in members {
            let is_simple = |kind: &Kind| kind.name().is_some_and(|own| own.simple() == name);
            let mut simple = kinds().filter(|(_, kind)| is_simple(kind));
            let simple = simple.next().filter(|_| simple.next().is_none());
            let (index, _) = kinds()
                .find(|(_, kind)| kind.full_name() == name)
                .or(simple)?;
            if !member.is_null() && set.replace((index, member)).is_some() {
                return None;
            }
        }
        set
    }
}
