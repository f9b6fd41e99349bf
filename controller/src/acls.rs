//! CreateAcls and DeleteAcls, and the filter that DescribeAcls shares with them.
//!
//! A large request takes several metadata batches. Deny ACLs are therefore created first and deleted last, so that an
//! allow ACL is never in force without the deny ACLs that restrict it.
use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_proto::limits::{ACL_FILTER_MATCHES, ACL_FILTER_MATCHES_LIMIT, ACLS_PER_REQUEST};
use ottla_proto::metadata::{Acl, Acls, Image, OTTLA_VERSION, required_level};
use thiserror::Error;

use crate::{Controller, ControllerError, Decision, MetadataLog};

/// Kafka's codes. `ANY` is the same for all four kinds.
const ANY: i8 = 1;
const CLUSTER: i8 = 4;
const MATCH: i8 = 2;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const DENY: i8 = 2;
const ALLOW: i8 = 3;

const CLUSTER_NAME: &str = "kafka-cluster";
const WILDCARD: &str = "*";

#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum AclError {
    /// INVALID_REQUEST
    #[error("Invalid {field} {code}")]
    Code { field: &'static str, code: i8 },
    /// INVALID_REQUEST
    #[error("The only valid name for the CLUSTER resource is {CLUSTER_NAME}")]
    ClusterName,
    /// INVALID_REQUEST
    #[error("The resource name is empty")]
    EmptyName,
    /// INVALID_REQUEST
    #[error("The principal \"{0}\" has no type. Write User:{0}")]
    Principal(String),
    /// POLICY_VIOLATION
    #[error("One request can create at most {ACLS_PER_REQUEST} ACLs")]
    TooManyCreated,
    /// INVALID_REQUEST
    #[error("One request can delete at most {ACLS_PER_REQUEST} ACLs. Use narrower filters")]
    TooManyDeleted,
    /// INVALID_REQUEST
    #[error("The filters of one request can have at most {ACL_FILTER_MATCHES} matches in total")]
    TooManyMatches,
    /// UNSUPPORTED_VERSION
    #[error(
        "ACLs require {OTTLA_VERSION} {0}. Upgrade all nodes, then run: kafka-features.sh upgrade --feature {OTTLA_VERSION}={0}"
    )]
    Level(i16),
}

/// An ACL or a filter as a request states it, with Kafka's codes. In a filter, `None` matches every value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Binding {
    pub resource_type: i8,
    pub resource_name: Option<String>,
    pub pattern_type: i8,
    pub principal: Option<String>,
    pub host: Option<String>,
    pub operation: i8,
    pub permission_type: i8,
}

/// Kafka's code of the ACL's pattern type.
pub fn pattern_type(acl: &Acl) -> i8 {
    if acl.prefixed { PREFIXED } else { LITERAL }
}

/// Kafka's code of the ACL's permission type.
pub fn permission_type(acl: &Acl) -> i8 {
    if acl.allow { ALLOW } else { DENY }
}

impl Binding {
    fn check_codes(&self, is_filter: bool) -> Result<(), AclError> {
        let patterns = if is_filter { MATCH } else { LITERAL }..=PREFIXED;
        for (field, code, known) in [
            ("resource type", self.resource_type, Acl::RESOURCE_TYPES),
            ("pattern type", self.pattern_type, patterns),
            ("operation", self.operation, Acl::OPERATIONS),
            ("permission type", self.permission_type, DENY..=ALLOW),
        ] {
            if !(known.contains(&code) || is_filter && code == ANY) {
                return Err(AclError::Code { field, code });
            }
        }
        Ok(())
    }

    pub(crate) fn to_acl(&self) -> Result<Acl, AclError> {
        self.check_codes(false)?;
        let acl = Acl {
            resource_type: self.resource_type,
            resource_name: self.resource_name.clone().unwrap_or_default(),
            prefixed: self.pattern_type == PREFIXED,
            principal: self.principal.clone().unwrap_or_default(),
            host: self.host.clone().unwrap_or_default(),
            operation: self.operation,
            allow: self.permission_type == ALLOW,
        };
        if acl.resource_type == CLUSTER && acl.resource_name != CLUSTER_NAME {
            Err(AclError::ClusterName)
        } else if acl.resource_name.is_empty() {
            Err(AclError::EmptyName)
        } else if !acl.principal.contains(':') {
            Err(AclError::Principal(acl.principal))
        } else {
            Ok(acl)
        }
    }

    /// The ACLs that match this filter, in the image's order.
    pub fn select(&self, acls: &Acls) -> Result<Vec<Arc<Acl>>, AclError> {
        self.check_codes(true)?;
        let matches = |acl: &&Arc<Acl>| self.matches(acl);
        Ok(match &self.resource_name {
            // Tools delete ACLs with one such filter each, so it must not scan all ACLs.
            Some(name) if self.resource_type != ANY && self.pattern_type != MATCH => {
                let named = acls.named(self.resource_type, name);
                named.filter(matches).cloned().collect()
            }
            _ => acls.iter().filter(matches).cloned().collect(),
        })
    }

    fn matches(&self, acl: &Acl) -> bool {
        let code = |wanted, actual| wanted == ANY || wanted == actual;
        let text = |wanted: &Option<String>, actual| wanted.as_ref().is_none_or(|w| w == actual);
        let name = &acl.resource_name;
        let pattern_matches = match (self.pattern_type, &self.resource_name) {
            (MATCH, None) => true,
            (MATCH, Some(resource)) if acl.prefixed => resource.starts_with(name),
            (MATCH, Some(resource)) => resource == name || name == WILDCARD,
            (pattern, wanted) => code(pattern, pattern_type(acl)) && text(wanted, name),
        };
        pattern_matches
            && code(self.resource_type, acl.resource_type)
            && code(self.operation, acl.operation)
            && code(self.permission_type, permission_type(acl))
            && text(&self.principal, &acl.principal)
            && text(&self.host, &acl.host)
    }
}

/// One result for each item of the request, or the error of the whole request.
pub type Reply<T> = Result<Vec<Result<T, AclError>>, AclError>;

/// Creating an ACL that exists succeeds and changes nothing.
pub fn create(image: &Image, creations: &[Binding]) -> Decision<Reply<()>> {
    let level = required_level(&Acl::default().added());
    if image.feature(OTTLA_VERSION) < level {
        return Decision::reply(Err(AclError::Level(level)));
    }
    let mut new = BTreeSet::new();
    let add = |creation: &Binding| {
        let acl = creation.to_acl()?;
        if !image.acls().contains(&acl) {
            new.insert((acl.allow, acl));
        }
        Ok(())
    };
    let results = creations.iter().map(add).collect();
    if new.len() > ACLS_PER_REQUEST {
        return Decision::reply(Err(AclError::TooManyCreated));
    }
    Decision {
        records: new.iter().map(|(_, acl)| acl.added()).collect(),
        reply: Ok(results),
    }
}

/// Each filter's result lists all ACLs that it matches, also those that another filter matches.
pub fn delete(image: &Image, filters: &[Binding]) -> Decision<Reply<Vec<Arc<Acl>>>> {
    let (mut deleted, mut results, mut matches) = (BTreeSet::new(), Vec::new(), 0);
    for filter in filters {
        let result = filter.select(image.acls());
        for acl in result.iter().flatten() {
            deleted.insert((!acl.allow, acl.clone()));
            matches += 1;
            if deleted.len() > ACLS_PER_REQUEST {
                return Decision::reply(Err(AclError::TooManyDeleted));
            }
            if matches > ACL_FILTER_MATCHES {
                return Decision::reply(Err(AclError::TooManyMatches));
            }
        }
        results.push(result);
    }
    Decision {
        records: deleted.iter().map(|(_, acl)| acl.removed()).collect(),
        reply: Ok(results),
    }
}

impl<L: MetadataLog> Controller<L> {
    pub async fn create_acls(&self, creations: &[Binding]) -> Result<Reply<()>, ControllerError> {
        self.run_in_batches(|image| create(image, creations)).await
    }

    pub async fn delete_acls(
        &self,
        filters: &[Binding],
    ) -> Result<Reply<Vec<Arc<Acl>>>, ControllerError> {
        let reply = self.run_in_batches(|image| delete(image, filters)).await?;
        if let Err(error @ AclError::TooManyMatches) = &reply {
            ACL_FILTER_MATCHES_LIMIT.reached(error);
        }
        Ok(reply)
    }
}

#[cfg(test)]
mod tests;
