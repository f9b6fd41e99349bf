//! The converter keys that change how types are mapped.

use crate::config::tables::{low, text};
use crate::config::{Check, ConfigValue, DefaultValue, Definition, Effect, Kind, Props, Settings};
use crate::error::ConnectError;

const fn flag(name: &'static str, default: &'static str, doc: &'static str) -> Definition {
    low(name, Kind::Boolean, text(default), doc)
}

const fn ignored(name: &'static str, default: &'static str, why: &'static str) -> Definition {
    Definition {
        effect: Effect::WithoutEffect(why),
        ..flag(name, default, "Accepted for compatibility.")
    }
}

/// The keys that [`Options::read`] reads.
pub const KEYS: &[Definition] = &[
    flag("enhanced.avro.schema.support", "false", "Avro: name union members by their full names, and write enums as enums."),
    flag("connect.meta.data", "true", "Avro: keep documentation, and write connect.* attributes into schemas."),
    flag("generalized.sum.type.support", "false", "Describe unions and enums in the same way for all formats."),
    flag("ignore.default.for.nullables", "false", "JSON Schema: keep the null of a nullable property that has a default."),
    flag("flatten.singleton.unions", "true", "Avro and JSON Schema: treat a union of one type as that type."),
    flag("enhanced.protobuf.schema.support", "false", "Protobuf: include the package in schema names."),
    flag("int.for.enums", "false", "Protobuf: represent enums by their numbers."),
    flag("optional.for.nullables", "false", "Protobuf: make scalar fields required unless they are declared optional."),
    flag("optional.for.proto2", "true", "Protobuf: read an unset optional proto2 field as null, not as its default."),
    flag("wrapper.for.nullables", "false", "Protobuf: read wrapper messages as optional primitives."),
    flag("wrapper.for.raw.primitives", "true", "Protobuf: read a wrapper message at the top level as a primitive."),
    flag("generate.struct.for.nulls", "false", "Protobuf: read an unset message field as a struct of default values."),
    flag("generate.index.for.unions", "true", "Protobuf: append the index of a oneof to its field name."),
    flag("flatten.unions", "false", "Protobuf: make the members of a oneof fields of the enclosing struct."),
    low("struct.for.times", Kind::Boolean, DefaultValue::Null, "Protobuf: if true, read Timestamp, Date and TimeOfDay as structs. If false, cut times to milliseconds. By default they are milliseconds with a fraction."),
    low("uint64.handling.mode", Kind::String, text("int64"), "Protobuf: read uint64 and fixed64 as int64, where 2^63 and above is an error; as decimal; or wrap to negative numbers.")
        .check(Check::OneOfIgnoringCase(&["int64", "decimal", "wrap"])),
    flag("use.optional.for.nonrequired", "false", "JSON Schema: make properties that are not required optional even if they have a default."),
    ignored("scrub.invalid.names", "false", "names that Avro does not allow are always replaced"),
    ignored("allow.optional.map.keys", "false", "a map with string keys is always an Avro map"),
    ignored("discard.type.doc.default", "false", "a field's default always takes precedence over its type's"),
    ignored("object.additional.properties", "true", "no connector writes JSON Schema"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Uint64 {
    Checked,
    Decimal,
    Wrap,
}

/// The values of [`KEYS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    pub(super) enhanced_avro: bool,
    pub(super) connect_meta_data: bool,
    pub(super) generalized_sum_types: bool,
    pub(super) ignore_default_for_nullables: bool,
    pub(super) flatten_singleton_unions: bool,
    pub(super) enhanced_protobuf: bool,
    pub(super) int_for_enums: bool,
    pub(super) optional_for_nullables: bool,
    pub(super) optional_for_proto2: bool,
    pub(super) wrapper_for_nullables: bool,
    pub(super) wrapper_for_raw_primitives: bool,
    pub(super) struct_for_nulls: bool,
    pub(super) index_for_unions: bool,
    pub(super) flatten_unions: bool,
    pub(super) struct_for_times: bool,
    pub(super) cuts_times: bool,
    pub(super) uint64: Uint64,
    pub(super) optional_for_nonrequired: bool,
}

impl Options {
    /// Reads a converter's keys, without their prefix, or a sink's. Keys outside [`KEYS`] are ignored.
    pub fn read(props: &Props) -> Result<Options, ConnectError> {
        let settings = Settings::read(KEYS, props)?;
        let on = |key| settings.boolean(key);
        Ok(Options {
            enhanced_avro: on("enhanced.avro.schema.support"),
            connect_meta_data: on("connect.meta.data"),
            generalized_sum_types: on("generalized.sum.type.support"),
            ignore_default_for_nullables: on("ignore.default.for.nullables"),
            flatten_singleton_unions: on("flatten.singleton.unions"),
            enhanced_protobuf: on("enhanced.protobuf.schema.support"),
            int_for_enums: on("int.for.enums"),
            optional_for_nullables: on("optional.for.nullables"),
            optional_for_proto2: on("optional.for.proto2"),
            wrapper_for_nullables: on("wrapper.for.nullables"),
            wrapper_for_raw_primitives: on("wrapper.for.raw.primitives"),
            struct_for_nulls: on("generate.struct.for.nulls"),
            index_for_unions: on("generate.index.for.unions"),
            flatten_unions: on("flatten.unions"),
            struct_for_times: on("struct.for.times"),
            cuts_times: matches!(
                settings.get("struct.for.times"),
                ConfigValue::Boolean(false)
            ),
            uint64: match settings.required_text("uint64.handling.mode") {
                "decimal" => Uint64::Decimal,
                "wrap" => Uint64::Wrap,
                _ => Uint64::Checked,
            },
            optional_for_nonrequired: on("use.optional.for.nonrequired"),
        })
    }
}

impl Default for Options {
    fn default() -> Options {
        Options::read(&Props::new()).expect("the defaults are valid")
    }
}
