//! The few requests by which workers are a group, over one connection to the group's coordinator.
//!
//! The client library speaks this protocol for consumers only (docs/internals/decisions/0021-workers-are-a-group.md).
//! Every broker since Kafka 2.4 supports the highest version of each range used here.

use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::{
    GroupId, HeartbeatRequest, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest,
    SyncGroupRequest, SyncGroupResponse, join_group_request::JoinGroupRequestProtocol,
    leave_group_request::MemberIdentity, sync_group_request::SyncGroupRequestAssignment,
};
use kafka_protocol::protocol::StrBytes;
use ottla_client::{Config, Connection, Failover, RouteError, Router, Security};
use ottla_connect::cluster::protocol;

/// Largest answer: that of JoinGroup to the leader names what every worker runs.
const ANSWER_BYTES_MAX: usize = 32 << 20;

#[derive(Debug, thiserror::Error)]
pub enum GroupError {
    #[error(transparent)]
    Client(#[from] ottla_client::Error),
    #[error("malformed response: {0}")]
    Malformed(String),
    #[error("{what}: error {code}")]
    Code { what: &'static str, code: i16 },
}

pub struct Coordinator {
    connection: Connection,
    group: GroupId,
}

impl Coordinator {
    /// Asks the first broker that answers who coordinates the group, and connects to that one.
    pub async fn find(
        bootstrap: &[String],
        security: &Security,
        client_id: &str,
        group: &str,
        wait: Duration,
    ) -> Result<Coordinator, GroupError> {
        let config = Config {
            client_id: client_id.to_owned(),
            security: security.clone(),
            max_response_bytes: ANSWER_BYTES_MAX,
        };
        let group = GroupId(StrBytes::from_string(group.to_owned()));
        let router = Router::new(bootstrap.to_vec(), config, Failover::NextCall, wait);
        let mut last = RouteError::NoAddress;
        for address in bootstrap {
            router.select(Some(address.clone()));
            let found = async {
                let address = router.group_coordinator(0..=2, &group).await?;
                Ok(Connection::open(&address, router.config(), wait).await?)
            };
            match found.await {
                Ok(connection) => return Ok(Coordinator { connection, group }),
                Err(error) => last = error,
            }
        }
        Err(match last {
            RouteError::Client(error) => error.into(),
            RouteError::Code(what, code) => GroupError::Code {
                what,
                code: code.code(),
            },
            _ => GroupError::Malformed(last.to_string()),
        })
    }

    pub async fn join(
        &mut self,
        member: &str,
        metadata: Bytes,
        session: Duration,
        rebalance: Duration,
        wait: Duration,
    ) -> Result<JoinGroupResponse, GroupError> {
        let protocol = JoinGroupRequestProtocol::default()
            .with_name(StrBytes::from_static_str(protocol::NAME))
            .with_metadata(metadata);
        let request = JoinGroupRequest::default()
            .with_group_id(self.group.clone())
            .with_session_timeout_ms(milliseconds(session))
            .with_rebalance_timeout_ms(milliseconds(rebalance))
            .with_member_id(StrBytes::from_string(member.to_owned()))
            .with_protocol_type(StrBytes::from_static_str(protocol::TYPE))
            .with_protocols(vec![protocol]);
        Ok(self.connection.call(2..=5, &request, wait).await?)
    }

    pub async fn sync(
        &mut self,
        member: &str,
        generation: i32,
        assignments: Vec<(String, Bytes)>,
        wait: Duration,
    ) -> Result<SyncGroupResponse, GroupError> {
        let assignments = assignments.into_iter().map(|(member, assignment)| {
            SyncGroupRequestAssignment::default()
                .with_member_id(StrBytes::from_string(member))
                .with_assignment(assignment)
        });
        let request = SyncGroupRequest::default()
            .with_group_id(self.group.clone())
            .with_generation_id(generation)
            .with_member_id(StrBytes::from_string(member.to_owned()))
            .with_assignments(assignments.collect());
        Ok(self.connection.call(0..=3, &request, wait).await?)
    }

    /// The error code of the answer.
    pub async fn heartbeat(
        &mut self,
        member: &str,
        generation: i32,
        wait: Duration,
    ) -> Result<i16, GroupError> {
        let request = HeartbeatRequest::default()
            .with_group_id(self.group.clone())
            .with_generation_id(generation)
            .with_member_id(StrBytes::from_string(member.to_owned()));
        Ok(self
            .connection
            .call(0..=3, &request, wait)
            .await?
            .error_code)
    }

    pub async fn leave(&mut self, member: &str, wait: Duration) -> Result<(), GroupError> {
        let member =
            MemberIdentity::default().with_member_id(StrBytes::from_string(member.to_owned()));
        let request = LeaveGroupRequest::default()
            .with_group_id(self.group.clone())
            .with_members(vec![member]);
        let answer = self.connection.call(3..=3, &request, wait).await?;
        check("LeaveGroup", answer.error_code)
    }
}

pub fn check(what: &'static str, code: i16) -> Result<(), GroupError> {
    match code {
        0 => Ok(()),
        code => Err(GroupError::Code { what, code }),
    }
}

fn milliseconds(duration: Duration) -> i32 {
    i32::try_from(duration.as_millis()).unwrap_or(i32::MAX)
}
