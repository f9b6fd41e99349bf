//! Asks one coordinator about many groups.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::GroupId;
use kafka_protocol::protocol::Request;

use super::group_id;
use crate::{Cluster, Error, Result};

const GROUPS_PER_REQUEST: usize = 200;

/// A request that names several groups.
pub trait Batch: Request {
    type Item;
    const SUPPORTED: RangeInclusive<i16>;

    fn about(groups: Vec<GroupId>) -> Self;

    fn items(response: Self::Response) -> Vec<(GroupId, Result<Self::Item>)>;
}

pub struct Results<T> {
    found: BTreeMap<String, Result<T>>,
    /// The result of every other group.
    missing: Error,
}

impl<T> Results<T> {
    pub fn found(&mut self) -> impl Iterator<Item = &mut T> {
        self.found.values_mut().flatten()
    }

    pub fn take(&mut self, group: &str) -> Result<T> {
        self.found
            .remove(group)
            .unwrap_or_else(|| Err(self.missing.clone()))
    }
}

/// Stops at the first request that fails, so a hung broker costs one timeout.
pub async fn ask<R: Batch>(cluster: &Cluster, address: &str, groups: &[&str]) -> Results<R::Item> {
    let mut found = BTreeMap::new();
    let mut pending: Vec<&[&str]> = groups.chunks(GROUPS_PER_REQUEST).collect();
    while let Some(chunk) = pending.pop() {
        let request = R::about(chunk.iter().copied().map(group_id).collect());
        let items = match cluster.call_briefly(address, R::SUPPORTED, &request).await {
            Ok(response) => R::items(response),
            Err(missing) => return Results { found, missing },
        };
        // Ottla limits the size of a response.
        let too_large = |error: &Error| error.code() == Some(ResponseError::PolicyViolation);
        if chunk.len() > 1
            && items
                .iter()
                .any(|(_, item)| item.as_ref().is_err_and(too_large))
        {
            pending.extend(chunk.chunks(chunk.len().div_ceil(4)));
        }
        found.extend(items.into_iter().map(|(id, item)| (id.to_string(), item)));
    }
    let missing = Error::unavailable(format!("{address}: the response lacks a group"));
    Results { found, missing }
}
