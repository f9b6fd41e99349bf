//! The quotas of `ottla access apply`: the file's list replaces those of the cluster.

use std::collections::BTreeMap;

use ottla_admin::operations::quotas::{self, Entity};
use ottla_admin::{Cluster, Result};
use serde::Deserialize;

use crate::cli::admin::quota::{KEYS, entity};

pub type Quotas = BTreeMap<Entity, BTreeMap<String, f64>>;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Entry {
    user: Option<String>,
    default_user: bool,
    client_id: Option<String>,
    default_client_id: bool,
    ip: Option<String>,
    default_ip: bool,
    config: BTreeMap<String, f64>,
}

impl Entry {
    pub fn add_to(self, quotas: &mut Quotas) -> Result<(), String> {
        let parts = [
            (self.user, self.default_user),
            (self.client_id, self.default_client_id),
            (self.ip, self.default_ip),
        ];
        if parts.iter().any(|part| matches!(part, (Some(_), true))) {
            return Err("it has both a name and the default of that type".into());
        }
        let entity = entity(parts);
        if entity.is_empty() {
            return Err("it needs a user, a clientId, an ip or one of their defaults".into());
        }
        for (key, value) in &self.config {
            if !KEYS.contains(&key.as_str()) {
                let keys = KEYS.join(", ");
                return Err(format!("{key} is not a quota; use one of {keys}"));
            }
            if *value <= 0.0 {
                return Err(format!("{key} must be positive"));
            }
        }
        match quotas.insert(entity, self.config) {
            Some(_) => Err("an earlier entry is for the same clients".into()),
            None => Ok(()),
        }
    }
}

pub async fn apply(cluster: &Cluster, wanted: &Quotas) -> Result<()> {
    let existing = quotas::list(cluster).await?.into_iter();
    let existing: Quotas = existing.map(|quota| (quota.entity, quota.values)).collect();
    // Removals come last, so that a rejected quota lifts no limit.
    let set = alter(cluster, differences(wanted, &existing), true).await?;
    let mut obsolete = differences(&existing, wanted);
    for (entity, values) in &mut obsolete {
        let listed = wanted.iter().find(|(other, _)| is_same(entity, other));
        values.retain(|key, _| !listed.is_some_and(|(_, values)| values.contains_key(key)));
    }
    let removed = alter(cluster, obsolete, false).await?;
    println!("Quotas: {set} set, {removed} removed.");
    Ok(())
}

/// The values of `these` that `others` lacks or has differently.
fn differences(these: &Quotas, others: &Quotas) -> Quotas {
    let mut found = these.clone();
    for (entity, values) in &mut found {
        let other = others.get(entity);
        values.retain(|key, value| other.and_then(|other| other.get(key)) != Some(value));
    }
    found
}

/// A broker can list an address in another notation than the file's.
fn is_same(a: &Entity, b: &Entity) -> bool {
    let address = |entity: &Entity| {
        let text = entity.get("ip")?.as_deref()?;
        Some(text.parse::<std::net::IpAddr>().ok()?.to_canonical())
    };
    a == b || address(a).is_some_and(|ip| Some(ip) == address(b))
}

/// Sets or removes the quotas, and returns their number.
async fn alter(cluster: &Cluster, changes: Quotas, sets: bool) -> Result<usize> {
    let mut count = 0;
    for (entity, values) in changes.into_iter().filter(|(_, values)| !values.is_empty()) {
        count += values.len();
        let values = values.into_iter().map(|(k, v)| (k, sets.then_some(v)));
        quotas::alter(cluster, &entity, &values.collect()).await?;
    }
    Ok(count)
}
