//! Requests that need a permission on the cluster, or none at all.

use std::collections::BTreeSet;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_client_quotas_response::{EntityData, EntryData};
use kafka_protocol::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use kafka_protocol::messages::create_acls_response::AclCreationResult;
use kafka_protocol::messages::delete_acls_response::DeleteAclsFilterResult;
use kafka_protocol::messages::*;
use ottla_node::tiering::admin::BUCKET_TAG;
use ottla_proto::links::Action;
use ottla_security::acl::Operation::{Alter, AlterConfigs, Describe, DescribeConfigs, Read};
use ottla_security::acl::ResourceType;

use super::{Checks, Rule, Verdict};
use crate::kafka::api::errors::Refusal;
use crate::kafka::api::{describe_cluster, elect_leaders};

/// Rules for requests whose response has one error code and one message.
macro_rules! needs {
    ($($request:ty: $operation:expr;)*) => {$(
        impl Rule for $request {
            fn check(&mut self, checks: &Checks<'_>) -> Verdict<Self::Response> {
                Verdict::whole(checks.cluster($operation), |refusal| failed!(Self::Response, refusal))
            }
        }
    )*};
}

needs! {
    AlterPartitionReassignmentsRequest: Alter;
    DescribeAclsRequest: Describe;
    DescribeClientQuotasRequest: DescribeConfigs;
    DescribeQuorumRequest: Describe;
    DescribeUserScramCredentialsRequest: Describe;
    ListPartitionReassignmentsRequest: Describe;
    AddRaftVoterRequest: Alter;
    RemoveRaftVoterRequest: Alter;
    UnregisterBrokerRequest: Alter;
    UpdateFeaturesRequest: Alter;
}

impl Rule for ApiVersionsRequest {
    fn check(&mut self, _: &Checks<'_>) -> Verdict<ApiVersionsResponse> {
        Verdict::Allowed
    }
}

impl Rule for SaslHandshakeRequest {
    fn check(&mut self, _: &Checks<'_>) -> Verdict<SaslHandshakeResponse> {
        Verdict::Allowed
    }
}

impl Rule for SaslAuthenticateRequest {
    fn check(&mut self, _: &Checks<'_>) -> Verdict<SaslAuthenticateResponse> {
        Verdict::Allowed
    }
}

/// Every client may list the brokers. Only administrators may ask a controller listener (KIP-919).
impl Rule for DescribeClusterRequest {
    fn check(&mut self, checks: &Checks<'_>) -> Verdict<DescribeClusterResponse> {
        // The bucket has the topics of all users, and of other clusters.
        let is_about_bucket = self.unknown_tagged_fields.contains_key(&BUCKET_TAG);
        if (is_about_bucket
            || describe_cluster::is_controller_listener(checks.services, checks.context))
            && let Err(refusal) = checks.cluster(Alter)
        {
            return Verdict::Denied(describe_cluster::refused(self.endpoint_type, refusal));
        }
        // A link reads with its own credentials, creates topics and ACLs, and commits the offsets of any group.
        if let Some(request) = describe_cluster::link_request(self)
            && let Err(refusal) = checks.cluster(if matches!(request.action, Action::Status) {
                Describe
            } else {
                Alter
            })
        {
            return Verdict::Denied(describe_cluster::refused(self.endpoint_type, refusal));
        }
        // A denial here stops no records, so it is audited without becoming a problem.
        if let Some(request) = describe_cluster::group_request(self)
            && let Some(group) = request.group()
            && !checks.access.allows(Read, ResourceType::Group, group)
        {
            let refusal = Refusal::new(
                ResponseError::GroupAuthorizationFailed,
                "Read on the group is denied.",
            );
            return Verdict::Denied(describe_cluster::refused(self.endpoint_type, refusal));
        }
        let with_operations = self.include_cluster_authorized_operations;
        Verdict::amend(move |response: &mut DescribeClusterResponse, checks| {
            if with_operations && response.error_code == 0 {
                response.cluster_authorized_operations = checks.cluster_operations();
            }
        })
    }
}

impl Rule for DescribeLogDirsRequest {
    fn check(&mut self, checks: &Checks<'_>) -> Verdict<DescribeLogDirsResponse> {
        Verdict::whole(checks.cluster(Describe), |refusal| {
            DescribeLogDirsResponse::default().with_error_code(refusal.code)
        })
    }
}

impl Rule for ElectLeadersRequest {
    fn check(&mut self, checks: &Checks<'_>) -> Verdict<ElectLeadersResponse> {
        Verdict::whole(checks.cluster(Alter), |refusal| {
            let partitions = self.topic_partitions.take().map(elect_leaders::named);
            elect_leaders::refused(checks.context.version, partitions, refusal)
        })
    }
}

impl Rule for CreateAclsRequest {
    fn check(&mut self, checks: &Checks<'_>) -> Verdict<CreateAclsResponse> {
        Verdict::whole(checks.cluster(Alter), |refusal| {
            let results = vec![failed!(AclCreationResult, refusal); self.creations.len()];
            CreateAclsResponse::default().with_results(results)
        })
    }
}

impl Rule for DeleteAclsRequest {
    fn check(&mut self, checks: &Checks<'_>) -> Verdict<DeleteAclsResponse> {
        Verdict::whole(checks.cluster(Alter), |refusal| {
            let results = vec![failed!(DeleteAclsFilterResult, refusal); self.filters.len()];
            DeleteAclsResponse::default().with_filter_results(results)
        })
    }
}

impl Rule for AlterUserScramCredentialsRequest {
    fn check(&mut self, checks: &Checks<'_>) -> Verdict<AlterUserScramCredentialsResponse> {
        Verdict::whole(checks.cluster(Alter), |refusal| {
            let result = failed!(AlterUserScramCredentialsResult, refusal);
            let deleted = self.deletions.iter().map(|deletion| &deletion.name);
            let set = self.upsertions.iter().map(|upsertion| &upsertion.name);
            let users: BTreeSet<_> = deleted.chain(set).cloned().collect();
            let results = users.into_iter().map(|user| result.clone().with_user(user));
            AlterUserScramCredentialsResponse::default().with_results(results.collect())
        })
    }
}

impl Rule for AlterClientQuotasRequest {
    fn check(&mut self, checks: &Checks<'_>) -> Verdict<AlterClientQuotasResponse> {
        Verdict::whole(checks.cluster(AlterConfigs), |refusal| {
            let result = failed!(EntryData, refusal);
            let entries = self.entries.drain(..).map(|entry| {
                let entity = entry.entity.into_iter().map(|part| {
                    EntityData::default()
                        .with_entity_type(part.entity_type)
                        .with_entity_name(part.entity_name)
                });
                result.clone().with_entity(entity.collect())
            });
            AlterClientQuotasResponse::default().with_entries(entries.collect())
        })
    }
}
