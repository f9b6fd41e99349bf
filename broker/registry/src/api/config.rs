//! `/config` and `/mode`: the settings of the registry, a context or a subject.

use serde::Deserialize;
use serde_json::{Value, json};

use super::request::{Request, check_name};
use super::{Change, contracts};
use crate::compatibility::Level;
use crate::error::{Code, Result};
use crate::model::Object;
use crate::model::record::{Key, KeyType, Mode, Record};
use crate::model::state::State;

/// The level's name in records and in responses to GET. PUT calls it `compatibility`.
pub const LEVEL: &str = "compatibilityLevel";

pub fn effective(state: &State, request: &Request, scope: &str) -> Value {
    let mut config = state.effective_config(scope);
    config
        .entry(LEVEL)
        .or_insert_with(|| request.settings.level.to_string().into());
    config.into()
}

pub fn level(value: &Value) -> Result<Level> {
    let level = value
        .as_str()
        .and_then(|name| name.to_uppercase().parse().ok());
    let message = "Invalid compatibility level: use NONE, or BACKWARD, FORWARD or FULL with or without _TRANSITIVE";
    level.ok_or_else(|| Code::InvalidConfig.with(message))
}

pub fn require_writable(state: &State, scope: &str) -> Result<Mode> {
    match state.effective_mode(scope) {
        mode @ (Mode::ReadWrite | Mode::Import) => Ok(mode),
        _ if scope.is_empty() => Err(Code::NotPermitted.with("The registry is in read-only mode")),
        _ => Err(Code::NotPermitted.with(format!("Subject {scope} is in read-only mode"))),
    }
}

fn record(kind: KeyType, scope: &str, mut value: Value) -> Result<Record> {
    check_name(scope)?;
    if !scope.is_empty() {
        value["subject"] = scope.into();
    }
    Ok((Key::new(kind, scope), Some(value)))
}

pub fn get(state: &State, request: &Request) -> Result<Value> {
    let scope = request.scope();
    let mut effective = effective(state, request, &scope);
    if scope.is_empty() || request.flag("defaultToGlobal") {
        return Ok(effective);
    }
    let own = state.configs.get(&scope).cloned();
    let mut own = own.ok_or_else(|| {
        Code::NoSubjectConfig.with(format!("Subject '{scope}' has no config of its own"))
    })?;
    own.insert(LEVEL.into(), effective[LEVEL].take());
    Ok(own.into())
}

/// Fields that the request omits keep their values.
pub fn put(state: &State, request: &Request) -> Result<Change> {
    super::require_room(ottla_budget::json_tree_bytes(&request.body))?;
    let (scope, body) = (request.scope(), request.json()?);
    let mut config = state.configs.get(&scope).cloned().unwrap_or_default();
    let mut response = Object::new();
    for (name, value) in body
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(_, value)| !value.is_null())
    {
        let typed = |is_valid: bool, kind: &str| {
            is_valid
                .then(|| value.clone())
                .ok_or(format!("{name} must be a {kind}"))
        };
        let value = match name.as_str() {
            LEVEL if !body["compatibility"].is_null() => continue,
            "compatibility" | LEVEL => Ok(level(value)?.to_string().into()),
            "alias" | "compatibilityGroup" => typed(value.is_string(), "string"),
            "normalize" | "validateFields" | "validateRules" => {
                typed(value.is_boolean(), "boolean")
            }
            "defaultMetadata" | "overrideMetadata" | "defaultRuleSet" | "overrideRuleSet" => {
                contracts::checked(name, value)
            }
            _ => continue,
        };
        let value = value.map_err(|cause| Code::InvalidConfig.with(cause))?;
        config.insert(
            if name == "compatibility" {
                LEVEL.into()
            } else {
                name.clone()
            },
            value.clone(),
        );
        response.insert(name.clone(), value);
    }
    if response.is_empty() {
        return Err(
            Code::InvalidConfig.with("the request has no known field, such as compatibility")
        );
    }
    require_writable(state, &scope)?;
    // Clients fetch a reference by its subject, and would get the versions of the other one.
    if response.get("alias").is_some_and(|alias| alias != "")
        && let Some(referrer) = state.referrers(&scope, None, true).next()
    {
        return Err(super::referenced(&scope, referrer));
    }
    Ok((
        vec![record(KeyType::Config, &scope, config.into())?],
        response.into(),
    ))
}

/// Deletes a setting. The response is its previous value.
fn unset(kind: KeyType, request: &Request, previous: Result<Value>) -> Result<Change> {
    let previous = previous.map_err(|error| Code::SubjectNotFound.with(error))?;
    Ok((vec![(Key::new(kind, &request.scope()), None)], previous))
}

pub fn delete(state: &State, request: &Request) -> Result<Change> {
    require_writable(state, &request.scope())?;
    unset(KeyType::Config, request, get(state, request))
}

pub fn get_mode(state: &State, request: &Request) -> Result<Value> {
    let scope = request.scope();
    match scope.is_empty() || request.flag("defaultToGlobal") || state.modes.contains_key(&scope) {
        true => Ok(json!({"mode": state.effective_mode(&scope)})),
        false => Err(Code::NoSubjectMode.with(format!("Subject '{scope}' has no mode of its own"))),
    }
}

fn require_mutable(request: &Request) -> Result<()> {
    let refusal =
        || Code::NotPermitted.with("modes cannot be changed, because mode.mutability is false");
    request
        .settings
        .is_mode_mutable
        .then_some(())
        .ok_or_else(refusal)
}

pub fn put_mode(state: &State, request: &Request) -> Result<Change> {
    let (scope, name) = (
        request.scope(),
        request.json()?["mode"].as_str().map(str::to_uppercase),
    );
    let invalid = |_| {
        Code::InvalidMode.with("Invalid mode: use READWRITE, READONLY, READONLY_OVERRIDE or IMPORT")
    };
    let mode = Mode::deserialize(json!(name)).map_err(invalid)?;
    require_mutable(request)?;
    let starts_import = mode == Mode::Import && state.effective_mode(&scope) != mode;
    if starts_import
        && !request.flag("force")
        && state
            .in_scope(&scope)
            .any(|(_, version)| !version.is_deleted)
    {
        return Err(
            Code::NotPermitted.with("schemas exist already; add force=true to import next to them")
        );
    }
    let response = json!({"mode": mode});
    Ok((
        vec![record(KeyType::Mode, &scope, response.clone())?],
        response,
    ))
}

pub fn delete_mode(state: &State, request: &Request) -> Result<Change> {
    require_mutable(request)?;
    unset(KeyType::Mode, request, get_mode(state, request))
}
