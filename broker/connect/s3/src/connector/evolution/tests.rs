use bytes::Bytes;
use ottla_connect::config::Props;
use ottla_connect::converter::build;
use serde_json::{Value as Json, json};

use super::Compatibility::{Backward, Forward};
use super::*;

fn data(schema: &Json, payload: &Json) -> SchemaAndValue {
    let props = Props::from_iter([("replace.null.with.default".into(), "false".into())]);
    let bytes = Bytes::from(json!({"schema": schema, "payload": payload}).to_string());
    build("JsonConverter", &props, false)
        .unwrap()
        .to_connect(Some(&bytes))
        .unwrap()
}

#[test]
fn only_another_version_of_the_same_name_rotates_or_is_projected() {
    let of = |name: &str, version: Option<i32>| {
        data(
            &json!({"type": "int32", "name": name, "version": version}),
            &json!(1),
        )
    };
    let mut current = CurrentSchemas::default();
    current.adopt(&of("a", Some(2)));
    let projected = || Step::Project(of("a", Some(2)));
    for (compatibility, name, version, step) in [
        (Backward, "a", Some(1), projected()),
        (Backward, "a", Some(2), Step::Keep),
        (Backward, "a", Some(3), Step::Rotate),
        (Backward, "a", None, Step::Keep),
        (Backward, "b", Some(1), Step::Adopt),
        (Forward, "a", Some(1), Step::Rotate),
        (Forward, "a", Some(3), projected()),
        (Compatibility::None, "a", Some(1), Step::Keep),
        (Compatibility::None, "a", Some(3), Step::Keep),
    ] {
        assert_eq!(
            current.step(compatibility, &of(name, version)),
            step,
            "{compatibility:?} {name} {version:?}"
        );
    }
    assert_eq!(current.step(Backward, &SchemaAndValue::NULL), Step::Keep);

    current.adopt(&of("b", Some(1)));
    assert_eq!(current.step(Backward, &of("a", Some(3))), Step::Adopt);
    assert_eq!(current.step(Forward, &of("a", Some(1))), Step::Adopt);
}

#[test]
fn a_projection_keeps_each_value_or_is_refused() {
    let plain = |kind: &str| json!({"type": kind});
    let named = |name: &str| json!({"type": "int64", "name": name});
    let array = |kind| json!({"type": "array", "items": plain(kind)});
    let map = |key, value| json!({"type": "map", "keys": plain(key), "values": plain(value)});
    let row =
        |name: &str, fields: &[&Json]| json!({"type": "struct", "name": name, "fields": fields});
    let union = |fields: &[&Json]| row("io.confluent.connect.avro.Union", fields);
    let decimal = |scale: &str| json!({"type": "bytes", "name": "org.apache.kafka.connect.data.Decimal", "parameters": {"scale": scale}});
    let a = &json!({"field": "a", "type": "int32", "optional": true});
    let b = &json!({"field": "b", "type": "int32", "optional": true, "default": 5});
    let required = &json!({"field": "a", "type": "int32"});
    for (from, value, to, expected) in [
        (array("int8"), json!([1]), array("int64"), Some(json!([1]))),
        (
            map("string", "float"),
            json!({"k": 0.5}),
            map("string", "double"),
            Some(json!({"k": 0.5})),
        ),
        (
            map("int8", "int8"),
            json!([[1, 2]]),
            map("int16", "float"),
            Some(json!([[1, 2]])),
        ),
        (
            row("r", &[a]),
            json!({"a": 1}),
            row("r", &[b, a]),
            Some(json!({"a": 1, "b": 5})),
        ),
        (
            row("r", &[a, b]),
            json!({"a": 1, "b": null}),
            row("r", &[b]),
            Some(json!({"b": null})),
        ),
        (
            union(&[a, b]),
            json!({"a": 1, "b": null}),
            union(&[a]),
            Some(json!({"a": 1})),
        ),
        (union(&[a, b]), json!({"b": 1}), union(&[a]), None),
        (row("r", &[b]), json!({"b": 1}), row("r", &[required]), None),
        (
            row("r", &[a]),
            json!({"a": null}),
            row("r", &[required]),
            None,
        ),
        (
            row("r", &[a]),
            json!({"a": null}),
            row(
                "r",
                &[&json!({"field": "a", "type": "int32", "default": 7})],
            ),
            None,
        ),
        (plain("int64"), json!(1), plain("int32"), None),
        (plain("int64"), json!(i64::MAX), plain("double"), None),
        (plain("int32"), json!(1), plain("string"), None),
        (
            named("io.debezium.time.Timestamp"),
            json!(1),
            named("io.debezium.time.MicroTimestamp"),
            None,
        ),
        (decimal("2"), json!("AQ=="), decimal("1"), None),
    ] {
        let source = data(&from, &value);
        let mut nullable = to.clone();
        nullable["optional"] = true.into();
        let expected = data(&nullable, &expected.unwrap_or_default());
        let projected = project::project(
            &source.value,
            &source.schema.unwrap(),
            &expected.schema.unwrap(),
        );
        assert_eq!(
            projected,
            Some(expected.value).filter(|value| !value.is_null()),
            "{value} from {from} to {to}"
        );
    }
}
