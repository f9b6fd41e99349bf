//! The columns and the SerDe of a table of Avro objects. Both come from the schema that the sink would write.

use std::collections::BTreeSet;

use ottla_connect::data::SinkRecord;
use ottla_connect::error::ConnectError;
use ottla_schema::avro::{AvroSchema, Kind, TypeId};
use ottla_schema::{Format, Schema};
use serde_json::{Value as Json, json};

use super::{Storage, wrong};
use crate::connector::avro::{AvroConfig, AvroWriter};
use crate::connector::format::Compression;
use crate::connector::typing::DECIMAL_DIGITS;

pub fn storage(
    record: &SinkRecord,
    config: &AvroConfig,
    notes: &mut BTreeSet<String>,
) -> Result<Storage, ConnectError> {
    if config.compression != Compression::None {
        return wrong(
            "Athena cannot read Avro files that are compressed as a whole: set file.compression.type=none and use avro.codec",
        );
    }
    let json = serde_json::from_str(AvroWriter::of(record, config)?.schema());
    let mut json = json.map_err(|e| ConnectError::config(format!("the Avro schema: {e}")))?;
    simplify(&mut json);
    let text = json.to_string();
    let schema = match Schema::parse(Format::Avro, &text, &[]) {
        Ok(Schema::Avro(schema)) => schema,
        Ok(_) => unreachable!("it was parsed as Avro"),
        Err(error) => return wrong(format!("the Avro schema: {error}")),
    };
    let mut types = Types {
        schema: &schema,
        enclosing: Vec::new(),
        notes,
    };
    // Hive's string literals have backslash escapes.
    let literal = text.replace('\'', "\\u0027").replace('\\', "\\\\");
    Ok(Storage {
        columns: types.fields(schema.root())?,
        clause: format!(
            "ROW FORMAT SERDE 'org.apache.hadoop.hive.serde2.avro.AvroSerDe'\n\
             WITH SERDEPROPERTIES ('avro.schema.literal' = '{literal}')\nSTORED AS AVRO\n"
        ),
    })
}

/// Removes the attributes that a reader does not need, and limits decimals to Athena's precision.
fn simplify(schema: &mut Json) {
    match schema {
        Json::Array(items) => items.iter_mut().for_each(simplify),
        Json::Object(attributes) => {
            attributes.retain(|key, _| key != "doc" && !key.starts_with("connect."));
            for (key, value) in attributes {
                match key.as_str() {
                    "precision" if value.as_u64() > Some(DECIMAL_DIGITS.into()) => {
                        *value = DECIMAL_DIGITS.into()
                    }
                    // A struct column needs a field.
                    "fields" if *value == json!([]) => {
                        *value = json!([{"name": "unused", "type": ["null", "boolean"], "default": null}])
                    }
                    "type" | "fields" | "items" | "values" => simplify(value),
                    _ => {}
                }
            }
        }
        _ => {}
    }
}

struct Types<'a> {
    schema: &'a AvroSchema,
    enclosing: Vec<TypeId>,
    notes: &'a mut BTreeSet<String>,
}

impl Types<'_> {
    fn fields(&mut self, id: TypeId) -> Result<Vec<(String, String)>, ConnectError> {
        let Kind::Record(record) = &self.schema[id].kind else {
            return wrong("a table needs values that are records");
        };
        if self.enclosing.contains(&id) {
            return wrong(format!(
                "Athena cannot read the recursive Avro type {}: use ParquetFormat",
                record.name.full
            ));
        }
        self.enclosing.push(id);
        let mut fields = Vec::new();
        for field in &record.fields {
            fields.push((
                field.name.clone(),
                self.athena_type(field.type_id, &field.name)?,
            ));
        }
        self.enclosing.pop();
        Ok(fields)
    }

    fn athena_type(&mut self, id: TypeId, field: &str) -> Result<String, ConnectError> {
        let of = &self.schema[id];
        let attribute = |name: &str| of.attributes.get(name).unwrap_or(&Json::Null);
        Ok(match (&of.kind, attribute("logicalType").as_str()) {
            (_, Some("decimal")) => {
                format!("decimal({},{})", attribute("precision"), attribute("scale"))
            }
            (_, Some("date")) => "date".into(),
            (_, Some("timestamp-millis")) => "timestamp".into(),
            (Kind::Long, _) => "bigint".into(),
            (Kind::Bytes | Kind::Fixed(_), _) => "binary".into(),
            (Kind::Enum(_), _) => "string".into(),
            (Kind::Array(item), _) => format!("array<{}>", self.athena_type(*item, field)?),
            (Kind::Map(value), _) => format!("map<string,{}>", self.athena_type(*value, field)?),
            (Kind::Record(_), _) => {
                let fields = self
                    .fields(id)?
                    .into_iter()
                    .map(|(name, kind)| format!("`{name}`:{kind}"));
                format!("struct<{}>", fields.collect::<Vec<_>>().join(","))
            }
            (Kind::Union(branches), _) => self.union(branches, field)?,
            (same, _) => same.keyword().into(),
        })
    }

    /// Athena's DDL has no union type. Its engine, Trino, presents one as a struct with a tag.
    fn union(&mut self, branches: &[TypeId], field: &str) -> Result<String, ConnectError> {
        let mut branches = branches.to_vec();
        branches.retain(|id| !matches!(self.schema[*id].kind, Kind::Null));
        if let [only] = branches[..] {
            return self.athena_type(only, field);
        }
        self.notes.insert(format!(
            "Athena may reject the Avro union in `{field}`: use ParquetFormat if it does"
        ));
        let mut members = String::new();
        for (index, id) in branches.into_iter().enumerate() {
            members += &format!(",`field{index}`:{}", self.athena_type(id, field)?);
        }
        Ok(format!("struct<`tag`:tinyint{members}>"))
    }
}
