//! Stores the ACLs and quotas that a link copies, each with the item that marks it as a copy.

use ottla_proto::links::{AccessChange, Changed, Item, Note};
use ottla_proto::metadata::{Acl, Image, MetadataRecord};

use super::{Records, item_record};
use crate::acls::{Binding, pattern_type, permission_type};
use crate::client_quotas::{self, Alteration};

/// A change that this cluster refuses becomes a note, and stops no other.
pub(super) fn decide(
    image: &Image,
    link: &str,
    changes: &[AccessChange],
    changed: &mut Changed,
) -> Vec<MetadataRecord> {
    let mut records = Vec::new();
    for change in changes {
        match apply(image, link, change) {
            Ok(more) => records.extend(more),
            Err(why) => changed.notes.push(Note::new(why)),
        }
    }
    records
}

fn apply(image: &Image, link: &str, change: &AccessChange) -> Records {
    let (mut records, item, value) = match change {
        AccessChange::AddAcl(acl) => {
            check(acl)?;
            let added = (!image.acls().contains(acl)).then(|| acl.added());
            let item = Item::Acl(acl.clone());
            (Vec::from_iter(added), item, Some(String::new()))
        }
        AccessChange::AdoptAcl(acl) if !image.acls().contains(acl) => return Ok(Vec::new()),
        AccessChange::AdoptAcl(acl) => (Vec::new(), Item::Acl(acl.clone()), Some(String::new())),
        AccessChange::RemoveAcl(acl) => {
            let removed = image.acls().contains(acl).then(|| acl.removed());
            (Vec::from_iter(removed), Item::Acl(acl.clone()), None)
        }
        AccessChange::Quota((entity, key), value) => {
            let alteration = Alteration {
                entity: entity.clone(),
                changes: vec![(key.clone(), *value)],
            };
            let records = client_quotas::alter(image, &alteration)
                .map_err(|error| format!("The quota {key} is not copied: {error}"))?;
            let item = Item::Quota((entity.clone(), key.clone()));
            (records, item, value.map(|value| value.to_string()))
        }
    };
    records.push(item_record(link, &item, value));
    Ok(records)
}

fn check(acl: &Acl) -> Result<(), String> {
    let binding = Binding {
        resource_type: acl.resource_type,
        resource_name: Some(acl.resource_name.clone()),
        pattern_type: pattern_type(acl),
        principal: Some(acl.principal.clone()),
        host: Some(acl.host.clone()),
        operation: acl.operation,
        permission_type: permission_type(acl),
    };
    let refused = |error| format!("An ACL of {} is not copied: {error}", acl.principal);
    binding.to_acl().map(drop).map_err(refused)
}
