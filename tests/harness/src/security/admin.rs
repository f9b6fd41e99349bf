//! The administrative requests that set up users and ACLs.

use bytes::Bytes;
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, CreateAclsRequest, DeleteAclsRequest,
};

use super::Scram;
use crate::client::{ClientError, Connection, checked, text};

const LITERAL: i8 = 3;
const ALLOW: i8 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    All = 2,
    Read,
    Write,
    Create,
    Delete,
    Alter,
    Describe,
    ClusterAction,
    DescribeConfigs,
    AlterConfigs,
    IdempotentWrite,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource<'a> {
    Topic(&'a str),
    Group(&'a str),
    Cluster,
    TransactionalId(&'a str),
}

/// A literal ACL that allows `User:{user}` an operation from any host.
pub fn allowing(user: &str, operation: Operation, resource: Resource<'_>) -> AclCreation {
    let (resource_type, name) = match resource {
        Resource::Topic(name) => (2, name),
        Resource::Group(name) => (3, name),
        Resource::Cluster => (4, "kafka-cluster"),
        Resource::TransactionalId(name) => (5, name),
    };
    AclCreation::default()
        .with_resource_type(resource_type)
        .with_resource_name(text(name))
        .with_resource_pattern_type(LITERAL)
        .with_principal(text(&format!("User:{user}")))
        .with_host(text("*"))
        .with_operation(operation as i8)
        .with_permission_type(ALLOW)
}

/// Other brokers of a cluster apply these changes a little later.
impl Connection {
    pub async fn create_acls(&mut self, acls: &[AclCreation]) -> Result<(), ClientError> {
        let request = CreateAclsRequest::default().with_creations(acls.to_vec());
        let response = self.call(3, &request).await?;
        let mut results = response.results.iter();
        results.try_for_each(|result| checked("CreateAcls", result.error_code, ()))
    }

    /// Deletes an ACL, which must exist.
    pub async fn delete_acl(&mut self, acl: &AclCreation) -> Result<(), ClientError> {
        let filter = DeleteAclsFilter::default()
            .with_resource_type_filter(acl.resource_type)
            .with_resource_name_filter(Some(acl.resource_name.clone()))
            .with_pattern_type_filter(acl.resource_pattern_type)
            .with_principal_filter(Some(acl.principal.clone()))
            .with_host_filter(Some(acl.host.clone()))
            .with_operation(acl.operation)
            .with_permission_type(acl.permission_type);
        let request = DeleteAclsRequest::default().with_filters(vec![filter]);
        let result = self.call(3, &request).await?.filter_results.remove(0);
        checked("DeleteAcls", result.error_code, ())?;
        assert_eq!(result.matching_acls.len(), 1, "{acl:?}");
        Ok(())
    }

    /// Creates a SCRAM user, or changes its password.
    pub async fn set_scram_password(
        &mut self,
        scram: Scram,
        user: &str,
        password: &str,
    ) -> Result<(), ClientError> {
        const ITERATIONS: usize = 4096;
        let salt = uuid::Uuid::new_v4().into_bytes();
        let credential = ScramCredentialUpsertion::default()
            .with_name(text(user))
            .with_mechanism(scram as i8)
            .with_iterations(ITERATIONS as i32)
            .with_salt(Bytes::copy_from_slice(&salt))
            .with_salted_password(scram.salted_password(password, &salt, ITERATIONS).into());
        let request = AlterUserScramCredentialsRequest::default().with_upsertions(vec![credential]);
        let code = self.call(0, &request).await?.results[0].error_code;
        checked("AlterUserScramCredentials", code, ())
    }
}
