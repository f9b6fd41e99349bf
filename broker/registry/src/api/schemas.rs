//! `GET /schemas`: schemas by id and by GUID.

use std::collections::BTreeSet;

use ottla_schema::{Format, Schema};
use serde_json::{Value, json};

use super::request::Request;
use super::rights::hidden_schema;
use crate::error::{Code, Error, Result, invalid_schema};
use crate::model::state::{State, Stored, Version};
use crate::model::subject;

const LISTED_BYTES_MAX: usize = 64 << 20;

/// Adds a schema to `fields`, in the `format` that the request asks for.
fn describe(
    state: &State,
    request: &Request,
    (context, stored): (&str, &Stored),
    mut fields: Value,
) -> Result<Value> {
    let content = &stored.content;
    if fields.get("guid").is_none() {
        fields["guid"] = json!(stored.guid.to_string());
    }
    // Clients resolve references in the context of the schema's subject.
    if fields.get("subject").is_none() && !context.is_empty() && !content.references.is_empty() {
        let mut versions = state.in_scope(context);
        let found = versions.find(|(name, v)| v.schema.id == stored.id && request.sees(name));
        fields["subject"] = json!(found.map(|(name, _)| name));
    }
    let mut fields = content.describe(fields);
    let wanted = (content.format, request.parameter("format"));
    if let (Format::Protobuf, Some("serialized")) | (Format::Avro, Some("resolved")) = wanted {
        match state.parse(context, content)? {
            Schema::Protobuf(schema) => fields["schema"] = schema.serialized().into(),
            Schema::Avro(schema) => {
                fields["schema"] = schema.resolved().map_err(invalid_schema)?.into()
            }
            Schema::Json(_) => {}
        }
    }
    if request
        .parameter("referenceFormat")
        .or(request.parameter("reference_format"))
        == Some("qualified")
    {
        for (index, reference) in content.references.iter().enumerate() {
            fields["references"][index]["subject"] =
                subject::qualify(context, &reference.subject).into();
        }
    }
    Ok(fields)
}

pub fn describe_version(
    state: &State,
    request: &Request,
    name: &str,
    version: &Version,
) -> Result<Value> {
    let mut fields = json!({"subject": name, "version": version.number, "id": version.schema.id});
    if version.is_deleted {
        fields["deleted"] = true.into();
    }
    fields["guid"] = json!(version.guid.to_string());
    describe(
        state,
        request,
        (subject::context(name), &version.schema),
        fields,
    )
}

pub fn list(state: &State, request: &Request) -> Result<Value> {
    let prefix = request.qualified("subjectPrefix", "");
    let subjects = state
        .subjects()
        .filter(|(name, _)| subject::has_prefix(name, &prefix) && request.sees(name));
    let versions = subjects.flat_map(|(name, _)| {
        let mut versions = state.versions(name, request.flag("deleted"));
        let latest = versions.next_back();
        versions
            .take_while(|_| !request.flag("latestOnly"))
            .chain(latest)
            .map(move |version| (name, version))
    });
    let versions: Vec<_> = request.window(versions)?.collect();
    if versions
        .iter()
        .map(|(_, version)| version.schema.content.text.len())
        .sum::<usize>()
        > LISTED_BYTES_MAX
    {
        return Err(Code::BadRequest.with(format!(
            "the schemas exceed {LISTED_BYTES_MAX} bytes; use offset and limit"
        )));
    }
    // As text, because a tree of all versions would take several times their size.
    let mut text = String::from("[");
    for (index, (name, version)) in versions.into_iter().enumerate() {
        text += if index > 0 { "," } else { "" };
        text += &describe_version(state, request, name, version)?.to_string();
    }
    Ok(Value::String(text + "]"))
}

fn not_found(request: &Request) -> Error {
    Code::SchemaNotFound.with(format!("Schema {} not found", request.path[2]))
}

/// The schema of the id in the path, and its context. The parameter `subject` chooses among contexts.
fn find<'a>(state: &'a State, request: &Request) -> Result<(&'a str, &'a Stored)> {
    let id = request.path[2].parse().map_err(|_| not_found(request))?;
    let hint = request.qualified("subject", "");
    let (wanted, name) = subject::split(&hint);
    let candidates = || {
        state
            .with_id(id)
            .filter(|(context, _)| wanted.is_empty() || *context == wanted)
    };
    let has_id = |context: &str| {
        state
            .versions(&format!("{context}{name}"), true)
            .any(|version| version.schema.id == id)
    };
    let of_subject = candidates().find(|(context, _)| has_id(context));
    let found = of_subject
        .or_else(|| candidates().find(|(context, _)| hint.is_empty() || *context == wanted));
    let found = found.ok_or_else(|| not_found(request))?;
    request
        .sees_schema(state, found.1)
        .then_some(found)
        .ok_or_else(|| hidden_schema(&request.path[2]))
}

pub fn by_id(state: &State, request: &Request) -> Result<Value> {
    let fields = if request.flag("fetchMaxId") {
        json!({"maxId": state.max_id})
    } else {
        json!({})
    };
    describe(state, request, find(state, request)?, fields)
}

fn uses<'a>(
    state: &'a State,
    request: &Request,
) -> Result<impl Iterator<Item = (&'a str, &'a Version)>> {
    let (_, stored) = find(state, request)?;
    let versions = state.all_versions();
    Ok(versions.filter(move |(name, version)| {
        std::ptr::eq(&*version.schema, stored)
            && request.lists(version.is_deleted)
            && request.sees(name)
    }))
}

pub fn subjects(state: &State, request: &Request) -> Result<Value> {
    request.page(
        uses(state, request)?
            .map(|(name, _)| name)
            .collect::<BTreeSet<_>>(),
    )
}

pub fn versions(state: &State, request: &Request) -> Result<Value> {
    request.page(
        uses(state, request)?
            .map(|(name, version)| json!({"subject": name, "version": version.number})),
    )
}

/// At least one schema.
fn with_guid<'a>(state: &'a State, request: &Request) -> Result<Vec<(&'a str, &'a Stored)>> {
    let found = request.path[2]
        .parse()
        .ok()
        .map(|guid| state.with_guid(guid).collect::<Vec<_>>());
    let mut found = found
        .filter(|found| !found.is_empty())
        .ok_or_else(|| not_found(request))?;
    found.retain(|(_, stored)| request.sees_schema(state, stored));
    (!found.is_empty())
        .then_some(found)
        .ok_or_else(|| hidden_schema(&request.path[2]))
}

pub fn by_guid(state: &State, request: &Request) -> Result<Value> {
    describe(state, request, with_guid(state, request)?[0], json!({}))
}

pub fn ids(state: &State, request: &Request) -> Result<Value> {
    let found = with_guid(state, request)?.into_iter();
    request.page(found.map(
        |(context, stored)| json!({"context": subject::context_name(context), "id": stored.id}),
    ))
}
