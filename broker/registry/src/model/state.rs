//! Subjects, ids and settings. Only the records of the topic change them, and schemas are not parsed until used.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, OnceLock};

use ottla_budget::{Lease, SCHEMAS, json_tree_bytes};
use uuid::Uuid;

use super::content::{Content, Fingerprint};
use super::record::{self, Key, KeyType, Marker, Mode, SchemaValue, Sequence};
use super::{Object, subject};

/// Confluent 8's scope above all contexts.
const GLOBAL_CONTEXT: &str = ":.__GLOBAL:";

/// The schema of an id, shared by the versions that have this id.
pub struct Stored {
    pub id: i32,
    pub guid: Uuid,
    /// The record has no GUID, so another registry wrote it and may have reordered the text.
    pub is_foreign: bool,
    pub content: Content,
    pub(super) fingerprint: OnceLock<Fingerprint>,
    _memory: Lease,
}

#[derive(Clone)]
pub struct Version {
    pub number: i32,
    pub is_deleted: bool,
    /// It differs from the schema's only if another registry stored the id with several texts.
    pub guid: Uuid,
    pub schema: Arc<Stored>,
}

impl Stored {
    /// The value of a version with this schema and `guid`. Every record of an id has the same text.
    pub fn value(&self, guid: Uuid, is_deleted: bool) -> SchemaValue {
        SchemaValue {
            id: self.id,
            guid: (!self.is_foreign || guid != self.guid).then_some(guid),
            is_deleted,
            content: self.content.clone(),
        }
    }
}

#[derive(Clone)]
struct Entry {
    schema: Arc<Stored>,
    version_count: usize,
    /// All that lead to this id.
    guids: Vec<Uuid>,
}

/// An id and its context's qualifier.
type ScopedId = (i32, Box<str>);

#[derive(Clone, Default)]
pub struct State {
    /// Versions ascend, and there is at least one.
    subjects: BTreeMap<Box<str>, Vec<Version>>,
    ids: BTreeMap<ScopedId, Entry>,
    guids: BTreeSet<(Uuid, ScopedId)>,
    /// Keys that other registries encoded differently. A deletion needs a tombstone for each.
    other_encodings: HashMap<Key, Vec<Box<[u8]>>>,
    last_sequence: Option<Sequence>,
    pub configs: HashMap<String, Object>,
    config_memory: HashMap<String, Arc<Lease>>,
    pub modes: HashMap<String, Mode>,
    /// The names in CONTEXT records.
    pub contexts: BTreeSet<String>,
    pub version_count: usize,
    pub max_id: i32,
    /// The offset after the last marker.
    pub token: i64,
}

impl State {
    /// Applies a record, or says why it cannot be used. Returns the write id of a marker.
    pub fn apply(
        &mut self,
        offset: i64,
        raw_key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<Option<String>, String> {
        let (key, sequence) = Key::decode(raw_key)?;
        if key.kind != KeyType::Noop && key.encode() != raw_key {
            let encodings = self.other_encodings.entry(key.clone()).or_default();
            encodings.retain(|encoding| **encoding != *raw_key);
            encodings.extend(value.map(|_| raw_key.into()));
            encodings.shrink_to_fit();
        }
        if let Some(sequence) = sequence.filter(|_| value.is_some()) {
            // Redpanda leaves the loser of two concurrent writes in the topic. Offsets differ in a mirror, so a loser
            // is recognised by a sequence that does not advance.
            let is_stale = |last: Sequence| sequence.offset <= last.offset && sequence != last;
            if sequence.offset != offset && self.last_sequence.is_some_and(is_stale) {
                return Err("it lost against a concurrent write in Redpanda".into());
            }
            self.last_sequence = Some(sequence);
        }
        match (key.kind, value) {
            (KeyType::Schema, Some(value)) => {
                let decoded = SchemaValue::decode(value);
                // Data may use the id even if the record is skipped.
                let id = decoded
                    .as_ref()
                    .map(|decoded| decoded.id)
                    .or_else(|_| record::field(value, "id"));
                self.max_id = self.max_id.max(id.unwrap_or_default());
                self.insert(&key, decoded?)?;
            }
            (KeyType::Schema, None) => self.remove(&key),
            (KeyType::Config, Some(value)) => {
                let mut config: Object = record::decode(value)?;
                config.retain(|name, value| {
                    !value.is_null() && !["subject", "offset", "ts"].contains(&name.as_str())
                });
                let memory = SCHEMAS.overdraw(json_tree_bytes(value));
                self.config_memory
                    .insert(key.subject.clone(), Arc::new(memory));
                self.configs.insert(key.subject, config);
            }
            (KeyType::Config, None) => {
                self.configs.remove(&key.subject);
                self.config_memory.remove(&key.subject);
            }
            (KeyType::Mode, Some(value)) => {
                _ = self
                    .modes
                    .insert(key.subject, record::field(value, "mode")?)
            }
            (KeyType::Mode, None) => _ = self.modes.remove(&key.subject),
            (KeyType::Context, Some(_)) => _ = self.contexts.insert(key.subject),
            (KeyType::Context, None) => _ = self.contexts.remove(&key.subject),
            (KeyType::DeleteSubject, Some(value)) => {
                let last: Option<i32> = record::field(value, "version")?;
                for version in self
                    .subjects
                    .get_mut(key.subject.as_str())
                    .into_iter()
                    .flatten()
                {
                    // Redpanda omits the version or writes 0.
                    version.is_deleted |=
                        last.is_none_or(|last| last == 0 || version.number <= last);
                }
            }
            (KeyType::ClearSubject, Some(_)) => {
                let deleted = self
                    .in_scope(&key.subject)
                    .filter(|(_, version)| version.is_deleted);
                let keys: Vec<Key> = deleted
                    .map(|(name, version)| Key::schema(name, version.number))
                    .collect();
                keys.iter().for_each(|key| self.remove(key));
            }
            (KeyType::Noop, Some(value)) if key == Key::marker() => {
                let marker: Marker = record::decode(value)?;
                self.max_id = self.max_id.max(marker.max_id);
                self.token = offset.saturating_add(1);
                return Ok(Some(marker.write));
            }
            (KeyType::Noop | KeyType::DeleteSubject | KeyType::ClearSubject, _) => {}
        }
        Ok(None)
    }

    fn insert(&mut self, key: &Key, value: SchemaValue) -> Result<(), String> {
        // Compaction removes the key's previous record even if this one is skipped.
        self.remove(key);
        let (id, context) = (value.id, subject::context(&key.subject));
        if let Some(known) = self.schema(context, id)
            && known.content != value.content
            && !ottla_budget::run_with_retries(|| {
                self.is_equivalent(context, known, &value.content)
            })
            .map_err(|refusal| {
                format!("id {id} has two texts that cannot be compared: {refusal}")
            })?
        {
            return Err(format!("id {id} already belongs to another schema"));
        }
        let guid = value.guid.unwrap_or_else(|| value.content.guid());
        let legacy = value.content.legacy_guid();
        let legacy = legacy.filter(|_| value.guid.is_none() || guid == value.content.guid());
        let entry = self.ids.entry((id, context.into())).or_insert_with(|| {
            let (is_foreign, content) = (value.guid.is_none(), value.content);
            Entry {
                schema: Arc::new(Stored {
                    id,
                    guid,
                    is_foreign,
                    _memory: SCHEMAS.overdraw(content.stored_bytes()),
                    content,
                    fingerprint: OnceLock::new(),
                }),
                version_count: 0,
                guids: Vec::with_capacity(1),
            }
        });
        entry.version_count += 1;
        for guid in [guid].into_iter().chain(legacy) {
            if self.guids.insert((guid, (id, context.into()))) {
                entry.guids.push(guid);
            }
        }
        let versions = self
            .subjects
            .entry(key.subject.as_str().into())
            .or_default();
        let index = versions.partition_point(|version| version.number < key.version);
        versions.insert(
            index,
            Version {
                number: key.version,
                is_deleted: value.is_deleted,
                guid,
                schema: entry.schema.clone(),
            },
        );
        self.version_count += 1;
        Ok(())
    }

    fn remove(&mut self, key: &Key) {
        let Some(versions) = self.subjects.get_mut(key.subject.as_str()) else {
            return;
        };
        let Ok(index) = versions.binary_search_by_key(&key.version, |version| version.number)
        else {
            return;
        };
        let schema = versions.remove(index).schema;
        if versions.is_empty() {
            self.subjects.remove(key.subject.as_str());
        }
        self.version_count -= 1;
        let id: ScopedId = (schema.id, subject::context(&key.subject).into());
        let entry = self
            .ids
            .get_mut(&id)
            .expect("every version's id is indexed");
        entry.version_count -= 1;
        if entry.version_count == 0 {
            for guid in &entry.guids {
                self.guids.remove(&(*guid, id.clone()));
            }
            self.ids.remove(&id);
        }
    }

    pub fn subjects(&self) -> impl ExactSizeIterator<Item = (&str, &[Version])> {
        self.subjects
            .iter()
            .map(|(name, versions)| (&**name, &versions[..]))
    }

    pub fn all_versions(&self) -> impl Iterator<Item = (&str, &Version)> {
        self.subjects()
            .flat_map(|(name, versions)| versions.iter().map(move |version| (name, version)))
    }

    /// The versions of a subject, or of a context if `scope` is only a qualifier.
    pub fn in_scope<'a>(&'a self, scope: &'a str) -> impl Iterator<Item = (&'a str, &'a Version)> {
        let is_context = subject::context(scope) == scope;
        let context = is_context
            .then(|| self.all_versions())
            .into_iter()
            .flatten();
        let context = context.filter(move |(name, _)| subject::context(name) == scope);
        context.chain(
            self.versions(scope, true)
                .map(move |version| (scope, version)),
        )
    }

    pub fn versions<'a>(
        &'a self,
        subject: &str,
        with_deleted: bool,
    ) -> impl DoubleEndedIterator<Item = &'a Version> + use<'a> {
        let versions = self.subjects.get(subject).into_iter().flatten();
        versions.filter(move |version| with_deleted || !version.is_deleted)
    }

    /// Includes soft-deleted versions.
    pub fn version(&self, subject: &str, number: i32) -> Option<&Version> {
        let versions = self.subjects.get(subject)?;
        versions.get(
            versions
                .binary_search_by_key(&number, |version| version.number)
                .ok()?,
        )
    }

    pub fn schema(&self, context: &str, id: i32) -> Option<&Stored> {
        Some(&self.ids.get(&(id, context.into()))?.schema)
    }

    /// Each context's schema with this id, the default context first.
    pub fn with_id(&self, id: i32) -> impl Iterator<Item = (&str, &Stored)> {
        let entries = self
            .ids
            .range((id, Box::default())..)
            .take_while(move |(key, _)| key.0 == id);
        entries.map(|((_, context), entry)| (&**context, &*entry.schema))
    }

    pub fn with_guid(&self, guid: Uuid) -> impl Iterator<Item = (&str, &Stored)> {
        let entries = self
            .guids
            .range((guid, (i32::MIN, Box::default()))..)
            .take_while(move |key| key.0 == guid);
        entries.map(|(_, id)| (&*id.1, &*self.ids[id].schema))
    }

    pub fn other_encodings(&self, key: &Key) -> &[Box<[u8]>] {
        self.other_encodings.get(key).map_or(&[], Vec::as_slice)
    }

    /// The subject for which requests to this one are meant.
    pub fn alias(&self, name: &str) -> Option<String> {
        let alias = self.configs.get(name)?.get("alias")?.as_str()?;
        (!alias.is_empty()).then(|| subject::qualify(subject::context(name), alias))
    }

    /// Each field comes from the narrowest scope that sets it.
    pub fn effective_config(&self, subject: &str) -> Object {
        scopes(subject)
            .filter_map(|scope| self.configs.get(scope))
            .flat_map(Object::clone)
            .collect()
    }

    pub fn effective_mode(&self, subject: &str) -> Mode {
        let modes = scopes(subject).filter_map(|scope| self.modes.get(scope).copied());
        let narrow = |wider, narrower| {
            if wider == Mode::ReadOnlyOverride {
                wider
            } else {
                narrower
            }
        };
        modes.reduce(narrow).unwrap_or_default()
    }
}

/// The scopes whose settings apply to a subject, widest first.
fn scopes(subject: &str) -> impl Iterator<Item = &str> {
    [GLOBAL_CONTEXT, "", subject::context(subject), subject].into_iter()
}
