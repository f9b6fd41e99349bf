//! The mapping of Protobuf types, message indexes, errors and limits.

use ottla_connect::data::{Logical, Type};
use prost::encoding;

use super::*;

pub const WELL_KNOWN: &str = r#"syntax = "proto3";
    import "google/protobuf/timestamp.proto"; import "google/protobuf/wrappers.proto";
    import "google/type/date.proto"; import "google/type/timeofday.proto";
    import "confluent/meta.proto"; import "confluent/type/decimal.proto";
    message M {
        google.protobuf.Timestamp at = 1; google.type.Date day = 2; google.type.TimeOfDay time = 3;
        confluent.type.Decimal price = 4 [(confluent.field_meta) = { params: [{ key: "scale", value: "2" }] }];
        google.protobuf.StringValue note = 5;
        int32 small = 6 [(confluent.field_meta) = { params: [{ key: "connect.type", value: "int8" }] }];
    }"#;

/// Varint fields with the numbers 1, 2 and so on.
fn numbers(values: &[i64]) -> Vec<u8> {
    let mut out = Vec::new();
    for (number, value) in (1..).zip(values) {
        encoding::int64::encode(number, value, &mut out);
    }
    out
}

fn delimited(number: u32, content: Vec<u8>) -> Vec<u8> {
    let mut out = Vec::new();
    encoding::bytes::encode(number, &content, &mut out);
    out
}

pub fn well_known_payload() -> Vec<u8> {
    [
        vec![0],
        delimited(1, numbers(&[-2, 123_456_789])),
        delimited(2, numbers(&[1969, 12, 30])),
        delimited(3, numbers(&[1, 2, 3, 4_000_000])),
        delimited(4, [delimited(1, vec![0x9c]), vec![24, 2]].concat()),
        delimited(5, vec![]),
    ]
    .concat()
}

fn read(syntax: u8, messages: &str, keys: &str, payload: &[u8]) -> Result<String, String> {
    let schema = format!("syntax = \"proto{syntax}\"; {messages}");
    decode(&decoder(Format::Protobuf, schema, keys), payload).map(|data| text(&data))
}

#[test]
fn indexes_select_the_message() {
    let messages = "message A { int32 a = 1; } message B { int32 b = 1; map<string, bool> m = 2; message C { int32 c = 1; } }";
    let read = |payload: &[u8]| read(3, messages, "", payload);
    assert_eq!(read(&[0, 8, 5]).unwrap(), r#"{"a":5}"#);
    assert_eq!(read(&[2, 0, 8, 5]).unwrap(), r#"{"a":5}"#);
    assert_eq!(read(&[2, 2, 8, 5]).unwrap(), r#"{"b":5,"m":{}}"#);
    assert_eq!(read(&[4, 2, 0, 8, 5]).unwrap(), r#"{"c":5}"#);
    assert_fails(read(&[2, 4]), "no message with index 2");
    assert_fails(read(&[]), "message indexes: the data is truncated");
    assert_fails(
        read(&zigzag(i64::MAX)),
        "message indexes: the data is truncated",
    );
}

#[test]
fn well_known_types_become_logical_types() {
    let read = |keys| {
        decode(
            &decoder(Format::Protobuf, WELL_KNOWN, keys),
            &well_known_payload(),
        )
        .unwrap()
    };
    assert_eq!(
        text(&read("struct.for.times=false")),
        r#"{"at":-1877,"day":-2,"time":3723004,"price":-1.00,"note":{"value":""},"small":0}"#
    );
    let exact = read("");
    assert!(text(&exact).starts_with(r#"{"at":-1876.543211,"day":-2,"#));
    // The plans of earlier releases are finished with this.
    let (cut, mut is_cut) = (read("struct.for.times=false"), false);
    assert_eq!(exact.value.in_millis(None, &mut is_cut), cut.value);
    assert!(is_cut);
    let schema = read("").schema.unwrap();
    assert_eq!(schema.fields["at"].logical_type(), Some(Logical::Timestamp));
    assert_eq!(schema.fields["price"].scale(), Some(2));
    assert_eq!(schema.fields["small"].kind, Type::Int8);
    assert!(text(&read("wrapper.for.nullables=true")).contains(r#""note":"","#));
    assert!(
        text(&read("struct.for.times=true")).contains(r#""at":{"seconds":-2,"nanos":123456789}"#)
    );
}

#[test]
fn options_change_the_values() {
    let oneof = "message M { bool z = 3; oneof o { int32 a = 1; int32 b = 2; } }";
    let enums = "message M { E a = 1; E b = 2; } enum E { X = 0; Y = 1; }";
    let unset = "message M { N n = 1; M m = 2; } message N { int32 a = 1; }";
    let wrapper = "package google.protobuf; message Int32Value { int32 value = 1; }";
    let unsigned = "message M { uint64 a = 1; }";
    for (messages, keys, values, expected) in [
        (
            oneof,
            "",
            &[1, 0][..],
            r#"{"o_0":{"a":null,"b":0},"z":false}"#,
        ),
        (
            oneof,
            "flatten.unions=true",
            &[1],
            r#"{"z":false,"a":1,"b":null}"#,
        ),
        (
            enums,
            "",
            &[1, 9],
            r#"{"a":"Y","b":"UNKNOWN_ENUM_VALUE_E_9"}"#,
        ),
        (enums, "int.for.enums=true", &[9], r#"{"a":9,"b":0}"#),
        (unset, "", &[], r#"{"n":null,"m":null}"#),
        (
            unset,
            "generate.struct.for.nulls=true",
            &[],
            r#"{"n":{"a":0},"m":null}"#,
        ),
        (wrapper, "", &[4], "4"),
        (
            wrapper,
            "wrapper.for.raw.primitives=false",
            &[4],
            r#"{"value":4}"#,
        ),
        (unsigned, "", &[i64::MAX], r#"{"a":9223372036854775807}"#),
        (
            unsigned,
            "uint64.handling.mode=decimal",
            &[-1],
            r#"{"a":18446744073709551615}"#,
        ),
        (unsigned, "uint64.handling.mode=wrap", &[-1], r#"{"a":-1}"#),
    ] {
        assert_eq!(
            read(3, messages, keys, &[vec![0], numbers(values)].concat()).unwrap(),
            expected
        );
    }
    assert_fails(
        read(3, unsigned, "", &[vec![0], numbers(&[-1])].concat()),
        "uint64.handling.mode",
    );
}

#[test]
fn options_change_the_schema() {
    let source =
        r#"syntax = "proto3"; package p; message M { int32 a = 1; optional int32 b = 2; }"#;
    for (keys, name, optional) in [
        ("", "M", true),
        (
            "enhanced.protobuf.schema.support=true optional.for.nullables=true",
            "p.M",
            false,
        ),
    ] {
        let schema = decode(&decoder(Format::Protobuf, source, keys), &[0])
            .unwrap()
            .schema
            .unwrap();
        assert_eq!(
            (schema.name.as_deref(), schema.version),
            (Some(name), Some(REGISTRY_VERSION))
        );
        assert_eq!(
            (schema.fields["a"].optional, schema.fields["b"].optional),
            (optional, true)
        );
    }
}

#[test]
fn proto2_has_groups_defaults_and_required_fields() {
    let messages = "message M { repeated group G = 1 { required int32 a = 2; } optional int32 b = 3 [default = 7]; }";
    // The second group, number 4, is unknown.
    let payload = [0, 11, 16, 5, 12, 35, 8, 1, 36];
    assert_eq!(
        read(2, messages, "", &payload).unwrap(),
        r#"{"g":[{"a":5}],"b":null}"#
    );
    assert_eq!(
        read(2, messages, "optional.for.proto2=false", &[0]).unwrap(),
        r#"{"g":[],"b":7}"#
    );
    assert_fails(
        read(2, messages, "", &[0, 11, 12]),
        "at g[0].a: the required field is missing",
    );
    assert_fails(
        read(2, messages, "", &[0, 26, 0]),
        "at b: expected wire type 0, found 2",
    );
    assert_fails(
        read(2, messages, "", &[vec![0], vec![35; 100_000]].concat()),
        "200 levels",
    );
}

#[test]
fn depth_and_expansion_are_limited() {
    let deep = (0..1000).fold(Vec::new(), |inner, _| delimited(1, inner));
    assert_fails(
        read(3, "message M { M m = 1; }", "", &[vec![0], deep].concat()),
        "200 levels",
    );
    for (levels, expected) in [(40, "64 MiB"), (150, "100 levels")] {
        let messages: String = (0..levels)
            .map(|i| format!("message M{i} {{ M{0} a = 1; M{0} b = 2; }}", i + 1))
            .collect();
        assert_fails(
            read(3, &format!("{messages} message M{levels} {{}}"), "", &[0]),
            expected,
        );
    }
}
