//! What brokers ask each other and the controller about links. It is JSON.

use bytes::Bytes;
use futures_util::future::join_all;
use ottla_controller::{Controller, ControllerError};
use ottla_proto::ids::NodeId;
use ottla_proto::links::{Change, Changed, Request};
use ottla_proto::peer::extension::Kind;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::sync::offsets::{GroupOffsets, Offset};
use super::{Links, RequestError};
use crate::metadata::Metadata;

const CALL_MS: u64 = 10_000;
/// A broker that does not answer must not hold up a failover.
const STATUS_MS: u64 = 2_000;
const REQUEST_MS: u64 = 25_000;

#[derive(Serialize, Deserialize)]
pub(super) enum Call {
    /// Of this link, or of all. Answered with a `Part` for each.
    Status(String),
    /// To the groups' coordinator. Answered with a `Copied` for each.
    Offsets(String, Vec<GroupOffsets>),
    /// To every broker, with the ends of unfinished copies. Answered with whether no group is left beyond them.
    Clamp(String, Vec<Offset>),
    /// To the owner.
    Request(Request),
}

fn json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("it is plain data").into()
}

fn parse<T: DeserializeOwned>(reply: Option<Bytes>) -> Result<T, RequestError> {
    let parsed = reply.and_then(|reply| serde_json::from_slice(&reply).ok());
    parsed.ok_or_else(|| {
        RequestError::Unavailable("another node could not decode the request".into())
    })
}

/// The active controller's side of a change.
pub async fn answer_change(
    controller: &Controller<Metadata>,
    asked: &[u8],
) -> Result<Bytes, ControllerError> {
    let Ok((link, change, dry_run)) = serde_json::from_slice::<(String, Change, bool)>(asked)
    else {
        return Ok(Bytes::new());
    };
    Ok(json(
        &controller.change_link(&link, &change, dry_run).await?,
    ))
}

impl Links {
    /// Returns once this broker's metadata has the change.
    pub(super) async fn change(
        &self,
        link: &str,
        change: Change,
        dry_run: bool,
    ) -> Result<Changed, RequestError> {
        let controllers = &self.node.controllers;
        let kind = Kind::LinkChange(json(&(link, change, dry_run))).into();
        let reply = controllers.ask(kind, CALL_MS).await?;
        let changed =
            parse::<Result<Changed, String>>(reply.carried())?.map_err(RequestError::Refused)?;
        controllers.catch_up(changed.metadata_offset).await;
        Ok(changed)
    }

    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        node: NodeId,
        call: &Call,
    ) -> Result<T, RequestError> {
        let wait_ms = match call {
            Call::Status(_) => STATUS_MS,
            Call::Offsets(..) | Call::Clamp(..) => CALL_MS,
            Call::Request(_) => REQUEST_MS,
        };
        let kind = Kind::LinkCall(json(call)).into();
        parse(
            self.node
                .controllers
                .ask_node(node, kind, wait_ms)
                .await?
                .carried(),
        )
    }

    /// Empty for a call that this release does not know.
    pub(crate) async fn answer(&self, call: &[u8]) -> Bytes {
        match serde_json::from_slice(call) {
            Ok(Call::Status(link)) => json(&self.parts(&link)),
            Ok(Call::Offsets(link, groups)) => {
                let stored = groups
                    .into_iter()
                    .map(|group| self.store_offsets(&link, group));
                json(&join_all(stored).await)
            }
            Ok(Call::Clamp(link, ends)) => json(&Box::pin(self.clamp_offsets(&link, &ends)).await),
            Ok(Call::Request(request)) => json(&Box::pin(self.carry_out(request)).await),
            Err(_) => Bytes::new(),
        }
    }
}
