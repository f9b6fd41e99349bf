//! In OpenSearch, the fields that a later schema version adds get the types that the first would have given them.

use std::time::Duration;

use ottla_tests::broker::Broker;
use serde_json::{Value, json};

use super::mock::{Registry, framed};
use super::{converter, started, topic};
use crate::connect::opensearch::OpenSearch;
use crate::connect::search::{self, DEAD};

const WAIT: Duration = Duration::from_secs(120);

fn register(registry: &Registry) {
    let connect = |name: &str| format!("org.apache.kafka.connect.data.{name}");
    let added = json!({
        "id": {"type": "integer"},
        "amount": {"type": "number", "title": connect("Decimal"), "connect.parameters": {"scale": "2"}},
        "at": {"type": "integer", "title": connect("Timestamp")},
        "ref": {"type": "string"},
    });
    let first = json!({"id": {"type": "integer"}});
    for (id, fields) in [(1, first), (2, added)] {
        let mut schema = json!({"type": "object", "properties": fields});
        schema["properties"]["lines"] = json!({"type": "array", "items": schema.clone()});
        registry.add(
            id,
            json!({"schemaType": "JSON", "schema": schema.to_string()}),
        );
    }
}

/// Of the newest index, at the top and in `lines`.
fn types(search: &OpenSearch, name: &str) -> Value {
    let all = search.get(&format!("/{name}/_mapping"));
    let newest = all
        .as_object()
        .unwrap()
        .iter()
        .max_by_key(|(index, _)| *index);
    let top = &newest.unwrap().1["mappings"]["properties"];
    let of = |fields: &Value| json!(["amount", "at", "ref"].map(|name| &fields[name]["type"]));
    json!([of(top), of(&top["lines"]["properties"])])
}

#[tokio::test(flavor = "multi_thread")]
async fn added_fields_are_mapped_before_their_first_document() {
    let (search, broker, registry) = (
        OpenSearch::start(),
        Broker::start().await,
        Registry::start(),
    );
    register(&registry);
    let ask = |method: &str, path: &str, body: Value| {
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let (status, answer) = search.ask(method, path, &body).expect("an answer");
        assert_eq!(status, 200, "{path}: {answer}");
    };
    // The older index has a type that the write index must not get, and that must not prevent the update.
    let guessed = json!({"properties": {"amount": {"type": "float"}}});
    ask(
        "PUT",
        "/added-alias-1",
        json!({"aliases": {"added-alias": {}}, "mappings": guessed}),
    );
    ask(
        "PUT",
        "/added-alias-2",
        json!({"aliases": {"added-alias": {"is_write_index": true}}}),
    );
    ask(
        "PUT",
        "/added-full",
        json!({"settings": {"index.mapping.total_fields.limit": 4}}),
    );

    let json = converter(
        "io.confluent.connect.json.JsonSchemaConverter",
        &registry.url,
        "",
    );
    let connector = |name: &str, round: &str, more: &str| {
        let keys = format!(
            "key.ignore=true\nschema.ignore=false\ntasks.max=2\nread.timeout.ms=60000\nindex.name={name}\n{json}\n{more}"
        );
        search::connector(&format!("{name}-{round}"), round, &search.url(), &keys)
    };
    let stream = |round: &str| {
        let keys = format!(
            "key.ignore=true\nschema.ignore=false\ntasks.max=2\ndata.stream.enabled=true\ntransforms=r\n\
             transforms.r.type=org.apache.kafka.connect.transforms.RegexRouter\ntransforms.r.regex=.*\n\
             transforms.r.replacement=added-stream\nread.timeout.ms=60000\n{json}"
        );
        search::connector(&format!("stream-{round}"), round, &search.url(), &keys)
    };
    let all = |round: &str| {
        let indexes = ["added-index", "added-alias"].map(|name| connector(name, round, ""));
        [
            &indexes[..],
            &[stream(round), connector("added-full", round, DEAD)],
        ]
        .concat()
    };
    let names = ["added-index", "added-alias", "added-stream"];
    let first = framed(1, br#"{"id":1,"lines":[{"id":1}]}"#);
    topic(
        &broker,
        "first",
        &[vec![first.clone()], vec![first.clone()]],
    )
    .await;
    let mut worker = started(&broker, &[], &all("first"));
    for name in names.into_iter().chain(["added-full"]) {
        search.wait_for(name, 2, WAIT).await;
    }
    assert_eq!(worker.stop(), 0);

    // Dynamic mapping would take the first reference for a date, and reject the second.
    let second = ["2026-03-01", "INV-7"].map(|reference| {
        let fields =
            format!(r#""id":2,"amount":1234567.89,"at":1772366400123,"ref":"{reference}""#);
        framed(
            2,
            format!(r#"{{{fields},"lines":[{{{fields}}}]}}"#).as_bytes(),
        )
    });
    let values = [&[first][..], &second].concat();
    topic(&broker, "second", &[values.clone(), values]).await;
    let worker = started(&broker, &[], &all("second"));
    let expected = json!([["double", "date", "text"], ["double", "date", "text"]]);
    for name in names {
        search.wait_for(name, 8, WAIT).await;
        assert_eq!(types(&search, name), expected, "{name}");
    }
    ask("POST", "/added-stream/_rollover", Value::Null);
    assert_eq!(types(&search, "added-stream"), expected);
    search.put(
        "_index_template/added-team",
        json!({"index_patterns": ["added-stream*"], "data_stream": {}}),
    );
    let older = search.get("/added-alias-1/_mapping");
    assert_eq!(older["added-alias-1"]["mappings"], guessed);

    // At the field limit nothing is guessed, and nothing is skipped.
    search::wait_until("the limit is reached", || {
        worker.log().contains("Limit of total fields")
    })
    .await;
    assert_eq!(types(&search, "added-full")[0], json!([null, null, null]));
    search.put(
        "added-full/_settings",
        json!({"index.mapping.total_fields.limit": 100}),
    );
    search.wait_for("added-full", 8, WAIT).await;
    assert_eq!(types(&search, "added-full"), expected);

    topic(&broker, "third", &[second.to_vec()]).await;
    let worker = started(&broker, &[], &[stream("third")]);
    search::wait_until("the hidden template is named", || {
        worker.log().contains("overrides added-team")
    })
    .await;
}
