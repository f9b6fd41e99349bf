//! `GET /subjects` and `GET /contexts`.

use std::collections::BTreeSet;

use ottla_security::acl::Operation;
use serde_json::Value;

use super::request::{Request, latest};
use super::schemas::describe_version;
use crate::error::{Code, Result};
use crate::model::state::State;
use crate::model::subject;

pub fn contexts(state: &State, request: &Request) -> Result<Value> {
    let used = state
        .subjects()
        .filter(|(name, _)| request.sees(name))
        .map(|(name, _)| subject::context_name(subject::context(name)));
    let declared = state
        .contexts
        .iter()
        .map(String::as_str)
        .filter(|name| request.sees(&format!(":{name}:")));
    request.page(used.chain(declared).chain(["."]).collect::<BTreeSet<_>>())
}

pub fn list(state: &State, request: &Request) -> Result<Value> {
    let prefix = request.qualified("subjectPrefix", subject::ALL_CONTEXTS);
    let listed = state.subjects().filter(|(name, versions)| {
        subject::has_prefix(name, &prefix)
            && request.sees(name)
            && request.lists(versions.iter().all(|version| version.is_deleted))
    });
    request.page(listed.map(|(name, _)| name))
}

pub fn versions(state: &State, request: &Request) -> Result<Value> {
    let name = request.subject(state, Operation::Read)?;
    latest(state, &name, request.lists(true))?;
    let listed = state
        .versions(&name, true)
        .filter(|version| request.lists(version.is_deleted));
    request.page(listed.map(|version| version.number))
}

pub fn version(state: &State, request: &Request) -> Result<Value> {
    let name = request.subject(state, Operation::Read)?;
    describe_version(
        state,
        request,
        &name,
        request.version(state, &name, request.flag("deleted"))?,
    )
}

pub fn referenced_by(state: &State, request: &Request) -> Result<Value> {
    let name = request.subject(state, Operation::Read)?;
    let version = request
        .version(state, &name, false)
        .or_else(|_| request.version(state, &name, true))?;
    let ids = state
        .referrers(&name, Some(version.number), false)
        .filter(|(name, _)| request.sees(name))
        .map(|(_, version)| version.schema.id);
    request.page(ids.collect::<BTreeSet<_>>())
}

/// The latest version that has all the given metadata properties.
pub fn by_metadata(state: &State, request: &Request) -> Result<Value> {
    let (name, with_deleted) = (
        request.subject(state, Operation::Read)?,
        request.flag("deleted"),
    );
    latest(state, &name, with_deleted)?;
    let found = state.versions(&name, with_deleted).rfind(|version| {
        let metadata = version.schema.content.metadata.value();
        let mut wanted = request.parameters("key").zip(request.parameters("value"));
        wanted.all(|(key, value)| metadata["properties"][key] == value)
    });
    let version = found.ok_or_else(|| Code::SchemaNotFound.with("Schema not found"))?;
    describe_version(state, request, &name, version)
}
