//! Checks the names of types, fields and enum symbols.

use super::{AvroSchema, Kind};
use crate::SchemaError;

impl AvroSchema {
    /// Checks the names that the schema itself defines. Parsing does not, because registries hold schemas with other
    /// names, and names are not part of the binary encoding.
    ///
    /// Namespaces are exempt: Java Avro before 1.12 did not check them, and Debezium's often contain hyphens.
    pub fn check_names(&self) -> Result<(), SchemaError> {
        for own in &self.types[self.first_own..] {
            if let Some(name) = own.kind.name() {
                check(name.simple())?;
            }
            match &own.kind {
                Kind::Record(record) => record.fields.iter().try_for_each(|f| check(&f.name))?,
                Kind::Enum(enumeration) => enumeration.symbols.iter().try_for_each(|s| check(s))?,
                _ => {}
            }
        }
        Ok(())
    }
}

/// Like Java Avro, accepts the letters and digits of any script.
fn check(name: &str) -> Result<(), SchemaError> {
    if !name.starts_with(|c: char| c.is_alphabetic() || c == '_')
        || !name.chars().all(|c| c.is_alphanumeric() || c == '_')
    {
        bail!(
            "invalid name {name:?}: use letters, digits and underscores, and do not start with a digit"
        );
    }
    Ok(())
}
