//! ACLs, SCRAM credentials and client quotas in the image.
//!
//! Each collection is behind one `Arc`. A change to other metadata copies nothing of it, and readers detect a change by
//! comparing pointers.
use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::SharedMap;
use super::image::Image;
use super::record::MetadataRecord;
use super::records::{self, ScramDecoyKey, ScramKeys, ScramMechanism};
use super::replay::{Replayed, impossible};

/// One ACL. ACLs sort by resource type and name first.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct Acl {
    /// Kafka's code, one of [`Acl::RESOURCE_TYPES`].
    pub resource_type: i8,
    pub resource_name: String,
    /// The name is a prefix. Otherwise it is a whole name, or `*` for all names.
    pub prefixed: bool,
    pub principal: String,
    pub host: String,
    /// Kafka's code, one of [`Acl::OPERATIONS`].
    pub operation: i8,
    /// Otherwise the ACL denies.
    pub allow: bool,
}

impl Acl {
    /// From TOPIC to USER.
    pub const RESOURCE_TYPES: RangeInclusive<i8> = 2..=7;
    /// From ALL to TWO_PHASE_COMMIT.
    pub const OPERATIONS: RangeInclusive<i8> = 2..=15;

    /// The record that adds this ACL.
    pub fn added(&self) -> MetadataRecord {
        self.record(false)
    }

    /// The record that removes this ACL.
    pub fn removed(&self) -> MetadataRecord {
        self.record(true)
    }

    fn record(&self, removed: bool) -> MetadataRecord {
        MetadataRecord::Acl(records::Acl {
            resource_type: self.resource_type as u32,
            resource_name: self.resource_name.clone(),
            prefixed: self.prefixed,
            principal: self.principal.clone(),
            host: self.host.clone(),
            operation: self.operation as u32,
            allow: self.allow,
            removed,
        })
    }
}

/// All ACLs of an image. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acls(Arc<SharedMap<Arc<Acl>, ()>>);

impl Acls {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, acl: &Acl) -> bool {
        self.0.contains_key(acl)
    }

    /// In order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Acl>> {
        self.0.iter().map(|(acl, ())| acl)
    }

    /// The literal and prefixed ACLs that have exactly this resource name, in order.
    pub fn named<'a>(
        &'a self,
        resource_type: i8,
        name: &'a str,
    ) -> impl Iterator<Item = &'a Arc<Acl>> {
        let first = Acl {
            resource_type,
            resource_name: name.to_owned(),
            ..Acl::default()
        };
        let rest = self.0.range_from(&first).map(|(acl, ())| acl);
        rest.take_while(move |acl| acl.resource_type == resource_type && acl.resource_name == name)
    }

    /// True if no ACL record was replayed between the two images. Takes constant time.
    pub fn is_same(&self, other: &Acls) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// The ACLs that `other` lacks. If one image was derived from the other, the cost depends on the changes between
    /// them, not on the number of ACLs.
    pub fn missing_from<'a>(&'a self, other: &'a Acls) -> impl Iterator<Item = &'a Acl> {
        let candidates = self.0.unshared(&other.0).map(|(acl, ())| &**acl);
        candidates.filter(|acl| !other.contains(acl))
    }
}

pub(super) type ScramUsers = Arc<SharedMap<Arc<str>, Arc<BTreeMap<ScramMechanism, ScramKeys>>>>;

impl fmt::Debug for ScramKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScramKeys")
            .field("iterations", &self.iterations)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for ScramDecoyKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScramDecoyKey").finish_non_exhaustive()
    }
}

/// One part of a quota's entity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum QuotaName {
    /// Applies to every name without a quota of its own.
    Default,
    Named(String),
}

/// Whom a quota applies to. The entity consists of the parts that are present.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QuotaEntity {
    pub user: Option<QuotaName>,
    pub client_id: Option<QuotaName>,
    pub ip: Option<QuotaName>,
}

impl QuotaEntity {
    /// The record that sets one quota of this entity, or removes it if `value` is `None`. The value must be finite.
    pub fn record(&self, key: &str, value: Option<f64>) -> MetadataRecord {
        let part = |part: &Option<QuotaName>| {
            let name = match part.as_ref()? {
                QuotaName::Default => None,
                QuotaName::Named(name) => Some(name.clone()),
            };
            Some(records::QuotaName { name })
        };
        MetadataRecord::ClientQuota(records::ClientQuota {
            user: part(&self.user),
            client_id: part(&self.client_id),
            ip: part(&self.ip),
            key: key.to_owned(),
            value,
        })
    }
}

/// The quotas of one entity by key, such as `producer_byte_rate`. Never empty in an image.
pub type QuotaValues = BTreeMap<String, f64>;

/// All client quotas of an image. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClientQuotas(Arc<SharedMap<QuotaEntity, Arc<QuotaValues>>>);

// Replay accepts only finite values.
impl Eq for ClientQuotas {}

impl ClientQuotas {
    /// The number of entities.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self, entity: &QuotaEntity) -> Option<&QuotaValues> {
        self.0.get(entity).map(|values| &**values)
    }

    /// In entity order.
    pub fn iter(&self) -> impl Iterator<Item = (&QuotaEntity, &QuotaValues)> {
        self.0.iter().map(|(entity, values)| (entity, &**values))
    }

    /// True if no quota record was replayed between the two images. Takes constant time.
    pub fn is_same(&self, other: &ClientQuotas) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Image {
    pub fn acls(&self) -> &Acls {
        &self.acls
    }

    pub fn client_quotas(&self) -> &ClientQuotas {
        &self.client_quotas
    }

    pub fn scram_credential(&self, user: &str, mechanism: ScramMechanism) -> Option<&ScramKeys> {
        self.scram_users.get(user)?.get(&mechanism)
    }

    /// A user's credentials in mechanism order; none for an unknown user.
    pub fn scram_credentials<'a>(
        &'a self,
        user: &str,
    ) -> impl Iterator<Item = (ScramMechanism, &'a ScramKeys)> + use<'a> {
        let credentials = self.scram_users.get(user).into_iter();
        credentials.flat_map(|all| all.iter().map(|(mechanism, keys)| (*mechanism, keys)))
    }

    /// The users that have a SCRAM credential, in name order.
    pub fn scram_users(&self) -> impl Iterator<Item = &str> {
        self.scram_users.iter().map(|(user, _)| &**user)
    }

    /// The secret for the salts of unknown users. `None` until the cluster has had a SCRAM user.
    pub fn scram_decoy_key(&self) -> Option<&[u8]> {
        self.scram_decoy_key.as_ref().map(|record| &record.key[..])
    }

    pub(super) fn replay_scram_decoy_key(&mut self, r: &ScramDecoyKey) -> Replayed {
        if r.key.is_empty() {
            return Err(impossible("SCRAM decoy key", ""));
        }
        self.scram_decoy_key = Some(r.clone());
        Ok(())
    }

    pub(super) fn replay_acl(&mut self, r: &records::Acl) -> Replayed {
        let code = |field, code: u32, known: RangeInclusive<i8>| {
            let valid = i8::try_from(code).ok().filter(|code| known.contains(code));
            valid.ok_or_else(|| impossible(field, code))
        };
        let acl = Acl {
            resource_type: code("ACL resource type", r.resource_type, Acl::RESOURCE_TYPES)?,
            resource_name: r.resource_name.clone(),
            prefixed: r.prefixed,
            principal: r.principal.clone(),
            host: r.host.clone(),
            operation: code("ACL operation", r.operation, Acl::OPERATIONS)?,
            allow: r.allow,
        };
        let acls = Arc::make_mut(&mut self.acls.0);
        match r.removed {
            true => acls.remove(&acl),
            false => acls.insert(Arc::new(acl), ()),
        };
        Ok(())
    }

    pub(super) fn replay_scram_credential(&mut self, r: &records::ScramCredential) -> Replayed {
        let mechanism = r.mechanism();
        if mechanism == ScramMechanism::Unspecified {
            return Err(impossible("SCRAM mechanism", r.mechanism));
        }
        let users = Arc::make_mut(&mut self.scram_users);
        set(users, r.user.as_str().into(), mechanism, r.keys.clone());
        Ok(())
    }

    pub(super) fn replay_client_quota(&mut self, r: &records::ClientQuota) -> Replayed {
        if let Some(value) = r.value.filter(|value| !value.is_finite()) {
            return Err(impossible("quota", value));
        }
        let part = |part: &Option<records::QuotaName>| {
            let name = part.as_ref()?.name.clone();
            Some(name.map_or(QuotaName::Default, QuotaName::Named))
        };
        let entity = QuotaEntity {
            user: part(&r.user),
            client_id: part(&r.client_id),
            ip: part(&r.ip),
        };
        let quotas = Arc::make_mut(&mut self.client_quotas.0);
        set(quotas, entity, r.key.clone(), r.value);
        Ok(())
    }

    /// The part of a snapshot that restores ACLs, credentials and quotas.
    pub(super) fn security_records(&self) -> impl Iterator<Item = MetadataRecord> {
        let credentials = self.scram_users.iter().flat_map(|(user, credentials)| {
            credentials.iter().map(|(mechanism, keys)| {
                MetadataRecord::ScramCredential(records::ScramCredential {
                    user: user.to_string(),
                    mechanism: (*mechanism).into(),
                    keys: Some(keys.clone()),
                })
            })
        });
        let quotas = self.client_quotas.iter().flat_map(|(entity, values)| {
            let values = values.iter();
            values.map(|(key, value)| entity.record(key, Some(*value)))
        });
        let acls = self.acls.iter().map(|acl| acl.added());
        let decoy_key = self
            .scram_decoy_key
            .clone()
            .map(MetadataRecord::ScramDecoyKey);
        acls.chain(decoy_key).chain(credentials).chain(quotas)
    }
}

/// Sets or removes one value of an owner. An owner without values is removed.
fn set<O: Ord + Clone, K: Ord + Clone, V: Clone>(
    owners: &mut SharedMap<O, Arc<BTreeMap<K, V>>>,
    owner: O,
    key: K,
    value: Option<V>,
) {
    let mut values = owners.get(&owner).cloned().unwrap_or_default();
    match value {
        Some(value) => Arc::make_mut(&mut values).insert(key, value),
        None => Arc::make_mut(&mut values).remove(&key),
    };
    match values.is_empty() {
        true => owners.remove(&owner),
        false => owners.insert(owner, values),
    };
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::{
        ReplayError, decode, encode, replay_all, required_level, restore, snapshot,
    };

    fn acl(number: usize) -> Acl {
        Acl {
            resource_type: 2,
            resource_name: format!("topic-{number}"),
            principal: "User:alice".into(),
            host: "*".into(),
            operation: 3,
            allow: true,
            ..Acl::default()
        }
    }

    fn credential(mechanism: ScramMechanism, key: Option<&'static str>) -> MetadataRecord {
        MetadataRecord::ScramCredential(records::ScramCredential {
            user: "alice".into(),
            mechanism: mechanism.into(),
            keys: key.map(|key| ScramKeys {
                salt: key.into(),
                stored_key: key.into(),
                server_key: key.into(),
                iterations: 4096,
            }),
        })
    }

    fn decoy_key(key: &'static str) -> MetadataRecord {
        MetadataRecord::ScramDecoyKey(ScramDecoyKey { key: key.into() })
    }

    fn user(name: QuotaName) -> QuotaEntity {
        QuotaEntity {
            user: Some(name),
            ..QuotaEntity::default()
        }
    }

    fn after(image: &Arc<Image>, records: &[MetadataRecord]) -> Result<Arc<Image>, ReplayError> {
        let read = |record| decode(&encode(record)).unwrap();
        let records: Vec<_> = records.iter().map(read).collect();
        replay_all(image, image.applied_offset() + 1, &records)
    }

    #[test]
    fn records_survive_a_snapshot_and_can_be_undone() {
        let (default, unnamed) = (user(QuotaName::Default), user(QuotaName::Named("".into())));
        let added = [
            acl(1).added(),
            decoy_key("k"),
            credential(ScramMechanism::Sha256, Some("a")),
            credential(ScramMechanism::Sha512, Some("b")),
            default.record("producer_byte_rate", Some(1.5)),
            unnamed.record("producer_byte_rate", Some(0.0)),
        ];
        assert!(added.iter().all(|record| required_level(record) == 1));
        let image = after(&Arc::default(), &added).unwrap();
        assert_eq!(image.scram_credentials("alice").count(), 2);
        let quotas = image.client_quotas();
        assert_eq!(quotas.get(&default).unwrap()["producer_byte_rate"], 1.5);
        assert_eq!(quotas.get(&unnamed).unwrap()["producer_byte_rate"], 0.0);
        let restored = restore(image.applied_offset(), &snapshot(&image));
        assert_eq!(restored.unwrap(), image);

        let removed = [
            acl(1).removed(),
            credential(ScramMechanism::Sha256, None),
            credential(ScramMechanism::Sha512, None),
            default.record("producer_byte_rate", None),
            unnamed.record("producer_byte_rate", None),
        ];
        let image = after(&image, &removed).unwrap();
        assert!(image.acls().is_empty() && image.client_quotas().is_empty());
        assert_eq!(image.scram_users().count(), 0);
    }

    #[test]
    fn impossible_values_are_refused() {
        let unknown_operation = Acl {
            operation: 16,
            ..acl(1)
        };
        for record in [
            unknown_operation.added(),
            Acl::default().added(),
            decoy_key(""),
            credential(ScramMechanism::Unspecified, Some("a")),
            user(QuotaName::Default).record("request_percentage", Some(f64::NAN)),
        ] {
            let result = after(&Arc::default(), &[record]);
            assert!(matches!(result, Err(ReplayError::Field { .. })));
        }
    }

    #[test]
    fn debug_output_has_no_keys() {
        let records = [
            credential(ScramMechanism::Sha256, Some("hunter2")),
            decoy_key("hunter2"),
        ];
        let image = after(&Arc::default(), &records).unwrap();
        let text = format!("{records:?} {image:?}");
        assert!(
            text.contains("alice") && !text.contains("hunter2"),
            "{text}"
        );
    }

    #[test]
    fn a_change_copies_only_nearby_acls() {
        let all: Vec<_> = (0..5000).map(|number| acl(number).added()).collect();
        let before = after(&Arc::default(), &all).unwrap();
        let unrelated = after(&before, &[credential(ScramMechanism::Sha256, Some("a"))]).unwrap();
        assert!(unrelated.acls().is_same(before.acls()));

        let changed = after(&before, &[acl(7).removed(), acl(9999).added()]).unwrap();
        let (old, new) = (before.acls(), changed.acls());
        assert!(!new.is_same(old) && new.0.unshared(&old.0).count() < 1000);
        assert!(new.missing_from(old).eq([&acl(9999)]));
        assert!(old.missing_from(new).eq([&acl(7)]));
        assert_eq!(new.named(2, "topic-70").count(), 1);
        assert_eq!(new.named(2, "topic-7").count(), 0);
    }
}
