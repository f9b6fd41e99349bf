//! The mapping of JSON Schema, and its errors and limits.

use super::*;

/// Schemas, payloads and the JSON that sinks write for them.
pub fn cases() -> Vec<(Json, &'static str, &'static str)> {
    let (integer, string) = (json!({"type": "integer"}), json!({"type": "string"}));
    let decimal = json!({"type": "number", "title": "org.apache.kafka.connect.data.Decimal", "connect.parameters": {"scale": "2"}});
    let tagged = |tag| json!({"properties": {"kind": {"const": tag}, "n": integer}});
    vec![
        (
            json!({"items": decimal}),
            r#"[12345678901234567890.1,"AJw=",3]"#,
            "[12345678901234567890.10,1.56,3.00]",
        ),
        (
            json!({"items": integer}),
            "\u{feff}[1.0,1e3,9223372036854775807]\r\n",
            "[1,1000,9223372036854775807]",
        ),
        (
            json!({"items": {"type": ["number", "null"]}}),
            r#"[1,0.10,null,"NaN"]"#,
            r#"[1.0,0.1,null,"NaN"]"#,
        ),
        (
            json!({"items": {"enum": ["a", null]}}),
            r#"["a",null]"#,
            r#"["a",null]"#,
        ),
        (
            json!({"properties": {"a": {"type": "boolean", "connect.index": 1}, "b": {"type": "string", "connect.index": 0}}}),
            r#"{"a":true,"undeclared":1}"#,
            r#"{"b":null,"a":true}"#,
        ),
        (
            json!({"type": "object", "additionalProperties": {"type": "number"}}),
            r#"{"a":1}"#,
            r#"{"a":1.0}"#,
        ),
        (
            json!({"type": "array", "connect.type": "map", "items": {"properties": {"key": integer, "value": string}}}),
            r#"[{"key":1,"value":"a"}]"#,
            r#"[[1,"a"]]"#,
        ),
        (
            json!({"oneOf": [{"type": "null"}, tagged("a"), tagged("b")]}),
            r#"{"kind":"b","n":1}"#,
            r#"{"io.confluent.connect.json.OneOf.field.0":null,"io.confluent.connect.json.OneOf.field.1":{"kind":"b","n":1}}"#,
        ),
        (
            json!({"anyOf": [{"properties": {"a": integer}}, {"properties": {"b": integer}}]}),
            r#"{"b":1}"#,
            r#"{"io.confluent.connect.json.OneOf.field.0":null,"io.confluent.connect.json.OneOf.field.1":{"b":1,"a":null}}"#,
        ),
        (
            json!({"allOf": [{"$ref": "#/definitions/a"}, {"properties": {"b": string}}], "definitions": {"a": {"properties": {"a": integer}}}}),
            r#"{"b":"x","a":1}"#,
            r#"{"a":1,"b":"x"}"#,
        ),
        (
            json!({"properties": {"id": integer}, "oneOf": [tagged("a"), tagged("b")]}),
            r#"{"kind":"b","n":1}"#,
            r#"{"id":null,"kind":"b","n":1}"#,
        ),
        (
            json!({"properties": {"any": {}, "free": {"type": "object"}, "tuple": {"items": [integer, string]}, "next": {"$ref": "#"}}}),
            r#"{"any":1.50,"free":{"a":[1]},"tuple":[1,"a"],"next":{"next":{}}}"#,
            r#"{"any":1.50,"free":{"a":[1]},"tuple":[1,"a"],"next":{"next":{}}}"#,
        ),
        (json!({"type": "object"}), r#"{"a":1}"#, r#"{"a":1}"#),
    ]
}

#[test]
fn values_take_their_connect_types() {
    for (schema, payload, expected) in cases() {
        let data = decode(&decoder(Format::Json, &schema, ""), payload.as_bytes()).unwrap();
        assert_eq!(text(&data), expected, "{schema}");
        encode(&data, "");
    }
}

#[test]
fn options_decide_about_nulls_and_defaults() {
    let schema = json!({"properties": {"a": {"type": ["integer", "null"], "default": 1}, "b": {"type": "integer", "default": 2}}});
    for (keys, expected) in [
        ("", r#"{"a":1,"b":2}"#),
        ("ignore.default.for.nullables=true", r#"{"a":null,"b":2}"#),
        (
            "ignore.default.for.nullables=true use.optional.for.nonrequired=true",
            r#"{"a":null,"b":null}"#,
        ),
    ] {
        let decoder = decoder(Format::Json, &schema, keys);
        assert_eq!(
            text(&decode(&decoder, br#"{"a":null,"b":null}"#).unwrap()),
            expected
        );
        assert_eq!(text(&decode(&decoder, b"{}").unwrap()), r#"{"a":1,"b":2}"#);
    }
}

#[test]
fn an_integer_that_a_double_would_round_is_a_bad_record() {
    let decoder = decoder(Format::Json, json!({"type": "number"}), "");
    for exact in ["9007199254740994", "1152921504606847000", "1e30"] {
        assert!(decode(&decoder, exact.as_bytes()).is_ok(), "{exact}");
    }
    for rounded in ["9007199254740993", "-100000000000000000001"] {
        assert_fails(decode(&decoder, rounded.as_bytes()), "not a valid float64");
    }
}

#[test]
fn references_reach_other_schemas() {
    let money = ottla_schema::Dependency {
        name: "money.json",
        text: r#"{"title": "Money", "type": "number"}"#,
    };
    let schema = Schema::parse(
        Format::Json,
        r#"{"properties": {"a": {"$ref": "money.json"}}}"#,
        &[money],
    )
    .unwrap();
    let data = decode(
        &Decoder::new(&schema, Some(3), &Options::default()).unwrap(),
        br#"{"a":1}"#,
    )
    .unwrap();
    assert_eq!(text(&data), r#"{"a":1.0}"#);
    let schema = data.schema.unwrap();
    assert_eq!(
        (schema.version, schema.fields["a"].name.as_deref()),
        (Some(3), Some("Money"))
    );
}

#[test]
fn errors_name_the_field() {
    let line = json!({"properties": {"n": {"type": "integer", "connect.type": "int8"}, "u": {"type": ["string", "boolean"]}}, "required": ["n"]});
    let decoder = decoder(Format::Json, json!({"items": line}), "");
    for (payload, expected) in [
        (r#"[{"n":1},{}]"#, "at [1].n: the required value is missing"),
        (r#"[{"n":1.5}]"#, "at [0].n: the number is not a valid int8"),
        (r#"[{"n":128}]"#, "at [0].n: 128 is out of range"),
        (
            r#"[{"n":1,"u":[]}]"#,
            "at [0].u: the array matches no branch",
        ),
        ("[{", "line 1 column 2"),
        (&"[".repeat(100_000), "recursion limit"),
    ] {
        assert_fails(decode(&decoder, payload.as_bytes()), expected);
    }
}

#[test]
fn schema_expansion_is_limited() {
    for (levels, expected) in [(40, "64 MiB"), (150, "100 levels")] {
        let reference = |level: u32| json!({"$ref": format!("#/definitions/t{}", level % levels)});
        let level = |i| json!({"description": "x".repeat(2000), "properties": {"a": reference(i), "b": reference(i)}});
        let definitions: Json = (0..levels)
            .map(|i| (format!("t{i}"), level(i + 1)))
            .collect();
        assert_fails(
            try_decoder(
                Format::Json,
                json!({"items": reference(0), "definitions": definitions}),
                "",
            ),
            expected,
        );
    }
}
