//! Requests that carry a schema: registration, lookup and the compatibility check.

use ottla_schema::Schema;
use ottla_security::acl::Operation;
use serde_json::{Value, json};
use uuid::Uuid;

use super::Change;
use super::candidate::Candidate;
use super::config::require_writable;
use super::contracts::numbered;
use super::request::{Request, check_name, latest};
use super::schemas::describe_version;
use crate::error::{Code, Result, invalid_schema};
use crate::model::content::{Annotation, Content};
use crate::model::record::{Key, Mode, SchemaValue};
use crate::model::state::{State, Stored};
use crate::model::subject;

pub fn look_up(state: &State, request: &Request) -> Result<Value> {
    let (name, with_deleted) = (
        request.subject(state, Operation::Read)?,
        request.flag("deleted"),
    );
    let find = |name: &str| {
        latest(state, name, with_deleted)?;
        let found = Candidate::new(state, request, name.to_owned())?
            .find(|version| with_deleted || !version.is_deleted)?;
        let version = found.ok_or_else(|| Code::SchemaNotFound.with("Schema not found"))?;
        describe_version(state, request, name, version)
    };
    find(&name).or_else(|error| {
        // An unqualified subject also stands for its namesakes in other contexts.
        let mut others = state.subjects().filter(|(other, _)| {
            *other != name && subject::split(other).1 == name && request.sees(other)
        });
        others.find_map(|(other, _)| find(other).ok()).ok_or(error)
    })
}

pub fn check(state: &State, request: &Request) -> Result<Value> {
    let candidate = Candidate::new(state, request, request.subject(state, Operation::Read)?)?;
    if let Err(error) = candidate.check_names() {
        candidate.find(|old| !old.is_deleted)?.ok_or(error)?;
    }
    let mut versions = state.versions(&candidate.subject, false);
    let reasons = if !request.has_version() {
        candidate.incompatibilities(versions)?
    } else if let Some(number) = request.version_number()? {
        let version = versions.find(|version| version.number == number);
        let version = version
            .ok_or_else(|| Code::VersionNotFound.with(format!("Version {number} not found.")))?;
        candidate.incompatibilities([version].into_iter())?
    } else {
        candidate.incompatibilities(versions.next_back().into_iter())?
    };
    Ok(match request.flag("verbose") {
        true => json!({"is_compatible": reasons.is_empty(), "messages": reasons}),
        false => json!({"is_compatible": reasons.is_empty()}),
    })
}

/// The response to a registration that changes nothing.
pub fn existing(state: &State, request: &Request) -> Result<Value> {
    let candidate = Candidate::new(state, request, request.subject(state, Operation::Read)?)?;
    registered(state, request, &candidate)?
        .ok_or_else(|| Code::SchemaNotFound.with("Schema not found"))
}

fn registered(state: &State, request: &Request, candidate: &Candidate) -> Result<Option<Value>> {
    let found = candidate.find(|version| {
        !version.is_deleted
            && candidate.id.is_none_or(|id| id == version.schema.id)
            && candidate
                .version
                .is_none_or(|number| number == version.number)
    })?;
    let Some(version) = found else {
        return Ok(None);
    };
    let Stored { id, content, .. } = &*version.schema;
    require_given_guid(state, candidate, &version.schema)?;
    let identity = (*id, version.guid, version.number);
    Ok(Some(response(request, identity, content)))
}

/// An import cannot give a known id another GUID.
fn require_given_guid(state: &State, candidate: &Candidate, known: &Stored) -> Result<()> {
    let resolves = |guid| {
        let mut found = state.with_guid(guid);
        found.any(|(_, stored)| std::ptr::eq(stored, known))
    };
    match candidate.guid {
        Some(guid) if !resolves(guid) => Err(Code::NotPermitted.with(format!(
            "id {} has the GUID {}, not {guid}; delete its versions permanently first",
            known.id, known.guid
        ))),
        _ => Ok(()),
    }
}

/// The GUID to store for a new id. `None`: an import without one, whose text another registry may have reordered.
fn new_guid(state: &State, candidate: &Candidate, content: &Content) -> Result<Option<Uuid>> {
    let is_taken = |guid| state.is_guid_taken(guid, candidate.context(), content);
    let digest = content.guid();
    let guid = candidate.guid.unwrap_or(digest);
    let legacy = content.legacy_guid().filter(|_| guid == digest);
    match (
        candidate.guid,
        is_taken(guid) || legacy.is_some_and(is_taken),
    ) {
        (Some(_), true) => Err(Code::NotPermitted.with(format!(
            "GUID {guid} belongs to another schema; omit the field guid to get a new one"
        ))),
        (None, true) => Ok(Some(Uuid::new_v4())),
        (None, false) if candidate.id.is_some() => Ok(None),
        (_, false) => Ok(Some(guid)),
    }
}

fn response(request: &Request, (id, guid, version): (i32, Uuid, i32), content: &Content) -> Value {
    let is_annotated =
        content.metadata != Annotation::default() || content.rules != Annotation::default();
    match request.accepts_unknown_fields || is_annotated {
        true => content.describe(json!({"id": id, "version": version, "guid": guid.to_string()})),
        false => json!({"id": id}),
    }
}

pub fn register(state: &State, request: &Request) -> Result<Change> {
    let candidate = Candidate::new(state, request, request.subject(state, Operation::Write)?)?;
    if let Some(response) = registered(state, request, &candidate)? {
        return Ok((Vec::new(), response));
    }
    let name = candidate.subject.as_str();
    check_name(name)?;
    if name == candidate.context() {
        return Err(Code::InvalidSubject.with("the subject name is empty"));
    }
    let is_import = require_writable(state, name)? == Mode::Import;
    for reference in &candidate.content.references {
        let target = subject::qualify(candidate.context(), &reference.subject);
        if state.alias(&target).is_some() {
            return Err(invalid_schema(format!(
                "the referenced subject '{target}' is an alias; reference the subject that it stands for"
            )));
        }
    }
    let next = state
        .versions(name, true)
        .next_back()
        .map_or(Some(1), |last| last.number.checked_add(1));
    let number = candidate
        .version
        .or(next)
        .ok_or_else(|| Code::NotPermitted.with("all version numbers are used up"))?;
    let (id, content) = match (candidate.id, is_import) {
        (Some(id), true) => (id, imported(state, &candidate, id, number)?),
        (None, false) if Some(number) == next => evolved(state, request, &candidate, number)?,
        (None, false) => {
            return Err(invalid_schema(format!(
                "{number} is not the subject's next version"
            )));
        }
        (Some(_), false) => {
            return Err(Code::NotPermitted.with(format!(
                "Subject {name} is not in import mode, so an id cannot be given"
            )));
        }
        (None, true) => {
            return Err(Code::NotPermitted.with(format!(
                "Subject {name} is in import mode, so an id is required"
            )));
        }
    };
    let value = match state.schema(candidate.context(), id) {
        Some(known) => {
            require_given_guid(state, &candidate, known)?;
            let own = state.version(name, number).map(|old| old.guid);
            known.value(own.unwrap_or(known.guid), false)
        }
        None => {
            super::require_room(content.stored_bytes())?;
            SchemaValue {
                id,
                guid: new_guid(state, &candidate, &content)?,
                is_deleted: false,
                content,
            }
        }
    };
    let guid = value.guid.unwrap_or_else(|| value.content.guid());
    let response = response(request, (id, guid, number), &value.content);
    let mut records = vec![value.record(name, number)];
    // As in Confluent, the new version replaces soft-deleted ones with the same id.
    let replaced = state.versions(name, true).filter(|old| {
        old.is_deleted
            && old.number < number
            && (old.schema.id, old.guid) == (id, guid)
            && state
                .referrers(name, Some(old.number), true)
                .next()
                .is_none()
    });
    records.extend(replaced.map(|old| (Key::schema(name, old.number), None)));
    Ok((records, response))
}

/// An import keeps the text, so that its GUID stays the same, and inherits no metadata or rules.
fn imported(state: &State, candidate: &Candidate, id: i32, number: i32) -> Result<Content> {
    let [metadata, rules] = candidate.given.clone().map(Option::unwrap_or_default);
    let mut content = Content {
        metadata,
        rules,
        ..candidate.content.clone()
    };
    let is_descriptor =
        matches!(candidate.schema()?, Schema::Protobuf(_)) && !content.text.contains([';', '{']);
    if candidate.normalizes || is_descriptor {
        content.text = candidate.stored_text()?.into();
    }
    let is_same = |known: &Stored| state.is_same(candidate.context(), known, &content);
    if !state.schema(candidate.context(), id).is_none_or(is_same) {
        return Err(Code::NotPermitted.with(format!("id {id} belongs to another schema")));
    }
    if state
        .version(&candidate.subject, number)
        .is_some_and(|old| old.schema.id != id)
    {
        return Err(Code::NotPermitted.with(format!(
            "version {number} has another id; delete it permanently first"
        )));
    }
    Ok(content)
}

/// Checks a subject's next version, and chooses its id.
fn evolved(
    state: &State,
    request: &Request,
    candidate: &Candidate,
    number: i32,
) -> Result<(i32, Content)> {
    let (name, context) = (&candidate.subject, candidate.context());
    for reference in &candidate.content.references {
        state.referenced(
            &subject::qualify(context, &reference.subject),
            reference.version,
            false,
        )?;
    }
    candidate.check_names()?;
    if let Schema::Avro(schema) = candidate.schema()?
        && request.settings.validates_defaults
    {
        schema.check_defaults().map_err(invalid_schema)?;
    }
    let reasons = candidate.incompatibilities(state.versions(name, false))?;
    if !reasons.is_empty() {
        let (level, reasons) = (candidate.level()?, reasons.join("; "));
        return Err(Code::Incompatible.with(format!(
            "Schema being registered is incompatible with an earlier schema for subject \"{name}\" ({level}): {reasons}"
        )));
    }
    let sent = Content {
        metadata: numbered(&candidate.content.metadata, Some(number)),
        ..candidate.content.clone()
    };
    let mut content = Content {
        text: candidate.stored_text()?.into(),
        ..sent.clone()
    };
    if candidate.normalizes {
        content.references.sort();
    }
    let id_of = |content: &Content| {
        let found = [content.guid()]
            .into_iter()
            .chain(content.legacy_guid())
            .flat_map(|guid| state.with_guid(guid))
            .find(|(other, known)| *other == context && known.content == *content);
        found.map(|(_, known)| known.id)
    };
    let earlier = candidate.find(|old| {
        old.schema.content.metadata == sent.metadata && old.schema.content.rules == sent.rules
    })?;
    let known = earlier
        .map(|version| version.schema.id)
        .or_else(|| id_of(&content))
        .or_else(|| id_of(&sent));
    let id = known.or(state.max_id.checked_add(1));
    Ok((
        id.ok_or_else(|| Code::NotPermitted.with("all schema ids are used up"))?,
        content,
    ))
}
