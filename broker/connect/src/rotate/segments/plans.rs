//! Closed segments: planned, made durable, then uploaded or withdrawn.

use std::collections::VecDeque;

use super::metadata::{planned_max, with_keys};
use super::{ChainEnd, Closed, Metadata, Planner, Segments};
use crate::audit::Link;
use crate::rotate::Commit;

/// Names a plan for [`Segments::durable`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    last: i64,
    chain: ChainEnd,
}

impl<T> Segments<T> {
    /// In offset order. The first starts at the committed offset.
    pub fn closed(&self) -> &VecDeque<Closed<T>> {
        &self.closed
    }

    /// How many of [`Segments::closed`] are in the plan.
    pub fn planned(&self) -> usize {
        self.planned
    }

    /// Adds closed segments to the plan, as far as it has room.
    pub fn plan(&mut self) {
        self.plan_with(None);
    }

    /// As [`Segments::plan`]. The plan then has these keys: text without a comma, of at most
    /// [`KEYS_BYTES_MAX`](super::KEYS_BYTES_MAX) bytes. An inherited plan keeps its own until a segment is added.
    pub fn plan_with(&mut self, keys: Option<&str>) {
        let planned = self.closed.len().min(planned_max(keys));
        if self.kept.is_none() && planned > self.planned {
            self.planned = planned;
            self.keys = keys.map(str::to_owned);
        }
    }

    /// Takes the newest segment out of the plan if this task planned it and `unsent` confirms, given its index in
    /// [`Segments::closed`], that none of its uploads has reached the bucket or ever will.
    pub fn withdraw(&mut self, unsent: impl FnOnce(usize) -> bool) -> bool {
        let Some(index) = self.planned.checked_sub(1) else {
            return false;
        };
        let segment = &self.closed[index];
        if segment.planner != Planner::ThisTask || !unsent(index) {
            return false;
        }
        self.planned = index;
        self.durable = self.durable.min(segment.plan.first - 1);
        true
    }

    /// What to commit.
    pub fn commit(&self) -> (Commit, Version) {
        let planned = self.closed.range(..self.planned).map(|closed| closed.plan);
        let segments: Vec<_> = planned.chain(self.inherited.iter().copied()).collect();
        let version = Version {
            last: segments.last().map_or(self.durable, |segment| segment.last),
            chain: self.chain,
        };
        if let Some(kept) = &self.kept {
            return (kept.clone(), version);
        }
        let metadata = Metadata {
            origin: self.origin,
            chain: self.chain,
            segments,
            first_format: None,
        };
        let first = self.closed.front().map(|closed| closed.plan.first);
        let mut commit = metadata.encode(first.unwrap_or(self.open.first));
        if let Some(keys) = self.keys.as_ref().filter(|_| !metadata.segments.is_empty()) {
            commit.metadata = with_keys(keys, &commit.metadata);
        }
        (commit, version)
    }

    /// The last [`Segments::commit`] is durable, and nothing was withdrawn since.
    pub fn durable(&mut self, version: Version) {
        if version.chain == self.chain {
            self.durable = version.last;
        }
    }

    /// The segment at this index of [`Segments::closed`], if it may be uploaded.
    pub fn uploadable(&mut self, index: usize) -> Option<&mut Closed<T>> {
        let (segment, durable) = (self.closed.get_mut(index), self.durable);
        segment.filter(|segment| segment.plan.last <= durable)
    }

    /// Of the first closed segment's manifest.
    pub fn chain(&self) -> ChainEnd {
        self.chain
    }

    /// Continues the manifest chain at another link. Uploads wait until a plan with it is durable.
    pub fn relink(&mut self, chain: ChainEnd) {
        self.chain = chain;
        self.durable = -1;
    }

    /// The first closed segment is in the bucket, and so is its manifest with this hash, if there is a chain. Panics
    /// if it was not uploadable.
    pub fn uploaded(&mut self, manifest: Option<[u8; 32]>) {
        assert!(self.uploadable(0).is_some(), "uploaded before its plan");
        self.closed.pop_front();
        self.planned -= 1;
        self.kept = None;
        if manifest.is_some() {
            self.chain.link = Link {
                sequence: self.chain.link.sequence + 1,
                previous: manifest,
            };
        }
        self.skip_passed();
    }
}
