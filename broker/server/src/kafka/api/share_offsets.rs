//! Steps that the admin requests for share group offsets have in common, and DeleteGroups with them.

use kafka_protocol::error::ResponseError;
use ottla_coordinator::Command;
use ottla_coordinator::share::{Failure, Operation, Outcome, Summary};

use super::consumer_group_heartbeat::accepted;
use super::errors::Refusal;
use crate::kafka::services::Services;

/// The stamp of a group's stored state, and its partitions in order.
pub(super) async fn describe(
    services: &Services,
    group_id: &str,
) -> Result<(i64, Vec<Summary>), Refusal> {
    match services
        .share_groups
        .store
        .request(group_id, Operation::Describe)
        .await?
    {
        Outcome::Described { stamp, partitions } => Ok((stamp, partitions)),
        _ => Err(Failure::Unavailable.into()),
    }
}

/// Changes the stored state of a share group that has no members. With `creates`, the group need not exist. `operation`
/// receives the stamp. Returns the partitions that had state before.
pub(super) async fn change(
    services: &Services,
    group_id: &str,
    creates: bool,
    operation: impl FnOnce(i64) -> Operation,
) -> Result<Vec<Summary>, Refusal> {
    let check = || async move {
        let command = Command::CheckEmptyShareGroup {
            group_id: group_id.to_owned(),
            creates,
        };
        accepted(services.coordinators.send(group_id, command).await)
    };
    // The first check keeps requests for other groups away from `__share_group_state`. The second is the one that the
    // stamp protects.
    check().await?;
    let (stamp, partitions) = describe(services, group_id).await?;
    check().await?;
    services
        .share_groups
        .store
        .request(group_id, operation(stamp))
        .await?;
    Ok(partitions)
}

/// Deletes the stored state of a share group before the group is deleted. Does nothing for other groups.
pub(super) async fn delete_all(services: &Services, group_id: &str) -> Result<(), Refusal> {
    let others = [
        ResponseError::GroupIdNotFound.code(),
        ResponseError::InvalidGroupId.code(),
    ];
    match change(services, group_id, false, |stamp| Operation::Delete {
        stamp,
        topics: None,
    })
    .await
    {
        Err(refusal) if !others.contains(&refusal.code) => Err(refusal),
        _ => Ok(()),
    }
}
