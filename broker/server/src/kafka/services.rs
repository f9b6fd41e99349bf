//! The narrow handles that API handlers work with.

use std::sync::Arc;

use ottla_controller::Controller;
use ottla_node::base::memory_quota::{FetchRoom, RequestRoom};
use ottla_node::cluster::voter_changes::VoterChanges;
use ottla_node::controller_client::Controllers;
use ottla_node::controller_client::session::Session;
use ottla_node::coordinator::Coordinators;
use ottla_node::health::Health;
use ottla_node::links::Links;
use ottla_node::metadata::Metadata;
use ottla_node::partitions::max_timestamp_cache::Newest;
use ottla_node::partitions::topics::Topics;
use ottla_node::security::audit::Audit;
use ottla_node::security::authorizer::Authorizer;
use ottla_node::security::freshness::Freshness;
use ottla_node::security::listeners::SecuredListeners;
use ottla_node::security::quotas::Quotas;
use ottla_node::share::ShareGroups;
use ottla_node::tiering::admin::Requests;
use ottla_node::transactions::Transactions;
use ottla_wire::guard::GuardLimits;
use tokio::sync::watch;

use crate::kafka::api::FetchSessions;

pub struct Security {
    pub authorizer: Authorizer,
    pub freshness: Freshness,
    pub quotas: Arc<Quotas>,
    pub audit: Audit,
    pub listeners: SecuredListeners,
}

pub struct Services {
    pub security: Security,
    /// The replicated metadata: image, and the configuration in force.
    pub metadata: Arc<Metadata>,
    /// Decides changes of metadata, where this node leads the quorum.
    pub controller: Arc<Controller<Metadata>>,
    /// The way to the active controller.
    pub controllers: Arc<Controllers>,
    /// Whether this broker may serve clients.
    pub session: Arc<Session>,
    pub voter_changes: VoterChanges,
    /// Topics and partitions served here: append, read.
    pub topics: Arc<Topics>,
    /// Consumer groups whose coordinator is here.
    pub coordinators: Arc<Coordinators>,
    /// Transactional ids whose coordinator is here.
    pub transactions: Arc<Transactions>,
    /// Share sessions, records in flight, and stored share state.
    pub share_groups: Arc<ShareGroups>,
    pub health: Arc<Health>,
    pub links: Arc<Links>,
    /// The operator's requests about the bucket of tiered storage.
    pub bucket_requests: Arc<Requests>,
    pub fetch_sessions: FetchSessions,
    pub guard_limits: GuardLimits,
    /// Newest records of partitions whose log had to be searched for them.
    pub newest: Newest,
    /// Memory of records on their way out.
    pub fetch_room: Arc<FetchRoom>,
    /// Memory of requests being read.
    pub request_room: RequestRoom,
    /// True once the broker stops: long polls end.
    pub stopping: watch::Receiver<bool>,
}
