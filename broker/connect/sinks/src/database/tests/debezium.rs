//! Debezium's keys and change events.

use std::sync::Arc;

use ottla_connect::converter::read_json;
use ottla_connect::data::{RawHeader, Schema, SchemaAndValue, SinkRecord, Type, Value};
use ottla_connect_sdk::clients::egress_policy::Guard;
use proptest::prelude::*;
use serde_json::{Value as Json, json};

use super::{URL, config, props};
use crate::database::change::change_of;
use crate::database::config::{Config, JsonStrings};
use crate::database::event::is_unchanged;
use crate::database::names::route;
use crate::database::row::Row;
use crate::database::table::ColumnType;
use crate::database::{DatabaseConnector, value};

const MARK: &str = "__debezium_unavailable_value";
const REPLICA: &str = "insert.mode=upsert primary.key.mode=record_key delete.enabled=true";

fn debezium(more: &str) -> Result<Config, String> {
    let props = props(&format!(
        "connection.url={URL} connection.username=me {more}"
    ));
    Config::of(DatabaseConnector::Debezium, &props, &Guard::default())
        .map_err(|error| error.message)
}

fn data(json: &Json) -> SchemaAndValue {
    SchemaAndValue::schemaless(read_json(json.to_string().as_bytes()).unwrap())
}

fn record(value: Json) -> SinkRecord {
    let mut raw = super::record(0, "");
    Arc::make_mut(&mut raw).value.take_if(|_| value.is_null());
    let record = SinkRecord::new(raw, data(&json!({"id": 1})), data(&value), Vec::new());
    SinkRecord {
        topic: "shop.public.Orders".into(),
        ..record
    }
}

fn event(op: &str, after: Json) -> SinkRecord {
    let source = json!({"schema": "Sales", "table": "a.\"${topic}"});
    record(json!({"op": op, "before": null, "after": after, "source": source}))
}

/// The action and the fields, or the error.
fn row(config: &Config, record: &SinkRecord) -> String {
    match Row::of(record, &[], config) {
        Ok(Some(row)) => {
            let names: Vec<_> = row.fields.iter().map(|field| field.name).collect();
            format!("{:?} {}", row.action, names.join(","))
        }
        Ok(None) => "skipped".into(),
        Err(why) => why,
    }
}

#[test]
fn errors_name_debeziums_keys() {
    for (more, expected) in [
        (
            "connection.username= connection.user=me",
            "connection.username is not set",
        ),
        (
            "insert.mode=upsert pk.mode=record_key",
            "set primary.key.mode",
        ),
        ("delete.enabled=true", "primary.key.mode=record_key"),
        ("table.name.format=${table}", "collection.name.format"),
        ("field.include.list=a field.exclude.list=b", "only one"),
    ] {
        let error = debezium(more).err().expect(more);
        assert!(error.contains(expected), "{error}");
    }
    let refused = "truncate.enabled=true primary.key.mode=record_header table.naming.strategy=a.B \
        column.naming.strategy=a.B connection.provider=a.B collection.table.format=a database.time_zone=Mars \
        hibernate.default_schema=a hibernate.connection.sslmode=require hibernate.dialect=org.hibernate.dialect.MySQLDialect";
    for (key, value) in props(refused) {
        let error = debezium(&format!("{key}={value}")).err().expect(&key);
        assert!(error.contains(&key), "{error}");
    }
}

#[test]
fn debeziums_keys_and_defaults_apply() {
    let config = debezium("auto.create=true").unwrap();
    assert!(!config.creates && matches!(config.json_strings, JsonStrings::Parse));
    assert_eq!(config.batch_rows, 500);
    assert_eq!(
        debezium("flush.max.retries=3 max.retries=9")
            .unwrap()
            .retries
            .most,
        3
    );
}

#[test]
fn the_topic_or_the_source_names_the_table() {
    for (more, expected) in [
        ("", r#""shop_public_orders""#),
        (
            "table.name.format=s.${topic} quote.identifiers=true",
            r#""s"."shop_public_Orders""#,
        ),
        (
            "table.name.format=old collection.name.format=new",
            r#""new""#,
        ),
        (
            "collection.name.format=${source.schema}.x${source.table}",
            r#""sales"."xa.""${topic}""#,
        ),
    ] {
        let change = change_of(debezium(&format!("{REPLICA} {more}")).unwrap()).unwrap();
        for event in [event("u", json!({})), event("d", Json::Null)] {
            assert_eq!(change(&event).unwrap().key, [expected, "1"]);
        }
    }
    let config = debezium(&format!("{REPLICA} collection.name.format=${{source.db}}")).unwrap();
    assert_eq!(row(&config, &record(Json::Null)), "skipped");
    let error = route(&event("u", json!({})), &config.source_fields).unwrap_err();
    assert!(error.contains("source.db"), "{error}");
}

#[test]
fn events_become_rows() {
    let created = || event("c", json!({"a": 1, "id": 1, "b": 2}));
    for (more, record, expected) in [
        ("", created(), "Insert a,id,b"),
        ("", event("d", Json::Null), "skipped"),
        ("", record(Json::Null), "skipped"),
        (
            "",
            record(json!({"op": "d", "after": 1})),
            "Insert op,after",
        ),
        (
            "field.exclude.list=shop.public.Orders:a,other:b",
            created(),
            "Insert id,b",
        ),
        (
            "field.include.list=b primary.key.mode=record_value",
            created(),
            "Insert b",
        ),
        (REPLICA, created(), "Upsert id,a,b"),
        (REPLICA, event("d", Json::Null), "Delete id"),
        (REPLICA, record(Json::Null), "Delete id"),
        (REPLICA, event("t", Json::Null), "skipped"),
        (
            REPLICA,
            event("u", json!("{}")),
            "the change event has no struct in its field after",
        ),
    ] {
        assert_eq!(row(&debezium(more).unwrap(), &record), expected, "{more}");
    }
    let mut ddl = record(json!({"ddl": ""}));
    let schema = Schema::new(Type::Struct).named("io.debezium.connector.mysql.SchemaChangeValue");
    ddl.value.schema = Some(schema.into());
    assert!(row(&debezium("").unwrap(), &ddl).contains("schema change"));
}

#[test]
fn every_form_of_the_placeholder_is_recognized() {
    let (uuid, hstore) = ("b68a35a7-17ad-35b3-af2a-ae46edb4545a", json!({MARK: MARK}));
    let base64 = openssl::base64::encode_block(MARK.as_bytes());
    let forms = json!([
        MARK,
        [MARK],
        MARK.as_bytes(),
        [uuid],
        hstore,
        hstore.to_string(),
        base64
    ]);
    let others = json!([uuid, [], [MARK, "a"], [95, 95], {"a": MARK}, format!("{{{MARK}"), {MARK: MARK, "a": 1}]);
    for (values, expected) in [(forms, true), (others, false)] {
        for value in values.as_array().unwrap() {
            assert_eq!(is_unchanged(&data(value).value), expected, "{value}");
        }
    }
    assert!(is_unchanged(&Value::Array(vec![Value::Bytes(MARK.into())])));
}

#[test]
fn a_row_with_a_new_primary_key_needs_all_its_values() {
    let after = json!({"id": 1, "sku": "a", "body": MARK});
    let replica = debezium(REPLICA).unwrap();
    assert_eq!(row(&replica, &event("u", after.clone())), "Upsert id,sku");
    assert!(row(&replica, &event("c", after.clone())).contains("REPLICA IDENTITY FULL"));

    let mut unwrapped = record(after);
    let header = RawHeader {
        key: "__debezium.oldkey".into(),
        value: None,
    };
    Arc::make_mut(&mut unwrapped.original).headers.push(header);
    let upsert = |more: &str| {
        row(
            &config(URL, &format!("insert.mode=upsert {more}")).unwrap(),
            &unwrapped,
        )
    };
    assert!(upsert("pk.mode=record_key").contains("field body"));
    assert!(upsert("pk.mode=record_value pk.fields=id").contains("field body"));
    assert_eq!(
        upsert("pk.mode=record_key fields.whitelist=sku"),
        "Upsert id,sku"
    );
    assert_eq!(
        upsert("pk.mode=record_value pk.fields=sku"),
        "Upsert sku,id"
    );
}

#[test]
fn the_key_of_an_upsert_is_never_rounded() {
    let record = record(json!({"id": 1.5}));
    for (mode, expected) in [("insert", Some("2")), ("upsert", None)] {
        let keys =
            format!("insert.mode={mode} primary.key.mode=record_value ottla.allow.rounding=true");
        let (config, mut text) = (debezium(&keys).unwrap(), String::new());
        let key = Row::of(&record, &[], &config).unwrap().unwrap().fields[0];
        let written = value::write(&key, &ColumnType::Integer(32), &config, &mut text);
        assert_eq!(written.ok().map(|_| &*text), expected);
    }
}

#[test]
fn either_key_keeps_nulls() {
    let of_converter = "value.converter=JsonConverter value.converter.replace.null.with.default";
    assert!(config(URL, "").unwrap().replaces_null);
    assert!(
        !config(URL, "replace.null.with.default=FALSE")
            .unwrap()
            .replaces_null
    );
    assert!(
        !config(URL, &format!("{of_converter}=false"))
            .unwrap()
            .replaces_null
    );
    assert!(!debezium("").unwrap().replaces_null);
    assert!(
        debezium(&format!("{of_converter}=true"))
            .unwrap()
            .replaces_null
    );
}

proptest! {
    #[test]
    fn a_valid_format_names_a_table_for_an_event(pieces in prop::collection::vec(r#"\$\{source\.table\}|\$\{source\.|\$\{topic\}|[."é$]"#, 1..6)) {
        let event = event("c", json!({}));
        if let Ok(config) = debezium(&format!("collection.name.format={}", pieces.concat()))
            && let Ok(route) = route(&event, &config.source_fields)
        {
            prop_assert!(config.table_name(&route).is_ok_and(|table| table.name.len() <= 63));
        }
    }
}
