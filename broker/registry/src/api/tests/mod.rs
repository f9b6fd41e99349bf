//! The API on a topic in memory. tests/tests/registry has the tests with brokers.

mod guids;
mod readable;

use std::collections::HashMap;
use std::sync::Arc;

use serde_json::{Value, json};

use super::request::Request;
use super::{Route, route};
use crate::error::Result;
use crate::model::record::{Key, Marker, Record};
use crate::model::state::State;
use crate::settings::Settings;

struct Registry {
    settings: Arc<Settings>,
    /// By offset. Compaction leaves `None`.
    topic: Vec<Option<Record>>,
    state: State,
}

fn apply(state: &mut State, offset: usize, (key, value): &Record) {
    let value = value.as_ref().map(Value::to_string);
    let applied = state.apply(
        offset as i64,
        &key.encode(),
        value.as_deref().map(str::as_bytes),
    );
    applied.unwrap();
}

impl Registry {
    fn new() -> Registry {
        let settings = Settings::read(&|_| None, Vec::new(), Default::default()).unwrap();
        Registry {
            settings: Arc::new(settings),
            topic: Vec::new(),
            state: State::default(),
        }
    }

    fn append(&mut self, record: Record) {
        apply(&mut self.state, self.topic.len(), &record);
        self.topic.push(Some(record));
    }

    /// Appends a version as another registry or an earlier release has stored it.
    fn mirror(&mut self, subject: &str, version: i32, value: Value) {
        self.append((Key::schema(subject, version), Some(value)));
    }

    fn call(&mut self, method: &str, url: &str, body: &Value) -> Result<Value> {
        let (path, query) = url.split_once('?').unwrap_or((url, ""));
        let mut request = Request::new(self.settings.clone(), path, query)?;
        request.body = body.to_string().into();
        request.accepts_unknown_fields = true;
        let (records, response) = match route(method, &request)? {
            Route::Read(query) | Route::Check(query) => return query(&self.state, &request),
            Route::Write(command) | Route::Ensure(_, command) => command(&self.state, &request)?,
            Route::Constant(_) | Route::ClusterId => unreachable!("{url} needs no state"),
        };
        let (write, max_id) = (String::new(), self.state.max_id);
        let marker = (Key::marker(), Some(json!(Marker { write, max_id })));
        for record in records.into_iter().chain([marker]) {
            self.append(record);
        }
        Ok(response)
    }

    fn get(&mut self, url: &str) -> Result<Value> {
        self.call("GET", url, &Value::Null)
    }

    /// Compacts the records before `end`, with their tombstones, and loads the topic again.
    fn compact_and_restart(&mut self, end: usize) {
        let keys = self.topic[..end].iter().enumerate();
        let last: HashMap<Key, usize> = keys
            .filter_map(|(offset, record)| Some((record.as_ref()?.0.clone(), offset)))
            .collect();
        self.state = State::default();
        for (offset, slot) in self.topic.iter_mut().enumerate() {
            slot.take_if(|(key, value)| offset < end && (value.is_none() || last[key] != offset));
            if let Some(record) = slot {
                apply(&mut self.state, offset, record);
            }
        }
    }
}
