//! Which GUIDs lead to a schema.

use super::*;
use crate::error::Code;

/// Of [`owned`], in Confluent's registry and in earlier releases.
const CONFLUENT: &str = "708a107e-1db3-d0e7-8b6f-5483d3745a7a";
const LEGACY: &str = "c78e0af8-e5dc-27b1-f7fb-1fcd8e63c8b4";
const OTHER: &str = "00000000-0000-0000-0000-00000000002a";

fn owned(mut fields: Value) -> Value {
    fields["schema"] = json!("\"int\"");
    fields["metadata"] = json!({"properties": {"owner": "payments"}});
    fields
}

impl Registry {
    fn register(&mut self, subject: &str, body: Value) -> Result<Value> {
        self.call("POST", &format!("/subjects/{subject}/versions"), &body)
    }

    fn by_guid(&mut self, guid: &str) -> Value {
        self.get(&format!("/schemas/guids/{guid}")).unwrap()
    }
}

/// The expected values are MD5 digests of the bytes that `Schema.updateHash` of Confluent's client lists.
#[test]
fn metadata_and_rules_are_hashed_as_confluent_does() {
    let metadata = json!({"sensitive": ["q", "p"], "properties": {"\u{ff21}": "y", "\u{1f600}": "x"},
        "tags": {"a": ["SECRET", "PII", "PII"]}});
    let rules = json!({
        "domainRules": [{"onFailure": "DLQ", "onSuccess": "NONE", "expr": "x>0", "params": {"k": "v"},
            "tags": ["B", "A"], "type": "CEL", "mode": "WRITE", "kind": "CONDITION", "doc": "doc", "name": "d"}],
        "migrationRules": [{"name": "m", "type": "JSONATA", "disabled": true}]});
    for (field, value, guid) in [
        ("metadata", metadata, "6bfde3be-4e61-4bdb-3dc7-061474af6b6a"),
        ("ruleSet", rules, "a0bf89f8-e9e6-3e5e-7aa4-d842fbe357b1"),
    ] {
        let body = json!({"schema": "\"int\"", field: value});
        assert_eq!(Registry::new().register("a", body).unwrap()["guid"], guid);
    }
}

#[test]
fn the_guids_of_earlier_releases_keep_resolving() {
    // A registration stored its GUID, and an import did not.
    for stored in [json!({"id": 7, "guid": LEGACY}), json!({"id": 7})] {
        let mut registry = Registry::new();
        registry.mirror("a", 1, owned(stored));
        assert_eq!(registry.register("b", owned(json!({}))).unwrap()["id"], 7);
        for url in [
            "/subjects/a",
            "/subjects/a?permanent=true",
            "/subjects/b/versions/1",
        ] {
            registry.call("DELETE", url, &Value::Null).unwrap();
            registry.compact_and_restart(registry.topic.len());
            assert_eq!(registry.by_guid(LEGACY)["schema"], "\"int\"");
        }
    }
}

#[test]
fn an_import_keeps_its_guid_or_is_refused() {
    let mut registry = Registry::new();
    let import = json!({"mode": "IMPORT"});
    registry.call("PUT", "/mode", &import).unwrap();
    registry.register("a", owned(json!({"id": 1}))).unwrap();
    let long = json!({"schema": "\"long\"", "id": 2, "guid": OTHER});
    registry.register("b", long).unwrap();
    registry.compact_and_restart(0);
    assert_eq!(registry.by_guid(CONFLUENT)["schema"], "\"int\"");
    assert_eq!(registry.by_guid(OTHER)["schema"], "\"long\"");
    let again = owned(json!({"id": 1, "guid": CONFLUENT}));
    assert_eq!(registry.register("c", again).unwrap()["guid"], CONFLUENT);
    for (subject, id, guid, code) in [
        ("a", 1, OTHER, Code::NotPermitted),
        ("d", 1, OTHER, Code::NotPermitted),
        ("d", 3, OTHER, Code::NotPermitted),
        ("d", 3, "not a GUID", Code::InvalidSchema),
    ] {
        let refused = registry.register(subject, owned(json!({"id": id, "guid": guid})));
        assert_eq!(refused.unwrap_err().code, code, "{subject} {id} {guid}");
    }
}

#[test]
fn each_guid_of_a_mirrored_id_outlives_a_soft_delete() {
    let mut registry = Registry::new();
    registry.mirror("a", 1, json!({"id": 1, "schema": "\"int\""}));
    let twin = json!({"id": 1, "schema": r#"{"type":"int"}"#, "guid": OTHER});
    registry.mirror("b", 1, twin);
    let first = registry.get("/subjects/a/versions/1").unwrap()["guid"].take();
    for url in ["/subjects/a/versions/1", "/subjects/b/versions/1"] {
        registry.call("DELETE", url, &Value::Null).unwrap();
        registry.compact_and_restart(registry.topic.len());
        for guid in [first.as_str().unwrap(), OTHER] {
            assert!(registry.by_guid(guid)["schema"].is_string());
        }
    }
}
