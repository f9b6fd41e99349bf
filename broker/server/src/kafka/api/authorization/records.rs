//! Produce, Fetch and ShareFetch. Their handlers make the checks, because they resolve topics from ids and sessions
//! and check again after a wait. They cannot be called without a [`Permit`], which says what to check.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{
    FetchRequest, GroupId, ProduceRequest, ShareFetchRequest, TransactionalId,
};
use ottla_security::acl::Operation::{ClusterAction, Read, Write};

use super::{Checks, require, share};
use crate::kafka::api::RequestContext;
use crate::kafka::api::errors::Refusal;
use crate::kafka::services::Services;

/// The rule of one request.
pub(in crate::kafka::api) enum Permit {
    /// There is no authorizer.
    Open,
    Producer(Option<TransactionalId>),
    Consumer,
    /// A Fetch with a broker's id. ClusterAction lets it read every topic.
    Replica,
    ShareConsumer(Option<GroupId>),
}

impl From<&ProduceRequest> for Permit {
    fn from(request: &ProduceRequest) -> Permit {
        Permit::Producer(request.transactional_id.clone())
    }
}

impl From<&FetchRequest> for Permit {
    fn from(request: &FetchRequest) -> Permit {
        // A version has one of the two fields, and the other is -1.
        match request.replica_id.0.max(request.replica_state.replica_id.0) {
            0.. => Permit::Replica,
            _ => Permit::Consumer,
        }
    }
}

impl From<&ShareFetchRequest> for Permit {
    fn from(request: &ShareFetchRequest) -> Permit {
        Permit::ShareConsumer(request.group_id.clone())
    }
}

impl Permit {
    pub fn new(
        services: &Services,
        context: &RequestContext,
        request: impl Into<Permit>,
    ) -> Permit {
        match context.access(services).is_open() {
            true => Permit::Open,
            false => request.into(),
        }
    }

    /// Checks the request as a whole. A Produce needs this only if it has transactional batches.
    pub fn request(&self, services: &Services, context: &RequestContext) -> Result<(), Refusal> {
        let checks = || Checks::new(services, context);
        match self {
            Permit::Open | Permit::Consumer => Ok(()),
            Permit::Producer(Some(id)) => checks().transactional_id(Write, id),
            Permit::Producer(None) => Err(ResponseError::TransactionalIdAuthorizationFailed.into()),
            Permit::Replica => replicate(&checks()),
            Permit::ShareConsumer(group_id) => share::consume(&checks(), group_id.as_ref()),
        }
    }

    pub fn topic(
        &self,
        services: &Services,
        context: &RequestContext,
        name: &str,
    ) -> Result<(), Refusal> {
        let checks = || Checks::new(services, context);
        match self {
            Permit::Open => Ok(()),
            Permit::Producer(_) => checks().topic(Write, name),
            Permit::Consumer | Permit::ShareConsumer(_) => checks().topic(Read, name),
            Permit::Replica => replicate(&checks()),
        }
    }
}

fn replicate(checks: &Checks<'_>) -> Result<(), Refusal> {
    let allowed = checks.access.allows_cluster(ClusterAction);
    require(allowed, ResponseError::TopicAuthorizationFailed, "Topic")
}
