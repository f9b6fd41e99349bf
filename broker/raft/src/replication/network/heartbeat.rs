//! Accepts a heartbeat's response until the next heartbeat times out.
//!
//! A heartbeat ends after one interval, so that the next is on time. With a longer round trip, as on an overloaded machine, an idle group would see no
//! response and hold elections, which add to the load.

use futures_util::stream::{Iter, iter};
use openraft::Instant as _;
use openraft::errors::RPCError;
use openraft::network::RPCOption;
use openraft::raft::AppendError;
use tokio::time::sleep;

use super::{Append, AppendItem, Client, Sent, Session};
use crate::model::types::TypeConfig;

pub(super) type Heartbeat = Session<Iter<std::option::IntoIter<Append>>>;

impl Client {
    /// The caller cancels this at the hard TTL. openraft takes a late response for that of the current heartbeat, but the lease
    /// counts from the request that was answered.
    pub(super) async fn heartbeat(
        &mut self,
        request: Option<Append>,
        option: &RPCOption,
    ) -> Result<Option<AppendItem>, RPCError<TypeConfig>> {
        let (previous, interval) = (self.unanswered.take(), option.hard_ttl());
        let session = self.session(iter(request)).await?;
        let current = self.unanswered.insert(session);
        let late = async {
            let is_recent = |sent: &Sent| sent.at.elapsed() < interval * 3;
            let mut previous = previous.filter(|session| session.sent.iter().any(is_recent))?;
            // Only the current response can report a conflict, so it gets time to arrive.
            let grace = sleep(interval / 2);
            let result = previous.next().await?.ok()?;
            grace.await;
            Some(result).filter(|result| !matches!(result, Err(AppendError::Conflict { .. })))
        };
        let answer = tokio::select! {
            biased;
            answer = current.next() => answer,
            Some(result) = late => return Ok(Some(Ok(result))),
        };
        self.unanswered = None;
        Ok(answer)
    }
}
