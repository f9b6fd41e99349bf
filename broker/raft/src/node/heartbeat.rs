//! Answers a leader's heartbeat without waiting for the disk.
//!
//! openraft answers only after the entry that the heartbeat names is synced. If most disks were slow, leases would lapse and followers
//! would keep deposing their leaders.

use std::pin::pin;

use openraft::Instant as _;
use openraft::raft::AppendEntriesRequest;
use tokio::time::timeout;

use crate::group::Group;
use crate::model::types::{AppendResult, Instant, RaftState, TypeConfig};

/// An early answer promises not to vote, as any other does, but acknowledges no entry.
pub(crate) async fn answer(
    group: &Group,
    request: AppendEntriesRequest<TypeConfig>,
) -> Result<AppendResult, String> {
    let (vote, previous, received) = (request.vote, request.prev_log_id, Instant::now());
    let last = request.entries.last().map(|e| e.log_id).or(previous);
    let mut append = pin!(group.raft.append_entries(request));
    let response = match timeout(group.tuning.heartbeat / 4, &mut append).await {
        Ok(response) => response,
        Err(_) => {
            let has_promised = move |state: &RaftState| {
                *state.vote_ref() == vote && state.vote_last_modified() >= Some(received)
            };
            if last == previous
                && group.log.vote() == Some(vote)
                && matches!(group.raft.with_raft_state(has_promised).await, Ok(true))
            {
                return Ok(Ok(None));
            }
            append.await
        }
    };
    response.map_err(|error| error.to_string())
}
