//! Chooses the index for each item of a request. An ID is unique only within one index, so after a rollover the sink
//! looks for the document in the others.
//!
//! Behind an alias, an item names its index if that matters. A rollover during the request then cannot send it to an
//! index that lacks its mapping or its earlier version. A data stream accepts documents only under its own name.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use bytes::Bytes;
use ottla_connect::error::ConnectError;
use ottla_connect_sdk::base::system::now_ms;
use ottla_connect_sdk::clients::egress_policy::path_part;
use ottla_connect_sdk::clients::http::{Pauses, RequestError};
use reqwest::Method;
use serde_json::{Value, json};

use super::bulk::{Batch, Bulk, Item};
use super::document::Version;
use super::layout::{self, Layout, Member, Rollover};
use super::response::{Reply, Verdict};
use super::turns::Turn;

/// Unlike a search, this also finds documents that are not refreshed yet.
const LOOKUP: &str = "/_mget?_source=false&filter_path=docs.found,docs._version,docs.error.type";

/// The most IDs in one lookup.
const LOOKUP_IDS: usize = 2000;

/// How an item reaches its index.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Access {
    /// Under the target's name.
    ByName,
    Direct,
    /// It is not sent, because it conflicts with a document in that index.
    Conflict,
}

/// What the items with the same target, index and access share.
pub struct Route {
    target: usize,
    pub layout: Arc<Layout>,
    member: Option<usize>,
    pub access: Access,
    /// Set if the notation of values depends on it.
    pub mapping: Option<Arc<Value>>,
    /// Why the index cannot be prepared.
    pub failure: Option<Reply>,
}

impl Route {
    pub fn member(&self) -> Option<&Member> {
        self.member.map(|at| &self.layout.members[at])
    }

    pub fn is_to_older_index(&self) -> bool {
        self.member != self.layout.write
    }

    pub fn routing<'a>(&'a self, item: &'a Item) -> Option<&'a str> {
        item.routing
            .as_deref()
            .or_else(|| self.member()?.routing.as_deref())
    }
}

pub struct Place {
    pub route: Arc<Route>,
    stored_version: Option<i64>,
    /// A delete must be repeated, because another index has the ID too, or the write index must learn its version.
    pub is_repeated: bool,
}

impl Place {
    pub fn is_sent(&self) -> bool {
        self.route.failure.is_none() && self.route.access != Access::Conflict
    }

    /// The result of an item that is not sent.
    pub fn reply(&self) -> Reply {
        self.route.failure.clone().unwrap_or_else(|| Reply {
            stored_version: self.stored_version,
            stored_index: self.route.member().map(|member| member.name.clone()),
            ..Reply::new(Verdict::Conflict, RequestError::default())
        })
    }
}

/// A document with an item's ID.
#[derive(Clone, Copy)]
struct Stored {
    member: usize,
    version: i64,
}

/// An item, by its position, and an index that may have its ID.
struct Lookup<'a> {
    at: usize,
    member: usize,
    index: &'a Member,
}

/// By target. `None` for those without an item in the request.
type Layouts = Vec<Option<Result<Arc<Layout>, Reply>>>;

impl Bulk {
    /// Prepares the items' indexes. `retried`: an earlier attempt may have written them.
    pub(super) async fn place(
        &self,
        batch: &Batch,
        items: &[&Item],
        retried: bool,
        turn: &mut Turn,
        pauses: &mut Pauses,
    ) -> Result<Vec<Place>, ConnectError> {
        let mut layouts = self.layouts(batch, items, pauses).await?;
        let has_alias = layouts
            .iter()
            .flatten()
            .flatten()
            .any(|layout| layout.rollover == Rollover::Alias);
        if has_alias && turn.wait().await {
            layouts = self.layouts(batch, items, pauses).await?;
        }
        let stored = self.look_up(items, &layouts, retried, pauses).await?;
        let unknown = Arc::new(Layout::default());
        let (mut routes, mut places) = (HashMap::new(), Vec::with_capacity(items.len()));
        for (item, copies) in items.iter().zip(stored) {
            let target = &batch.targets[item.target];
            let found = layouts[item.target].as_ref().expect("each item's was read");
            let layout = found.as_ref().unwrap_or(&unknown);
            let stored = if item.is_delete() {
                let is_writable = |copy: &&Stored| !layout.members[copy.member].is_read_only;
                copies.iter().find(is_writable).or(copies.first())
            } else {
                copies.last()
            };
            let member = stored.map(|stored| stored.member).or(layout.write);
            let access = self.access(item, layout, stored, target.schema.is_some());
            let route = match routes.entry((item.target, member, access)) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => {
                    let mapping = match found {
                        Ok(_) => {
                            let is_written = access != Access::Conflict;
                            let read = self.indices.mapping(
                                &self.cluster,
                                target,
                                layout,
                                member,
                                is_written,
                            );
                            self.retries.requests.attempt(0, read).await
                        }
                        Err(failure) => Err(failure.clone()),
                    };
                    entry.insert(Arc::new(Route {
                        target: item.target,
                        layout: layout.clone(),
                        member,
                        access,
                        failure: mapping.as_ref().err().cloned(),
                        mapping: mapping.unwrap_or_default(),
                    }))
                }
            };
            places.push(Place {
                route: route.clone(),
                stored_version: stored.map(|stored| stored.version),
                is_repeated: item.is_delete()
                    && (copies.len() > 1
                        || route.is_to_older_index() && self.documents.version_header.is_some()),
            });
        }
        Ok(places)
    }

    /// Whether the item changes the document of its ID, in whichever index that is.
    fn is_change(&self, item: &Item, layout: &Layout) -> bool {
        item.key.is_some()
            && layout.rollover == Rollover::Alias
            && self.documents.data_stream.is_none()
    }

    fn access(
        &self,
        item: &Item,
        layout: &Layout,
        stored: Option<&Stored>,
        has_schema: bool,
    ) -> Access {
        let is_change = self.is_change(item, layout);
        if let Some(stored) = stored {
            // A read-only index would reject a redelivery before it compares versions.
            let is_delivered = match item.version {
                Some(Version::Above(version)) => stored.version >= version,
                Some(Version::AtLeast(_)) => stored.version == item.record.offset,
                None => false,
            };
            if !is_change || is_delivered && layout.members[stored.member].is_read_only {
                return Access::Conflict;
            }
        }
        // The server reports a routing value that contradicts the alias.
        let of_alias = layout
            .members
            .last()
            .and_then(|write| write.routing.as_ref());
        let contradicts = of_alias
            .zip(item.routing.as_ref())
            .is_some_and(|(a, b)| a != b);
        match layout.rollover {
            Rollover::Alias if (is_change || has_schema) && !contradicts => Access::Direct,
            _ => Access::ByName,
        }
    }

    async fn layouts(
        &self,
        batch: &Batch,
        items: &[&Item],
        pauses: &mut Pauses,
    ) -> Result<Layouts, ConnectError> {
        let mut layouts: Layouts = vec![None; batch.targets.len()];
        for item in items {
            let target = &batch.targets[item.target];
            while layouts[item.target].is_none() {
                // A task with a backlog does not ask before each request whether a plain index was deleted.
                let is_urgent = |layout: &Layout| {
                    self.is_change(item, layout)
                        || target.schema.is_some() && !(batch.is_full && layout.has(&target.index))
                };
                let read = self
                    .indices
                    .layout(&self.cluster, &target.index, &is_urgent);
                match self.retries.requests.attempt(0, read).await {
                    Err(failure) if failure.verdict == Verdict::Again => {
                        self.pause(pauses, failure.error).await?
                    }
                    found => layouts[item.target] = Some(found),
                }
            }
        }
        Ok(layouts)
    }

    /// The documents with each item's ID, in the order of their indexes.
    async fn look_up(
        &self,
        items: &[&Item],
        layouts: &Layouts,
        retried: bool,
        pauses: &mut Pauses,
    ) -> Result<Vec<Vec<Stored>>, ConnectError> {
        let (mut wanted, mut deferred, now_ms) = (Vec::new(), Vec::new(), now_ms());
        for (at, item) in items.iter().enumerate() {
            let Some(Ok(layout)) = &layouts[item.target] else {
                continue;
            };
            let members = layout.members.iter().enumerate();
            let mut lookups = members.map(|(member, index)| Lookup { at, member, index });
            if self.is_change(item, layout) {
                // A change goes to the write index anyway, unless an older one has its document.
                if layout.members.last().is_some_and(|last| !last.is_read_only) {
                    deferred.extend(lookups.next_back());
                }
                wanted.extend(lookups);
            } else if layout.rollover != Rollover::None
                && item.id.is_some()
                && (item.may_exist || retried)
            {
                let produced_ms = item.record.timestamp.filter(|time| *time <= now_ms);
                let is_too_old = |member| produced_ms.is_some_and(|ms| layout.predates(member, ms));
                wanted.extend(lookups.filter(|lookup| !is_too_old(lookup.member)));
            }
        }
        let mut stored = vec![Vec::new(); items.len()];
        self.find(items, wanted, &mut stored, pauses).await?;
        deferred.retain(|lookup| !stored[lookup.at].is_empty());
        self.find(items, deferred, &mut stored, pauses).await?;
        Ok(stored)
    }

    /// Adds the documents that exist to `stored`.
    async fn find(
        &self,
        items: &[&Item],
        mut lookups: Vec<Lookup<'_>>,
        stored: &mut [Vec<Stored>],
        pauses: &mut Pauses,
    ) -> Result<(), ConnectError> {
        // Each request then involves few shards.
        lookups.sort_by_key(|lookup| lookup.member);
        for lookups in lookups.chunks(LOOKUP_IDS) {
            let docs = Vec::from_iter(lookups.iter().map(|&Lookup { at, index, .. }| {
                let routing = items[at].routing.as_deref().or(index.routing.as_deref());
                address(&index.name, items[at], routing)
            }));
            let found = self.get_all(LOOKUP, docs, pauses).await?;
            for (&Lookup { at, member, index }, doc) in lookups.iter().zip(found) {
                if doc["found"] == true {
                    let version = doc["_version"].as_i64().unwrap_or_default();
                    stored[at].push(Stored { member, version });
                } else if doc["found"] != false
                    && doc["error"]["type"] != "index_not_found_exception"
                {
                    self.indices.warn(format!(
                        "cannot look for documents in {}, so they may be duplicated after a rollover. Open the index, \
                         and allow the connector to read it (_mget)",
                        index.name
                    ));
                }
            }
        }
        Ok(())
    }

    /// What was written directly to an index must be written again if the index has left its alias meanwhile.
    pub(super) async fn confirm(
        &self,
        batch: &Batch,
        places: &[Place],
        replies: &mut [Reply],
        pauses: &mut Pauses,
    ) -> Result<(), ConnectError> {
        let has_older = places.iter().any(|place| place.route.is_to_older_index());
        let mut described = HashMap::new();
        for (place, reply) in places.iter().zip(replies) {
            let is_direct = place.is_sent() && place.route.access == Access::Direct;
            let Some(member) = place.route.member().filter(|_| is_direct) else {
                continue;
            };
            let (index, alias) = (&member.name, &batch.targets[place.route.target].index);
            let name = if has_older { alias } else { index };
            if let Entry::Vacant(entry) = described.entry(name) {
                let path = format!("/{}?local=true&{}", path_part(name), layout::QUERY);
                let answer = self.read(Method::GET, &path, Bytes::new(), pauses).await?;
                let found: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
                entry.insert((answer.is_success() || answer.status == 404).then_some(found));
            }
            if described[name]
                .as_ref()
                .is_some_and(|found| found[index]["aliases"][alias].is_null())
            {
                *reply = Reply::new(
                    Verdict::Again,
                    RequestError::new(format!("index {index} has left the alias {alias}")),
                );
            }
        }
        Ok(())
    }
}

/// An entry of an `_mget` request.
pub fn address(index: &str, item: &Item, routing: Option<&str>) -> Value {
    let mut doc = json!({"_index": index, "_id": item.id});
    if let Some(routing) = routing {
        doc["routing"] = routing.into();
    }
    doc
}
