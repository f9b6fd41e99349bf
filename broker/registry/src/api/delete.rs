//! Soft and permanent deletion of subjects and versions.

use ottla_security::acl::Operation;
use serde_json::json;

use super::Change;
use super::config::require_writable;
use super::request::{Request, latest};
use crate::error::{Code, Result};
use crate::model::record::{Key, KeyType, Record, SchemaValue};
use crate::model::state::State;

pub fn subject(state: &State, request: &Request) -> Result<Change> {
    let (name, is_permanent) = (
        request.subject(state, Operation::Delete)?,
        request.flag("permanent"),
    );
    let last = latest(state, &name, true)?.number;
    require_writable(state, &name)?;
    let numbers: Vec<i32> = state
        .versions(&name, is_permanent)
        .map(|version| version.number)
        .collect();
    let key = Key::new(KeyType::DeleteSubject, &name);
    let mut records = match (is_permanent, latest(state, &name, false).is_ok()) {
        (true, true) => {
            return Err(Code::SubjectNotSoftDeleted
                .with(format!("Subject '{name}' must be soft-deleted first")));
        }
        (false, false) => {
            return Err(Code::SubjectSoftDeleted.with(format!(
                "Subject '{name}' was soft deleted. To remove it, add permanent=true"
            )));
        }
        (false, true) => vec![(key, Some(json!({"subject": name, "version": last})))],
        (true, false) => numbers
            .iter()
            .map(|number| Key::schema(&name, *number))
            .chain([key])
            .map(|key| (key, None))
            .collect(),
    };
    require_unreferenced(state, &name, None)?;
    records.extend(settings_tombstones(state, &name));
    Ok((records, json!(numbers)))
}

pub fn version(state: &State, request: &Request) -> Result<Change> {
    let (name, is_permanent) = (
        request.subject(state, Operation::Delete)?,
        request.flag("permanent"),
    );
    let version = request.version(
        state,
        &name,
        is_permanent || request.version_number()?.is_some(),
    )?;
    let (number, stored) = (version.number, &version.schema);
    require_writable(state, &name)?;
    let what = format!("Version {number} of subject '{name}'");
    let mut records = vec![match (is_permanent, version.is_deleted) {
        (true, false) => {
            return Err(
                Code::VersionNotSoftDeleted.with(format!("{what} must be soft-deleted first"))
            );
        }
        (false, true) => {
            return Err(Code::VersionSoftDeleted.with(format!(
                "{what} was soft deleted. To remove it, add permanent=true"
            )));
        }
        (true, true) => (Key::schema(&name, number), None),
        (false, false) => {
            let guid = (!stored.is_foreign).then_some(stored.guid);
            SchemaValue {
                id: stored.id,
                guid,
                is_deleted: true,
                content: stored.content.clone(),
            }
            .record(&name, number)
        }
    }];
    require_unreferenced(state, &name, Some(number))?;
    if state
        .versions(&name, is_permanent)
        .all(|other| other.number == number)
    {
        records.extend(settings_tombstones(state, &name));
    }
    Ok((records, json!(number)))
}

fn require_unreferenced(state: &State, name: &str, number: Option<i32>) -> Result<()> {
    // A subject's references to itself are deleted with it.
    match state
        .referrers(name, number)
        .find(|(other, _)| number.is_some() || *other != name)
    {
        Some((other, version)) => Err(Code::Referenced.with(format!(
            "version {} of subject '{other}' references '{name}'",
            version.number
        ))),
        None => Ok(()),
    }
}

/// A subject's config and mode are deleted with its last version.
fn settings_tombstones(state: &State, name: &str) -> impl Iterator<Item = Record> {
    let kinds = [
        state.configs.get(name).map(|_| KeyType::Config),
        state.modes.get(name).map(|_| KeyType::Mode),
    ];
    kinds
        .into_iter()
        .flatten()
        .map(move |kind| (Key::new(kind, name), None))
}
