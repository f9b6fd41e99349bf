use ottla_schema::{
    Format::Avro,
    Schema,
    avro::{AvroSchema, Kind, Logical, TimeUnit},
};
use serde_json::{Value, json};

use crate::{assert_error, dependencies, fuzz::samples::CHANGE, parse};

pub fn record(name: &str, field_type: Value) -> Value {
    json!({"type": "record", "name": name, "fields": [{"name": "f", "type": field_type}]})
}

/// The expected file is the output of `Schema.toString` in Java Avro 1.12.1.
#[test]
fn the_canonical_form_is_what_java_prints() {
    assert_eq!(
        parse(Avro, CHANGE).canonical(),
        include_str!("samples/change.java.avsc").trim()
    );
    assert_eq!(
        parse(Avro, "/* id */ {\"type\": \"string\"} // key").canonical(),
        "\"string\""
    );
}

#[test]
fn normalization_sorts_attributes_but_not_fields() {
    let schema = parse(
        Avro,
        r#"{"type":"record","name":"R","z":{"b":1,"a":2},"y":0,"fields":[{"name":"b","type":"int"},{"name":"a","type":"int"}]}"#,
    );
    assert_eq!(
        schema.normalized(),
        r#"{"type":"record","name":"R","fields":[{"name":"b","type":"int"},{"name":"a","type":"int"}],"y":0,"z":{"a":2,"b":1}}"#
    );
}

#[test]
fn debezium_attributes_and_namespaces_survive() {
    let schema = AvroSchema::parse(&CHANGE.replace("db.shop", "db-1.shop"), &[]).unwrap();
    let Kind::Record(row) = &schema[schema.lookup("db-1.shop.Row").unwrap()].kind else {
        panic!("not a record")
    };
    assert_eq!(
        schema[row.fields[0].type_id].attributes["connect.name"],
        "io.debezium.time.MicroTimestamp"
    );
    assert_eq!(
        schema[row.fields[1].type_id].logical(),
        Some(Logical::Decimal {
            precision: 9,
            scale: 2
        })
    );
    assert_eq!(row.fields[2].aliases, ["size"]);
}

#[test]
fn invalid_logical_types_are_ignored() {
    let decimal = |precision, scale| json!({"type": "fixed", "name": "F", "size": 4, "logicalType": "decimal", "precision": precision, "scale": scale});
    for (text, expected) in [
        (
            decimal(9, 9),
            Some(Logical::Decimal {
                precision: 9,
                scale: 9,
            }),
        ),
        (decimal(10, 0), None),
        (decimal(2, 3), None),
        (
            json!({"type": "long", "logicalType": "time-micros"}),
            Some(Logical::Time(TimeUnit::Micros)),
        ),
        (json!({"type": "int", "logicalType": "time-micros"}), None),
    ] {
        let schema = AvroSchema::parse(&text.to_string(), &[]).unwrap();
        assert_eq!(schema[schema.root()].logical(), expected, "{text}");
    }
}

#[test]
fn references_stay_names_until_resolved() {
    let embedding = |name: &str, leaf| {
        (
            name.to_owned(),
            record(name, record("c.Shared", json!(leaf))).to_string(),
        )
    };
    let text = r#"["a.A","b.B"]"#;
    let references = [embedding("a.A", "int"), embedding("b.B", "int")];
    let schema = AvroSchema::parse(text, &dependencies(&references)).unwrap();
    let expected = json!([
        record("a.A", record("c.Shared", json!("int"))),
        record("b.B", json!("c.Shared"))
    ]);
    let independent = |text: &str| {
        apache_avro::Schema::parse_str(text)
            .unwrap()
            .canonical_form()
    };
    assert_eq!(
        independent(&schema.resolved().unwrap()),
        independent(&expected.to_string())
    );
    assert_eq!(Schema::Avro(schema).canonical(), text);

    let conflict = [embedding("a.A", "int"), embedding("b.B", "long")];
    assert_error(
        AvroSchema::parse(text, &dependencies(&conflict)),
        "defined differently",
    );
}

#[test]
fn defaults_are_checked_on_request() {
    for (field_type, default, valid) in [
        (json!(["null", "int"]), json!(1), true),
        (json!("double"), json!("NaN"), true),
        (json!("string"), json!(null), false),
        (json!("int"), json!(1u64 << 31), false),
        (record("In", json!("int")), json!({"f": 1}), true),
        (record("In", json!("int")), json!({}), false),
    ] {
        let mut text = record("R", field_type);
        text["fields"][0]["default"] = default;
        assert_eq!(
            AvroSchema::parse(&text.to_string(), &[])
                .unwrap()
                .check_defaults()
                .is_ok(),
            valid,
            "{text}"
        );
    }
}

#[test]
fn invalid_names_parse_and_fail_only_their_own_check() {
    for text in [
        record("a-b", json!("int")),
        record("R", json!({"type": "fixed", "name": "1st", "size": 1})),
        json!({"type": "record", "name": "R", "fields": [{"name": "user-agent", "type": "int"}]}),
        json!({"type": "enum", "name": "R", "symbols": ["A", "N/A"]}),
    ] {
        let (name, text) = (text["name"].as_str().unwrap(), text.to_string());
        let schema = AvroSchema::parse(&text, &[]).unwrap();
        assert_error(schema.check_names(), "invalid name");
        assert!(AvroSchema::parse(&schema.resolved().unwrap(), &[]).is_ok());
        let user = record("my-app.Größe", json!(name)).to_string();
        let dependency = ottla_schema::Dependency { name, text: &text };
        let user = AvroSchema::parse(&user, &[dependency]).unwrap();
        assert_eq!(user.check_names(), Ok(()));
    }
}

#[test]
fn errors_name_the_cause() {
    for (text, cause) in [
        (
            record("n.R", json!("Gone")),
            r#"field "f": the type "n.Gone" is not defined"#,
        ),
        (record("R", record("R", json!("int"))), "already defined"),
        (
            json!(["int", {"type": "int", "logicalType": "date"}]),
            "duplicate union branch",
        ),
        (json!([["int"]]), "contain a union"),
        (
            json!({"type": "enum", "name": "E", "symbols": ["A"], "default": "B"}),
            "not a symbol",
        ),
        (json!({"type": "fixed", "name": "F", "size": -1}), "size"),
        (json!({"type": "array"}), r#""items" is missing"#),
    ] {
        assert_error(AvroSchema::parse(&text.to_string(), &[]), cause);
    }
}
