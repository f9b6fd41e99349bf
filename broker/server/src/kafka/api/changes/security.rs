//! Changes of ACLs, SCRAM credentials and quotas.

use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use ottla_proto::metadata::{DISCONNECT_MECHANISM, Image};
use ottla_security::acl::{Operation, ResourceType};

use super::{Audited, Change, list, set_codes};
use crate::kafka::api::errors::NONE;

const ANY: &str = "ANY";

/// An ACL or a filter, under the resource that it is for. Each part has Kafka's code or is null, for any.
fn of_acl(
    (kind, name, pattern): (i8, Option<&StrBytes>, i8),
    (principal, host): (Option<&str>, Option<&str>),
    (permission, operation): (i8, i8),
) -> Change {
    let kind = ResourceType::from_code(kind).map_or(ANY, ResourceType::name);
    let operation = Operation::from_code(operation).map_or(ANY, Operation::name);
    let pattern = match pattern {
        2 => "MATCH",
        3 => "LITERAL",
        4 => "PREFIXED",
        _ => ANY,
    };
    let permission = match permission {
        2 => "DENY",
        3 => "ALLOW",
        _ => ANY,
    };
    let (principal, host) = (principal.unwrap_or(ANY), host.unwrap_or(ANY));
    let detail = format!("{permission} {operation} for {principal} from {host}, pattern {pattern}");
    Change::new(kind, name.unwrap_or(&ANY.into()), detail)
}

impl Audited for CreateAclsRequest {
    fn changes(&self, _: &Image) -> Vec<Change> {
        let changes = self.creations.iter().map(|acl| {
            let resource = (
                acl.resource_type,
                Some(&acl.resource_name),
                acl.resource_pattern_type,
            );
            of_acl(
                resource,
                (Some(&acl.principal), Some(&acl.host)),
                (acl.permission_type, acl.operation),
            )
        });
        changes.collect()
    }

    fn outcomes(changes: &mut Vec<Change>, response: &CreateAclsResponse) {
        for (change, result) in changes.iter_mut().zip(&response.results) {
            change.code = Some(result.error_code);
        }
    }
}

impl Audited for DeleteAclsRequest {
    fn changes(&self, _: &Image) -> Vec<Change> {
        let changes = self.filters.iter().map(|filter| {
            let resource = (
                filter.resource_type_filter,
                filter.resource_name_filter.as_ref(),
                filter.pattern_type_filter,
            );
            let who = (
                filter.principal_filter.as_deref(),
                filter.host_filter.as_deref(),
            );
            of_acl(resource, who, (filter.permission_type, filter.operation))
        });
        changes.collect()
    }

    /// Replaces each filter that succeeded with the ACLs that it deleted.
    fn outcomes(changes: &mut Vec<Change>, response: &DeleteAclsResponse) {
        for (filter, result) in std::mem::take(changes)
            .into_iter()
            .zip(&response.filter_results)
        {
            if result.error_code != NONE {
                let code = Some(result.error_code);
                changes.push(Change { code, ..filter });
            }
            changes.extend(result.matching_acls.iter().map(|acl| {
                let resource = (
                    acl.resource_type,
                    Some(&acl.resource_name),
                    acl.pattern_type,
                );
                let deleted = of_acl(
                    resource,
                    (Some(&acl.principal), Some(&acl.host)),
                    (acl.permission_type, acl.operation),
                );
                Change {
                    code: Some(acl.error_code),
                    ..deleted
                }
            }));
        }
    }
}

impl Audited for AlterUserScramCredentialsRequest {
    fn changes(&self, _: &Image) -> Vec<Change> {
        let change = |user: &StrBytes, verb: &str, mechanism: i8| {
            let mechanism = match mechanism {
                1 => "SCRAM-SHA-256",
                2 => "SCRAM-SHA-512",
                _ => "unknown",
            };
            Change::new(
                ResourceType::User.name(),
                user,
                format!("{verb} the {mechanism} credential"),
            )
        };
        let deleted = self.deletions.iter().map(|one| match one.mechanism {
            DISCONNECT_MECHANISM => {
                Change::new(ResourceType::User.name(), &one.name, "disconnect".into())
            }
            mechanism => change(&one.name, "delete", mechanism),
        });
        let set = self
            .upsertions
            .iter()
            .map(|one| change(&one.name, "set", one.mechanism));
        deleted.chain(set).collect()
    }

    fn outcomes(changes: &mut Vec<Change>, response: &AlterUserScramCredentialsResponse) {
        set_codes(
            changes,
            NONE,
            response
                .results
                .iter()
                .map(|r| (r.user.clone(), r.error_code)),
        );
    }
}

/// Such as `client-id=<default>, user=alice`.
fn entity<'a>(parts: impl Iterator<Item = (&'a StrBytes, &'a Option<StrBytes>)>) -> StrBytes {
    let part = |(kind, name): (&StrBytes, &Option<StrBytes>)| {
        format!(
            "{}={}",
            kind.as_str(),
            name.as_deref().unwrap_or("<default>")
        )
    };
    let mut parts: Vec<String> = parts.map(part).collect();
    parts.sort();
    list(parts).into()
}

impl Audited for AlterClientQuotasRequest {
    fn changes(&self, _: &Image) -> Vec<Change> {
        let entries = self.entries.iter().filter(|_| !self.validate_only);
        let changes = entries.map(|entry| {
            let altered = entry.ops.iter().map(|op| match op.remove {
                true => format!("delete {}", op.key.as_str()),
                false => format!("set {}={}", op.key.as_str(), op.value),
            });
            let parts = entry
                .entity
                .iter()
                .map(|part| (&part.entity_type, &part.entity_name));
            Change::new("CLIENT_QUOTA", &entity(parts), list(altered))
        });
        changes.collect()
    }

    fn outcomes(changes: &mut Vec<Change>, response: &AlterClientQuotasResponse) {
        let results = response.entries.iter().map(|entry| {
            let parts = entry
                .entity
                .iter()
                .map(|part| (&part.entity_type, &part.entity_name));
            (entity(parts), entry.error_code)
        });
        set_codes(changes, NONE, results);
    }
}
