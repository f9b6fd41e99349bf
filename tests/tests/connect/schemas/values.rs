//! Decimals, times, unions, enums and nested types in webhooks and OpenSearch.

use std::time::Duration;

use ottla_tests::broker::Broker;
use serde_json::json;

use super::mock::{Registry, framed, payment};
use super::{AVRO, Hook, converter, started, topic};
use crate::connect::opensearch::OpenSearch;
use crate::connect::search;
use crate::connect::seaweed::http;

const PROTO: &str = r#"syntax = "proto3";
    import "google/protobuf/timestamp.proto";
    import "confluent/type/decimal.proto";
    import "confluent/meta.proto";
    message Shop { repeated string tags = 1; }
    message Payment {
      enum State { NEW = 0; PAID = 1; }
      confluent.type.Decimal amount = 1 [(confluent.field_meta) = { params: [{ key: "scale", value: "2" }] }];
      google.protobuf.Timestamp ts = 2;
      State state = 3;
      oneof code { int32 number = 4; string text = 5; }
      Shop shop = 6;
    }"#;

#[tokio::test(flavor = "multi_thread")]
async fn values_of_all_three_formats_are_kept() {
    let (search, broker, registry) = (
        OpenSearch::start(),
        Broker::start().await,
        Registry::start(),
    );
    registry.add(11, json!({"schemaType": "PROTOBUF", "schema": PROTO}));
    let schema = json!({"type": "object", "properties": {
        "amount": {"type": "number", "title": "org.apache.kafka.connect.data.Decimal", "connect.type": "bytes",
            "connect.parameters": {"scale": "2"}},
        "shop": {"type": "object", "properties": {"tags": {"type": "array", "items": {"type": "string"}}}},
        "state": {"type": "string", "enum": ["NEW", "PAID"]},
    }});
    registry.add(
        12,
        json!({"schemaType": "JSON", "schema": schema.to_string()}),
    );
    let document = r#"{"amount":12345678901234567.89,"shop":{"tags":["a"]},"state":"PAID"}"#;
    let cases = [
        (
            "schemas-avro",
            // The worker's converter.
            String::new(),
            payment(1),
            concat!(
                r#"{"n":1,"amount":12345678901234567.89,"ts":1767225600123,"exact":1767225600123456,"due":20454,"#,
                r#""opens":3600000,"state":"PAID","note":null,"code":{"int":null,"string":"x7"},"#,
                r#""shop":{"fee":-0.50,"tags":["a"],"counts":{"k":3}}}"#
            ),
        ),
        (
            "schemas-protobuf",
            converter("io.confluent.connect.protobuf.ProtobufConverter", &registry.url, ""),
            framed(11, b"\x02\x02\x0a\x05\x0a\x01\xce\x18\x02\x12\x02\x08\x3c\x18\x01\x2a\x02x7\x32\x03\x0a\x01a"),
            r#"{"code_0":{"number":null,"text":"x7"},"amount":-0.50,"ts":60000,"state":"PAID","shop":{"tags":["a"]}}"#,
        ),
        (
            "schemas-json",
            converter("io.confluent.connect.json.JsonSchemaConverter", &registry.url, ""),
            framed(12, document.as_bytes()),
            document,
        ),
    ];
    let (hooks, mut files) = ([(); 3].map(|()| Hook::start()), Vec::new());
    for ((name, keys, value, _), hook) in cases.iter().zip(&hooks) {
        topic(&broker, name, &[vec![value.clone()]]).await;
        files.push(hook.connector(&format!("hook-{name}"), name, keys));
        files.push(search::connector(
            name,
            name,
            &search.url(),
            &format!("key.ignore=true\nschema.ignore=false\n{keys}"),
        ));
    }
    let keys = [
        ("value.converter", AVRO),
        ("value.converter.schema.registry.url", &registry.url),
    ];
    let _worker = started(&broker, &keys, &files);
    for ((name, .., expected), hook) in cases.iter().zip(&hooks) {
        assert_eq!(hook.bodies(1).await, [*expected]);
        search.wait_for(name, 1, Duration::from_secs(120)).await;
        let (_, hits) = http(search.address, "GET", &format!("/{name}/_search"), b"").unwrap();
        let hits = String::from_utf8(hits).unwrap();
        let expected = expected
            .replace("20454", r#""2026-01-01""#)
            .replace("1767225600123456", r#""2026-01-01T00:00:00.123456Z""#);
        assert!(hits.contains(&expected), "{hits}");
    }
}
