//! Soft and permanent deletion of subjects and versions.

use ottla_security::acl::Operation;
use serde_json::json;

use super::config::require_writable;
use super::request::{Request, latest};
use super::{Change, referenced};
use crate::error::{Code, Result};
use crate::model::record::{Key, KeyType, Record};
use crate::model::state::{State, Version};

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
    require_unreferenced(state, &name, None, is_permanent)?;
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
        (false, false) => stored.value(version.guid, true).record(&name, number),
    }];
    require_unreferenced(state, &name, Some(number), is_permanent)?;
    if state
        .versions(&name, is_permanent)
        .all(|other| other.number == number)
    {
        records.extend(settings_tombstones(state, &name));
    }
    Ok((records, json!(number)))
}

/// A soft delete keeps a version readable, so only a permanent one considers soft-deleted referrers.
fn require_unreferenced(
    state: &State,
    name: &str,
    number: Option<i32>,
    is_permanent: bool,
) -> Result<()> {
    // References from what is being deleted go with it.
    let remains = |(other, version): &(&str, &Version)| {
        *other != name || number.is_some_and(|number| number != version.number)
    };
    match state.referrers(name, number, is_permanent).find(remains) {
        Some(referrer) => Err(referenced(name, referrer)),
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
