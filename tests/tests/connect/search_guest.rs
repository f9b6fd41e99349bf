//! The OpenSearch sink in indexes that somebody else defines and changes.

use ottla_tests::batch::now_ms;
use ottla_tests::broker::Broker;
use ottla_tests::client::Connection;
use ottla_tests::proxy::{Proxy, Trouble};
use serde_json::{Value, json};

use super::opensearch::OpenSearch;
use super::replay::replay;
use super::rest::call;
use super::scripted::outcome;
use super::search::{DEAD, NOON_MS, connector, produce, start, topic, wait_until};
use super::seaweed::http;
use super::sinks::records;

const TYPED: &str =
    "schema.ignore=false\nvalue.converter=JsonConverter\nvalue.converter.schemas.enable=true\n";

fn typed(label: &str) -> String {
    let map = |name: &str, values: Value| json!({"field": name, "type": "map", "keys": {"type": "string"}, "values": values});
    let time =
        json!({"field": "at", "type": "int64", "name": "org.apache.kafka.connect.data.Timestamp"});
    let fields = json!([
        {"field": "address", "type": "string"},
        {"field": "amount", "type": "double"},
        {"field": "place", "type": "struct", "fields": [{"field": "lat", "type": "double"}, {"field": "lon", "type": "double"}]},
        map("labels", json!({"type": "string"})),
        map("steps", json!({"type": "struct", "fields": [time]})),
    ]);
    let payload = json!({"address": "10.1.2.3", "amount": 1.5, "place": {"lat": 1.0, "lon": 2.0},
                         "labels": {"app.ref": label}, "steps": {"paid": {"at": NOON_MS}}});
    json!({"schema": {"type": "struct", "fields": fields}, "payload": payload}).to_string()
}

/// Of the newest index behind the name.
fn mapping(search: &OpenSearch, name: &str) -> Value {
    let all = search.get(&format!("/{name}/_mapping"));
    let newest = all
        .as_object()
        .unwrap()
        .iter()
        .max_by_key(|(index, _)| *index);
    newest.unwrap().1["mappings"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn templates_win_and_a_new_index_gets_the_schemas_types() {
    let (search, broker) = (OpenSearch::start(), Broker::start().await);
    let names = ["guest-index", "guest-stream", "guest-alias", "guest-narrow"];
    let declared = json!({"_source": {"excludes": ["secret"]}, "_meta": {"team": "a"},
                          "properties": {"address": {"type": "ip"}, "place": {"type": "geo_point"}}});
    for name in names {
        let mut template =
            json!({"index_patterns": [format!("{name}*")], "template": {"mappings": declared}});
        if name == "guest-stream" {
            template["data_stream"] = json!({});
        }
        search.put(&format!("_index_template/{name}"), template);
    }
    for name in &names[2..] {
        search.put(
            &format!("{name}-000001"),
            json!({"aliases": {*name: {"is_write_index": true}}}),
        );
    }
    // A policy that covers the alias, but not the names of its indexes.
    let narrow = Proxy::start_calm(search.address).await;
    narrow.set_rule(|line| {
        line.contains("guest-narrow-")
            .then_some(Trouble::Refused(403))
    });
    let values = ["2026-03-01", "INV-7"].map(typed);
    let values = values
        .each_ref()
        .map(|value| (None, Some(value.as_str()), NOON_MS));
    topic(broker.address, "t", &values).await;
    let files = names.map(|name| {
        let keys = format!(
            "{TYPED}key.ignore=true\nindex.name={name}\ndata.stream.enabled={}\n",
            name == "guest-stream"
        );
        connector(name, "t", &narrow.url(), &keys)
    });
    let worker = start(&broker, &files);
    for end in [2, 4] {
        if end == 4 {
            assert_eq!(search.ask("DELETE", "/guest-index", "").unwrap().0, 200);
            for name in &names[1..] {
                search.roll_over(name);
            }
            produce(
                &mut Connection::open(broker.address).await.unwrap(),
                "t",
                &values,
            )
            .await;
        }
        for name in names {
            assert_eq!(outcome(&worker, name, end).await, Ok(()));
            let found = mapping(&search, name);
            let field = |path: &str| {
                path.split('.')
                    .fold(&found, |at, name| &at["properties"][name])
            };
            let types = [
                "address",
                "place",
                "amount",
                "labels.app.ref",
                "steps.paid.at",
            ]
            .map(|path| &field(path)["type"]);
            assert_eq!(
                types,
                ["ip", "geo_point", "double", "text", "date"],
                "{name} at {end}"
            );
            assert_eq!(
                [&found["_source"], &found["_meta"]],
                [&declared["_source"], &declared["_meta"]],
                "{name}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn routed_changes_reach_every_index_of_an_existing_alias() {
    let (search, broker) = (OpenSearch::start(), Broker::start().await);
    for (index, alias) in [
        ("guest-routed-1", json!({})),
        ("guest-routed-2", json!({"is_write_index": true})),
    ] {
        let required = json!({"_routing": {"required": true}});
        search.put(
            index,
            json!({"aliases": {"guest-routed": alias}, "mappings": required}),
        );
    }
    for (index, id) in [(1, "updated"), (1, "deleted"), (2, "deleted")] {
        search.put(
            &format!("guest-routed-{index}/_doc/{id}?routing={id}&version=0&version_type=external"),
            json!({}),
        );
    }
    let values = [
        ("new", Some(r#"{"n":0}"#)),
        ("updated", Some(r#"{"n":1}"#)),
        ("deleted", None),
    ];
    topic(
        broker.address,
        "t",
        &values.map(|(key, value)| (Some(key), value, NOON_MS)),
    )
    .await;
    let files = ["guest-routed", "guest-absent"].map(|name| {
        let keys = format!(
            "existing.resource.type=index_alias\ntopic.to.existing.resource.mapping=t : {name}\nrouting.type=key\n\
             behavior.on.null.values=delete\nread.timeout.ms=60000\n"
        );
        connector(name, "t", &search.url(), &keys)
    });
    let worker = start(&broker, &files);
    assert_eq!(outcome(&worker, "guest-routed", 3).await, Ok(()));
    assert_eq!(search.count("guest-routed"), 2);
    assert_eq!(
        search.all("guest-routed-1"),
        [("updated".into(), 1, json!({"n": 1}))]
    );
    assert_eq!(
        search.all("guest-routed-2"),
        [("new".into(), 0, json!({"n": 0}))]
    );
    wait_until("the missing alias is reported", || {
        worker.log().contains("guest-absent does not exist")
    })
    .await;
    search.put("guest-absent-1", json!({"aliases": {"guest-absent": {}}}));
    assert_eq!(outcome(&worker, "guest-absent", 3).await, Ok(()));
    assert_eq!(search.count("guest-absent-1"), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_follows_an_alias_that_moves_during_its_request_full_only() {
    let (search, broker) = (OpenSearch::start(), Broker::start().await);
    search.put(
        "guest-moved-1",
        json!({"aliases": {"guest-moved": {"is_write_index": true}}}),
    );
    search.put("guest-moved-2", json!({}));
    let proxy = Proxy::start_calm(search.address).await;
    let mut server = Some(search.address);
    proxy.set_rule(move |line| {
        let actions = json!({"actions": [{"remove": {"index": "guest-moved-1", "alias": "guest-moved"}},
                                         {"add": {"index": "guest-moved-2", "alias": "guest-moved"}}]});
        let server = server.take_if(|_| line.contains("_bulk"))?;
        http(server, "POST", "/_aliases", actions.to_string().as_bytes());
        None
    });
    topic(
        broker.address,
        "guest-moved",
        &[(Some("k"), Some("{}"), NOON_MS)],
    )
    .await;
    let worker = start(
        &broker,
        &[connector("moved", "guest-moved", &proxy.url(), "")],
    );
    assert_eq!(outcome(&worker, "moved", 1).await, Ok(()));
    assert_eq!(search.count("guest-moved-2"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_records_for_a_retired_index_become_dead_letters_full_only() {
    let search = OpenSearch::start();
    let broker = Broker::start_with(&[("log.retention.ms", "-1")]).await;
    let blocked = json!({"index.blocks.write": true});
    for index in [
        "guest-day-2001.09.09",
        "guest-router-20010909",
        "guest-blocked",
    ] {
        search.put(index, json!({"settings": blocked}));
    }
    search.put(
        "guest-full",
        json!({"settings": {"index.mapping.total_fields.limit": 1}}),
    );
    search.put(
        "guest-older-1",
        json!({"aliases": {"guest-older": {"is_write_index": true}}}),
    );
    search.put(
        "guest-older-1/_doc/late?version=0&version_type=external",
        json!({}),
    );
    // This one has been delivered before.
    search.put(
        "guest-older-1/_doc/now?version=0&version_type=external",
        json!({}),
    );
    search.roll_over("guest-older");
    search.put("guest-older-1/_settings", blocked);
    let value = Some(r#"{"a":1,"b":2}"#);
    topic(
        broker.address,
        "t",
        &[
            (Some("now"), value, now_ms()),
            (Some("late"), value, 1_000_000_000_000),
        ],
    )
    .await;
    let router = "transforms=r\ntransforms.r.type=org.apache.kafka.connect.transforms.TimestampRouter\n\
                  transforms.r.topic.format=guest-router-${timestamp}";
    let files = [
        (
            "day",
            "index.name=guest-day-%{+YYYY.MM.dd}\nbehavior.on.malformed.documents=ignore",
        ),
        ("router", router),
        ("older", "index.name=guest-older"),
        ("blocked", "index.name=guest-blocked"),
        ("full", "index.name=guest-full"),
    ];
    let worker = start(
        &broker,
        &files.map(|(name, keys)| connector(name, "t", &search.url(), &format!("{DEAD}{keys}\n"))),
    );
    for name in ["day", "router", "older"] {
        assert_eq!(outcome(&worker, name, 2).await, Ok(()));
    }
    for name in ["blocked", "full"] {
        let status = || {
            call(
                &worker,
                "GET",
                &format!("/connectors/{name}/status"),
                &Value::Null,
            )
            .1
        };
        wait_until("the problem is shown", || {
            status()
                .to_string()
                .contains("cannot accept a record in its current state")
        })
        .await;
        let repaired =
            json!({"index.blocks.write": null, "index.mapping.total_fields.limit": null});
        search.put(&format!("guest-{name}/_settings"), repaired);
        assert_eq!(outcome(&worker, name, 2).await, Ok(()));
        assert_eq!(search.count(&format!("guest-{name}")), 2);
    }
    let letters = records(broker.address, "dead", 3).await;
    assert_eq!(
        Vec::from_iter(letters.into_iter().map(|letter| letter.key.unwrap())),
        ["late"; 3]
    );

    let (is_done, text) = replay(&worker, "router", &[]);
    assert!(
        !is_done && text.contains("cannot accept a record"),
        "{text}"
    );
    search.put(
        "guest-router-20010909/_settings",
        json!({"index.blocks.write": null}),
    );
    let (is_done, text) = replay(&worker, "router", &[]);
    assert!(
        is_done && search.count("guest-router-20010909") == 1,
        "{text}"
    );
}
