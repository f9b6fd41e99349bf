//! No sequence of calls makes a record unreadable, short of permanently deleting its own schema.
//!
//! Every accepted registration writes a record. After each call, a client reads every record by id and by GUID, with
//! all references, and must find what the producer had.

use std::collections::BTreeMap;

use proptest::prelude::Rng;
use proptest::test_runner::{RngAlgorithm, TestRng};

use super::*;
use crate::model::subject;

/// Few names, so that calls collide.
const SUBJECTS: [&str; 5] = ["a", "b", "c", ":.eu:a", ":.eu:b"];
const CALLS: usize = 60;

struct Written {
    subject: String,
    id: i64,
    guid: String,
    schema: Value,
}

struct Run {
    registry: Registry,
    random: TestRng,
    records: Vec<Written>,
    history: Vec<String>,
    /// How often each kind of call has had each outcome.
    outcomes: BTreeMap<String, usize>,
}

impl Run {
    fn below(&mut self, limit: usize) -> usize {
        self.random.next_u32() as usize % limit
    }

    fn pick<T: Copy>(&mut self, options: &[T]) -> T {
        options[self.below(options.len())]
    }

    fn call(&mut self, kind: &str, method: &str, url: &str, body: Value) -> Option<Value> {
        let result = self.registry.call(method, url, &body);
        let outcome = result.as_ref().map_or_else(|e| e.code as u16, |_| 200);
        *self
            .outcomes
            .entry(format!("{kind} {outcome}"))
            .or_default() += 1;
        self.history
            .push(format!("{method} {url} {body} -> {outcome}"));
        result.ok()
    }

    /// What a client gets for a response: its format, its parsed text, and the same for each reference.
    fn expand(&mut self, response: Result<Value>) -> Result<Value> {
        let response = response?;
        let context = subject::context(response["subject"].as_str().unwrap_or_default());
        let mut references = Vec::new();
        for reference in response["references"].as_array().into_iter().flatten() {
            let name = subject::qualify(context, reference["subject"].as_str().unwrap());
            let url = format!(
                "/subjects/{name}/versions/{}?deleted=true",
                reference["version"]
            );
            let found = self.registry.get(&url);
            references.push(self.expand(found)?);
        }
        let text: Value = response["schema"].as_str().unwrap().parse().unwrap();
        Ok(json!([response["schemaType"], text, references]))
    }

    /// A few schemas that can reference each other. One text is both Avro and JSON Schema.
    fn schema(&mut self) -> Value {
        let (size, target) = (1 + self.below(2), self.pick(&["a", "b", ":.:a", ":.eu:a"]));
        let mut body = json!({});
        let text = match self.below(8) {
            0 => {
                body["schemaType"] = json!(self.pick(&["AVRO", "JSON"]));
                json!({"type": "string", "x": 1})
            }
            1..4 => json!({"type": "fixed", "name": "Leaf", "size": size}),
            _ => {
                let version = self.pick(&[-1, 1, 2]);
                body["references"] =
                    json!([{"name": "Leaf", "subject": target, "version": version}]);
                json!({"type": "array", "items": "Leaf"})
            }
        };
        body["schema"] = match self.below(4) {
            0 => format!("{text:#}").into(),
            _ => text.to_string().into(),
        };
        if self.below(4) == 0 {
            body["metadata"] = json!({"properties": {"owner": self.pick(&["x", "y"])}});
        }
        body
    }

    fn register(&mut self, subject: &str, name: &str) {
        let (mut body, mut kind) = (self.schema(), "register");
        let mode = self
            .registry
            .get(&format!("/mode/{name}?defaultToGlobal=true"));
        if mode.unwrap()["mode"] == "IMPORT" {
            kind = "import";
            body["id"] = json!(1 + self.below(12));
            body["version"] = json!(self.below(4));
            if self.below(3) == 0 {
                body["guid"] = json!(uuid::Uuid::from_u128(self.below(3) as u128).to_string());
            }
        }
        let url = format!("/subjects/{subject}/versions");
        let Some(response) = self.call(kind, "POST", &url, body.clone()) else {
            return;
        };
        assert!(body["guid"].is_null() || body["guid"] == response["guid"]);
        // The producer's own schema, with the versions that -1 stood for.
        body["references"] = response["references"].clone();
        body["schemaType"] = json!(body["schemaType"].as_str().filter(|name| *name != "AVRO"));
        body["subject"] = json!(name);
        let schema = self.expand(Ok(body)).unwrap();
        self.records.push(Written {
            subject: name.to_owned(),
            id: response["id"].as_i64().unwrap(),
            guid: response["guid"].as_str().unwrap().to_owned(),
            schema,
        });
    }

    fn delete(&mut self, subject: &str, name: &str) {
        let path = self.pick(&["", "", "/versions/1", "/versions/2", "/versions/latest"]);
        let url = format!("/subjects/{subject}{path}");
        if self.below(4) > 0 {
            self.call("soft delete", "DELETE", &url, Value::Null);
        }
        if self.below(2) == 0 {
            let url = url + "?permanent=true";
            if self
                .call("permanent delete", "DELETE", &url, Value::Null)
                .is_some()
            {
                let versions = self.registry.state.versions(name, true);
                let left: Vec<i64> = versions.map(|version| version.schema.id.into()).collect();
                (self.records).retain(|record| record.subject != name || left.contains(&record.id));
            }
        }
    }

    fn step(&mut self) {
        let subject = self.pick(&SUBJECTS);
        let name = self.registry.state.alias(subject);
        let name = name.as_deref().unwrap_or(subject);
        match self.below(20) {
            0..10 => self.register(subject, name),
            10..15 => self.delete(subject, name),
            15 | 16 => {
                let scope = self.pick(&["", ":.eu:", subject]);
                let mode = self.pick(&["IMPORT", "IMPORT", "READWRITE", "READWRITE", "READONLY"]);
                let url = format!("/mode/{scope}?force=true");
                self.call("mode", "PUT", &url, json!({"mode": mode}));
            }
            17 => {
                let body = json!({"alias": self.pick(&["", "", "a", "c"])});
                self.call("alias", "PUT", &format!("/config/{subject}"), body);
            }
            _ => {
                let end = self.below(self.registry.topic.len() + 1);
                self.history.push(format!("compact up to {end}, restart"));
                self.registry.compact_and_restart(end);
            }
        }
    }

    fn read_records(&mut self, seed: u64) {
        let records = std::mem::take(&mut self.records);
        for Written {
            subject,
            id,
            guid,
            schema,
        } in &records
        {
            let by_id = format!("/schemas/ids/{id}?subject={subject}");
            for url in [by_id, format!("/schemas/guids/{guid}")] {
                let response = self.registry.get(&url);
                let found = self.expand(response).map_err(|error| error.message);
                assert!(
                    found.as_ref() == Ok(schema),
                    "seed {seed}: {url} gives {found:?}, not {schema}, after\n{}",
                    self.history.join("\n")
                );
            }
        }
        self.records = records;
    }
}

#[test]
fn no_sequence_of_calls_makes_a_record_unreadable() {
    let is_full = std::env::var("OTTLA_TEST_FULL").is_ok_and(|value| value == "1");
    let seeds = std::env::var("OTTLA_REGISTRY_SEEDS").map(|count| count.parse().unwrap());
    let mut outcomes = BTreeMap::new();
    for seed in 0..seeds.unwrap_or(if is_full { 3000_u64 } else { 100 }) {
        let mut run = Run {
            registry: Registry::new(),
            random: TestRng::from_seed(RngAlgorithm::ChaCha, &seed.to_le_bytes().repeat(4)),
            records: Vec::new(),
            history: Vec::new(),
            outcomes,
        };
        run.call("config", "PUT", "/config", json!({"compatibility": "NONE"}));
        for _ in 0..CALLS {
            run.step();
            run.read_records(seed);
        }
        outcomes = run.outcomes;
    }
    println!("{outcomes:#?}");
    for kind in [
        "register",
        "import",
        "soft delete",
        "permanent delete",
        "alias",
    ] {
        assert!(outcomes.contains_key(&format!("{kind} 200")), "{kind}");
    }
    for outcome in ["permanent delete 42206", "alias 42206", "import 42205"] {
        assert!(outcomes.contains_key(outcome), "{outcome}");
    }
}
