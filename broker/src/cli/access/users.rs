//! The users and ACLs of `ottla access apply`.

use std::collections::BTreeSet;

use ottla_admin::acls::{self, Acl, Operation, PatternType, Permission, ResourceType};
use ottla_admin::users::{self, Credential};
use ottla_admin::{Cluster, Result};
use ottla_security::Principal;

use super::file::Wanted;

const USER_PREFIX: &str = "User:";

/// Records that `owner` manages the user `principal`. It matches no client and no topic. Unlike a record in a topic, only
/// those who may change ACLs can forge it.
fn marker(owner: &str, principal: &str) -> Acl {
    Acl {
        principal: format!("Owner:{owner}"),
        resource_type: ResourceType::Topic,
        name: principal.to_owned(),
        pattern_type: PatternType::Literal,
        host: "*".into(),
        operation: Operation::Describe,
        permission: Permission::Deny,
    }
}

/// With an `owner`, also deletes the users that it applied before and that the file no longer lists.
pub async fn apply(cluster: &Cluster, wanted: &Wanted, owner: Option<&str>) -> Result<()> {
    let is_marker = |acl: &Acl| {
        acl.name.starts_with(USER_PREFIX) && owner.is_some_and(|o| *acl == marker(o, &acl.name))
    };
    let (markers, mut existing): (BTreeSet<_>, BTreeSet<_>) =
        acls::list(cluster).await?.into_iter().partition(is_marker);
    let (mut principals, mut deleted) = (wanted.principals.clone(), wanted.deleted.clone());
    for Acl { name, .. } in &markers {
        if principals.insert(name.clone()) {
            deleted.push(name[USER_PREFIX.len()..].to_owned());
        }
    }
    existing.retain(|acl| principals.contains(&acl.principal));
    for name in &deleted {
        principals.remove(&Principal::user(name).to_string());
    }
    let owned = principals.iter().filter_map(|p| Some(marker(owner?, p)));
    let owned: BTreeSet<_> = owned.collect();

    // A marker precedes and outlasts its user's rights, so that the next run completes an interrupted one.
    acls::create(cluster, &difference(&owned, &markers)).await?;
    // New ACLs come first, so that replacing a rule with an equivalent one interrupts no client.
    let missing = difference(&wanted.acls, &existing);
    acls::create(cluster, &missing).await?;
    let deleted_users = users::delete_all(cluster, &deleted).await?;
    let deleted_acls = acls::delete(cluster, &difference(&existing, &wanted.acls)).await?;
    acls::delete(cluster, &difference(&markers, &owned)).await?;
    users::set_passwords(cluster, &wanted.passwords, Credential::new(None)).await?;
    println!(
        "Users: {} set, {deleted_users} deleted. ACLs: {} created, {} deleted.",
        wanted.passwords.len(),
        missing.len(),
        deleted_acls.len(),
    );
    Ok(())
}

fn difference(these: &BTreeSet<Acl>, others: &BTreeSet<Acl>) -> Vec<Acl> {
    these.difference(others).cloned().collect()
}
