//! Copies the ACLs and quotas that concern the mirrored topics. An ACL that would grant a right on the cluster, or
//! on another topic that exists at that time, is listed with the command that creates it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{
    DescribeAclsRequest, DescribeClientQuotasRequest, DescribeUserScramCredentialsRequest,
};
use ottla_proto::links::{AccessChange, Change, Item, MirrorState, Note, QuotaKey};
use ottla_proto::metadata::{Acl, Image, QuotaEntity, QuotaName, is_internal_topic};

use super::Findings;
use crate::links::Links;
use crate::links::source::{Source, check};

// Kafka's codes.
const ANY: i8 = 1;
const TOPIC: i8 = 2;
const GROUP: i8 = 3;
const CLUSTER: i8 = 4;
const TRANSACTIONAL_ID: i8 = 5;
const PREFIXED: i8 = 4;
const ALLOW: i8 = 3;
const ALL: i8 = 2;
const WRITE: i8 = 4;
const IDEMPOTENT_WRITE: i8 = 12;
/// From code 2 on, as `ottla acl create` takes them.
const OPERATIONS: [&str; 11] = [
    "all",
    "read",
    "write",
    "create",
    "delete",
    "alter",
    "describe",
    "cluster-action",
    "describe-configs",
    "alter-configs",
    "idempotent-write",
];
pub(in crate::links) const CHANGES_PER_REQUEST: usize = 500;

/// This cluster's topics, as one link sees them.
#[derive(Default)]
struct Scope<'a> {
    following: BTreeSet<&'a str>,
    promoted: BTreeSet<&'a str>,
    others: BTreeSet<&'a str>,
}

impl<'a> Scope<'a> {
    fn of(image: &'a Image, link: &str) -> Scope<'a> {
        let mut scope = Scope::default();
        for topic in image
            .topics()
            .filter(|topic| !is_internal_topic(&topic.name))
        {
            let mirror = image.mirror(topic.id).filter(|mirror| mirror.link == link);
            match mirror.map(|mirror| mirror.state()) {
                Some(MirrorState::Writable) => scope.promoted.insert(&topic.name),
                Some(_) => scope.following.insert(&topic.name),
                None => scope.others.insert(&topic.name),
            };
        }
        scope
    }
}

fn covers(acl: &Acl, topics: &BTreeSet<&str>) -> bool {
    let name = acl.resource_name.as_str();
    acl.resource_type == TOPIC
        && match (acl.prefixed, name) {
            (false, "*") => !topics.is_empty(),
            (false, _) => topics.contains(name),
            (true, _) => topics
                .range(name..)
                .next()
                .is_some_and(|topic| topic.starts_with(name)),
        }
}

pub(in crate::links) fn copied_acls(image: &Image, link: &str) -> BTreeSet<Acl> {
    let items = image.link_items(link);
    let acls = items.filter_map(|(key, _)| match Item::parse(key)? {
        Item::Acl(acl) => Some(acl),
        _ => None,
    });
    acls.collect()
}

/// Writers are often stopped with an ACL on the source, which the link has copied like any other.
pub(in crate::links) fn unwritable(image: &Image, topics: &BTreeSet<String>) -> Vec<Note> {
    let acls = Vec::from_iter(image.acls().iter().filter(|acl| acl.resource_type == TOPIC));
    let note = |topic: &String| {
        let only = BTreeSet::from([topic.as_str()]);
        let covering = Vec::from_iter(acls.iter().filter(|acl| covers(acl, &only)));
        let writing = covering
            .iter()
            .filter(|acl| [ALL, WRITE].contains(&acl.operation));
        let (allowed, denied): (Vec<&&&Arc<Acl>>, Vec<_>) = writing.partition(|acl| acl.allow);
        let is_denied = |writer: &Acl| {
            let names = ["User:*", &writer.principal];
            denied
                .iter()
                .any(|acl| acl.host == "*" && names.contains(&&*acl.principal))
        };
        let text = format!(
            "The ACLs let nobody write to topic {topic}. If that has stopped its producers on the source, undo it here after the promotion."
        );
        (!covering.is_empty() && allowed.iter().all(|acl| is_denied(acl))).then(|| Note::new(text))
    };
    topics.iter().filter_map(note).collect()
}

impl Links {
    pub(super) async fn copy_access(&self, link: &str, source: &Source, found: &mut Findings) {
        let (acls, quotas, users) =
            tokio::join!(read_acls(source), read_quotas(source), read_users(source));
        let image = self.node.metadata.current();
        let (scope, mut changes) = (Scope::of(&image, link), Vec::new());
        let items = image.link_items(link);
        let copied_quotas = items.filter_map(|(key, value)| match Item::parse(key)? {
            Item::Quota(key) => Some((key, value.parse().ok()?)),
            _ => None,
        });
        let copied_quotas = BTreeMap::from_iter(copied_quotas);
        match acls {
            Ok(Some(acls)) => {
                changes.extend(plan_acls(
                    &image,
                    &scope,
                    &acls,
                    &copied_acls(&image, link),
                    &mut found.notes,
                ));
                if !acls.is_empty() && !self.node.metadata.config().has_authorizer() {
                    let text = "The source has ACLs, but this cluster enforces none. Set authorizer.class.name.";
                    found.notes.push(Note::new(text));
                }
            }
            Ok(None) => {}
            Err(why) => found.fail(format!(
                "ACLs are not copied: {why}. To do without, use --no-access."
            )),
        }
        match quotas {
            Ok(quotas) => changes.extend(plan_quotas(
                &image,
                &scope,
                &quotas,
                &copied_quotas,
                &mut found.notes,
            )),
            Err(why) => found
                .notes
                .push(Note::new(format!("Quotas are not copied: {why}."))),
        }
        match users {
            Ok(mut users) => {
                users.retain(|user| image.scram_credentials(user).next().is_none());
                let note = |user: &String| {
                    let note =
                        Note::new(format!("The SCRAM password of user {user} cannot be read."));
                    note.with_command(["ottla", "user", "create", "--", user])
                };
                found.notes.extend(users.iter().map(note));
            }
            Err(why) => found
                .notes
                .push(Note::new(format!("SCRAM users are not listed: {why}."))),
        }
        for part in changes.chunks(CHANGES_PER_REQUEST) {
            match self
                .change(link, Change::Access(part.to_vec()), false)
                .await
            {
                Ok(changed) => found.notes.extend(changed.notes),
                Err(error) => {
                    return found.fail(format!("ACLs and quotas are not stored: {error}"));
                }
            }
        }
    }
}

/// `None` if the source has no authorizer.
async fn read_acls(source: &Source) -> Result<Option<BTreeSet<Acl>>, String> {
    let request = DescribeAclsRequest::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY);
    let response = source.call_any(1..=1, &request).await?;
    if response.error_code == ResponseError::SecurityDisabled.code() {
        return Ok(None);
    }
    check(response.error_code, "Describe on the cluster")?;
    let acls = response.resources.iter().flat_map(|resource| {
        resource.acls.iter().map(|acl| Acl {
            resource_type: resource.resource_type,
            resource_name: resource.resource_name.to_string(),
            prefixed: resource.pattern_type == PREFIXED,
            principal: acl.principal.to_string(),
            host: acl.host.to_string(),
            operation: acl.operation,
            allow: acl.permission_type == ALLOW,
        })
    });
    Ok(Some(acls.collect()))
}

async fn read_quotas(source: &Source) -> Result<BTreeMap<QuotaKey, f64>, String> {
    let response = source
        .call_any(0..=0, &DescribeClientQuotasRequest::default())
        .await?;
    check(response.error_code, "DescribeConfigs on the cluster")?;
    let mut quotas = BTreeMap::new();
    for entry in response.entries.into_iter().flatten() {
        let parts = entry.entity.iter();
        let entity = parts.map(|part| {
            (
                part.entity_type.to_string(),
                part.entity_name.as_ref().map(|name| name.to_string()),
            )
        });
        let entity = BTreeMap::from_iter(entity);
        let values = entry.values.iter().filter(|quota| quota.value.is_finite());
        quotas.extend(values.map(|quota| ((entity.clone(), quota.key.to_string()), quota.value)));
    }
    Ok(quotas)
}

async fn read_users(source: &Source) -> Result<Vec<String>, String> {
    // With null instead of an empty list, Kafka sends a user without permission no response.
    let request = DescribeUserScramCredentialsRequest::default().with_users(Some(Vec::new()));
    let response = source.call_any(0..=0, &request).await?;
    check(response.error_code, "Describe on the cluster")?;
    Ok(response
        .results
        .iter()
        .map(|result| result.user.to_string())
        .collect())
}

/// What concerns a promoted topic is no longer removed: the source is cleaned up while its clients run here.
fn plan_acls(
    image: &Image,
    scope: &Scope,
    source: &BTreeSet<Acl>,
    copied: &BTreeSet<Acl>,
    notes: &mut Vec<Note>,
) -> Vec<AccessChange> {
    let principals = |acls: &BTreeSet<Acl>, topics| {
        let covering = acls.iter().filter(|acl| acl.allow && covers(acl, topics));
        BTreeSet::from_iter(covering.map(|acl| acl.principal.clone()))
    };
    let (clients, moved) = (
        principals(source, &scope.following),
        principals(copied, &scope.promoted),
    );
    let is_of = |acl: &Acl, principals: &BTreeSet<String>| {
        principals.contains(&acl.principal)
            || principals.contains("User:*")
            || (acl.principal == "User:*" && !principals.is_empty())
    };
    // A denial can narrow a copied right to topics that do not exist yet.
    let concerns = |acl: &Acl, principals: &BTreeSet<String>, topics| {
        covers(acl, topics)
            || ((acl.resource_type != TOPIC || !acl.allow) && is_of(acl, principals))
    };
    let mut changes = Vec::new();
    for acl in source
        .iter()
        .filter(|acl| covers(acl, &scope.following) || is_of(acl, &clients))
    {
        let (is_there, is_copy) = (image.acls().contains(acl), copied.contains(acl));
        let reaches_others = match acl.resource_type {
            TOPIC if covers(acl, &scope.following) => acl.allow && covers(acl, &scope.others),
            TOPIC if covers(acl, &scope.promoted) => continue,
            TOPIC => acl.allow || covers(acl, &scope.others),
            GROUP | TRANSACTIONAL_ID => {
                acl.allow && acl.resource_name == "*" && !scope.others.is_empty()
            }
            CLUSTER => acl.operation != IDEMPOTENT_WRITE,
            _ => true,
        };
        if reaches_others && !is_copy {
            notes.extend((!is_there).then(|| acl_note(acl)));
        } else if !is_there || !is_copy {
            changes.push(AccessChange::AddAcl(acl.clone()));
        }
    }
    let revoked = copied
        .difference(source)
        .filter(|acl| !concerns(acl, &moved, &scope.promoted));
    // A right is revoked before a denial is lifted, and a denial is added before a right.
    changes.extend(revoked.cloned().map(AccessChange::RemoveAcl));
    changes.sort_by_key(|change| match change {
        AccessChange::AddAcl(acl) => acl.allow,
        AccessChange::RemoveAcl(acl) => !acl.allow,
        AccessChange::AdoptAcl(_) | AccessChange::Quota(..) => true,
    });
    changes
}

fn acl_note(acl: &Acl) -> Note {
    let (name, principal) = (&acl.resource_name, &acl.principal);
    let shown = if acl.resource_type == CLUSTER {
        "the cluster"
    } else {
        name
    };
    let note = Note::new(format!(
        "An ACL of {principal} on {shown} reaches beyond the link's topics."
    ));
    let resource = match acl.resource_type {
        TOPIC => format!("--topic={name}"),
        GROUP => format!("--group={name}"),
        TRANSACTIONAL_ID => format!("--transactional-id={name}"),
        CLUSTER => "--cluster".to_owned(),
        _ => return note,
    };
    let Some(operation) = usize::try_from(i32::from(acl.operation) - 2)
        .ok()
        .and_then(|at| OPERATIONS.get(at))
    else {
        return note;
    };
    let words = ["ottla", "acl", "create"].map(str::to_owned).into_iter();
    let words = words.chain([
        format!("--principal={principal}"),
        resource,
        format!("--operation={operation}"),
    ]);
    let options = [
        (acl.host != "*").then(|| format!("--host={}", acl.host)),
        acl.prefixed.then(|| "--prefixed".to_owned()),
        (!acl.allow).then(|| "--deny".to_owned()),
    ];
    note.with_command(words.chain(options.into_iter().flatten()))
}

/// A value that an operator has set here stays. Quotas name no topics, so none is removed once any topic is promoted.
fn plan_quotas(
    image: &Image,
    scope: &Scope,
    source: &BTreeMap<QuotaKey, f64>,
    copied: &BTreeMap<QuotaKey, f64>,
    notes: &mut Vec<Note>,
) -> Vec<AccessChange> {
    let local = |(entity, name): &QuotaKey| {
        let part = |kind: &str| {
            Some(
                entity
                    .get(kind)?
                    .clone()
                    .map_or(QuotaName::Default, QuotaName::Named),
            )
        };
        let entity = QuotaEntity {
            user: part("user"),
            client_id: part("client-id"),
            ip: part("ip"),
        };
        image.client_quotas().get(&entity)?.get(name).copied()
    };
    let mut changes = Vec::new();
    for (key, value) in source {
        let (own, before) = (local(key), copied.get(key).copied());
        let limits_others =
            key.0.values().all(Option::is_none) && !scope.others.is_empty() && before.is_none();
        let why = match own {
            Some(own) if own == *value && before == Some(own) => continue,
            Some(own) if own != *value && before != Some(own) => "has another value here",
            None if limits_others => "would also limit the clients of other topics",
            _ => {
                changes.push(AccessChange::Quota(key.clone(), Some(*value)));
                continue;
            }
        };
        let entity = key.0.iter().map(|(kind, name)| match name {
            Some(name) => format!("--{kind}={name}"),
            None => format!("--default-{kind}"),
        });
        let words = ["ottla", "quota", "alter"]
            .map(str::to_owned)
            .into_iter()
            .chain(entity);
        let note = Note::new(format!("The source's quota {} {why}.", key.1));
        notes.push(note.with_command(words.chain([format!("--config={}={value}", key.1)])));
    }
    for (key, before) in copied {
        if !source.contains_key(key)
            && scope.promoted.is_empty()
            && local(key).is_none_or(|own| own == *before)
        {
            changes.push(AccessChange::Quota(key.clone(), None));
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acl(principal: &str, resource_type: i8, name: &str) -> Acl {
        Acl {
            resource_type,
            resource_name: name.trim_end_matches('+').into(),
            prefixed: name.ends_with('+'),
            principal: format!("User:{principal}"),
            host: "*".into(),
            operation: 3,
            allow: true,
        }
    }

    fn scope() -> Scope<'static> {
        Scope {
            following: ["shop.orders"].into(),
            promoted: ["billing"].into(),
            others: ["hr.salaries"].into(),
        }
    }

    #[test]
    fn no_right_on_another_teams_topic_or_on_the_cluster_is_copied() {
        let denial = Acl {
            allow: false,
            ..acl("eve", TOPIC, "*")
        };
        let copied = [
            denial,
            acl("ann", TOPIC, "shop.+"),
            acl("ann", GROUP, "shop"),
        ];
        let listed = [
            acl("bob", TOPIC, "*"),
            acl("ann", GROUP, "*"),
            acl("ann", CLUSTER, "kafka-cluster"),
        ];
        let unrelated = [acl("cat", TOPIC, "hr.+"), acl("cat", GROUP, "hr")];
        let source = BTreeSet::from_iter(copied.iter().chain(&listed).chain(&unrelated).cloned());
        let mut notes = Vec::new();
        let changes = plan_acls(
            &Image::default(),
            &scope(),
            &source,
            &BTreeSet::new(),
            &mut notes,
        );
        assert_eq!(changes, copied.map(AccessChange::AddAcl));
        assert_eq!(notes, listed.each_ref().map(acl_note));
        let command = notes[0].command.as_ref().unwrap().join(" ");
        assert_eq!(
            command,
            "ottla acl create --principal=User:bob --topic=* --operation=read"
        );
    }

    #[test]
    fn a_revocation_follows_until_the_topic_is_promoted() {
        let revoked = [acl("ann", TOPIC, "shop.orders"), acl("ann", GROUP, "shop")];
        let kept = [acl("bob", TOPIC, "billing"), acl("bob", GROUP, "billing")];
        let copied = BTreeSet::from_iter(revoked.iter().chain(&kept).cloned());
        let changes = plan_acls(
            &Image::default(),
            &scope(),
            &BTreeSet::new(),
            &copied,
            &mut Vec::new(),
        );
        assert_eq!(changes, revoked.map(AccessChange::RemoveAcl));
    }

    #[test]
    fn a_default_quota_is_copied_only_to_a_cluster_without_other_topics() {
        let key = |name: Option<&str>| {
            (
                [("user".to_owned(), name.map(str::to_owned))].into(),
                "producer_byte_rate".to_owned(),
            )
        };
        let source = BTreeMap::from([(key(None), 1.0), (key(Some("ann")), 2.0)]);
        let plan = |scope: &Scope, notes: &mut _| {
            plan_quotas(&Image::default(), scope, &source, &BTreeMap::new(), notes)
        };
        let mut notes = Vec::new();
        assert_eq!(plan(&Scope::default(), &mut notes).len(), 2);
        assert_eq!(
            plan(&scope(), &mut notes),
            [AccessChange::Quota(key(Some("ann")), Some(2.0))]
        );
        let command = notes[0].command.as_ref().unwrap().join(" ");
        assert_eq!(
            command,
            "ottla quota alter --default-user --config=producer_byte_rate=1"
        );
    }
}
