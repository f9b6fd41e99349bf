//! Finds the objects of a partition. The index in its backup is out of date: since then, its first objects and pages may
//! have been deleted or rewritten, and newer objects uploaded.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use futures_util::{StreamExt, stream};
use ottla_raft::EpochStart;
use ottla_tier::{Home, Object, ObjectName, Reader, RemoteError, Stamp, describe};
use uuid::Uuid;

const REQUESTS_AT_ONCE: usize = 8;

/// What the backup says about a partition.
#[derive(Default)]
pub struct Known {
    pub offsets: Range<i64>,
    /// Records after `offsets` have at least this one.
    pub leader_epoch: i64,
    pub epochs: Vec<EpochStart>,
    /// The root of the index.
    pub objects: Vec<Object>,
}

/// A data object, with the leader epochs of its batches.
#[derive(Clone)]
pub struct Piece {
    pub object: Object,
    pub epochs: Vec<EpochStart>,
    /// It stays in the index, so that readers get an error and do not skip its offsets.
    pub is_missing: bool,
}

#[derive(Default)]
pub struct Found {
    /// Without a gap. The first is not missing.
    pub pieces: Vec<Piece>,
    /// The highest version in the name of any object.
    pub version: u64,
    /// Why objects that the backup does not know were left out.
    pub corrupt: Vec<RemoteError>,
    /// The data objects with live offsets that are not among the pieces, such as those of a lost history.
    pub left_out: Vec<Stamp>,
}

/// Where to look.
pub struct Search<'a> {
    pub reader: &'a Reader,
    /// The cluster that is restored.
    pub cluster: &'a str,
    /// The topics that have objects under its name.
    pub topics: BTreeSet<Uuid>,
    /// The clusters with its id, which it may have been restored from.
    pub relatives: Vec<Arc<str>>,
}

impl Search<'_> {
    pub async fn find(&self, home: Home, known: &Known) -> Result<Found, RemoteError> {
        let (mut indexed, lost_pages) = self.expand(home, known).await?;
        let stamps = indexed
            .values()
            .chain(&lost_pages)
            .map(|o| &*o.stamp.cluster);
        let mut clusters = BTreeSet::from_iter(stamps.map(str::to_owned));
        clusters.extend(
            self.topics
                .contains(&home.topic_id)
                .then(|| self.cluster.to_owned()),
        );
        if !lost_pages.is_empty() {
            clusters.extend(self.relatives.iter().map(ToString::to_string));
        }
        let (bucket, mut found) = (self.reader.bucket(), Found::default());
        let (mut pieces, mut unknown) = (Vec::new(), Vec::new());
        for cluster in &clusters {
            for listed in bucket.list(&home.directory(cluster)).await? {
                let Some(name) = ObjectName::parse(home, &listed.key) else {
                    continue;
                };
                found.version = found.version.max(name.stamp.version);
                // Another cluster's object counts only if this one may have inherited it.
                let lists = |page: &Object| {
                    page.start_offset < name.end_offset && name.end_offset <= page.end_offset
                };
                let is_ours = cluster == self.cluster || lost_pages.iter().any(lists);
                if let Some(object) = indexed.remove(&listed.key) {
                    let is_missing = object.size_bytes != listed.size_bytes;
                    pieces.push(known.piece(object, is_missing));
                } else if is_ours && !name.is_page && name.end_offset > known.offsets.start {
                    unknown.push(name);
                }
            }
        }
        pieces.extend(
            indexed
                .into_values()
                .map(|object| known.piece(object, true)),
        );
        let described = stream::iter(&unknown).map(|name| describe(bucket, home, name));
        let mut described = described.buffered(REQUESTS_AT_ONCE);
        while let Some(result) = described.next().await {
            match result {
                Ok((object, epochs)) if known.admits(&object, &epochs) => pieces.push(Piece {
                    object,
                    epochs,
                    is_missing: false,
                }),
                Ok(_) | Err(RemoteError::Missing(_)) => {}
                Err(error @ RemoteError::Corrupt { .. }) => found.corrupt.push(error),
                Err(error) => return Err(error),
            }
        }
        found.pieces = chain(&pieces);
        let used = BTreeSet::from_iter(found.pieces.iter().map(|piece| piece.object.stamp.nonce));
        let left_out = unknown
            .iter()
            .filter(|name| !used.contains(&name.stamp.nonce));
        found.left_out = left_out.map(|name| name.stamp.clone()).collect();
        Ok(found)
    }

    /// The live data objects of the backup's index by key, and its pages that cannot be read.
    async fn expand(
        &self,
        home: Home,
        known: &Known,
    ) -> Result<(BTreeMap<String, Object>, Vec<Object>), RemoteError> {
        let (mut level, mut data, mut lost) = (known.objects.clone(), BTreeMap::new(), Vec::new());
        while !level.is_empty() {
            let live = level
                .drain(..)
                .filter(|o| o.end_offset > known.offsets.start);
            let (pages, objects): (Vec<_>, Vec<_>) = live.partition(Object::is_page);
            data.extend(objects.into_iter().map(|object| (object.key(home), object)));
            let read = |page| async move { (self.reader.page(home, &page).await, page) };
            let mut pages = stream::iter(pages).map(read).buffered(REQUESTS_AT_ONCE);
            while let Some((entries, page)) = pages.next().await {
                match entries {
                    Ok(entries) => level.extend(entries),
                    Err(error @ RemoteError::Unavailable(_)) => return Err(error),
                    Err(_) => lost.push(page),
                }
            }
        }
        Ok((data, lost))
    }
}

/// The epochs that overlap these offsets. The first may begin before them.
fn epochs_in(epochs: &[EpochStart], offsets: Range<i64>) -> &[EpochStart] {
    let from = epochs.partition_point(|e| e.start_offset <= offsets.start);
    let to = epochs.partition_point(|e| e.start_offset < offsets.end);
    epochs.get(from.saturating_sub(1)..to).unwrap_or_default()
}

fn epoch_at(epochs: &[EpochStart], offset: i64) -> Option<i32> {
    let next = epochs.partition_point(|e| e.start_offset <= offset);
    Some(epochs[next.checked_sub(1)?].epoch)
}

impl Known {
    fn piece(&self, object: Object, is_missing: bool) -> Piece {
        let epochs = epochs_in(&self.epochs, object.start_offset..object.end_offset).to_vec();
        Piece {
            object,
            epochs,
            is_missing,
        }
    }

    /// Whether an object belongs to the backup's history, and not to one that a recovery has lost or a copy has begun.
    /// As in Raft, logs with the same epoch at an offset are the same up to there.
    fn admits(&self, object: &Object, epochs: &[EpochStart]) -> bool {
        let offsets = object.start_offset.max(self.offsets.start)..object.end_offset;
        let changes = epochs
            .iter()
            .chain(epochs_in(&self.epochs, offsets.clone()));
        let checked = changes
            .map(|e| e.start_offset)
            .chain([offsets.start, self.offsets.end]);
        checked.filter(|at| offsets.contains(at)).all(|at| {
            epoch_at(epochs, at).is_none_or(|epoch| match at < self.offsets.end {
                true => epoch_at(&self.epochs, at).is_none_or(|known| known == epoch),
                false => i64::from(epoch) >= self.leader_epoch,
            })
        })
    }
}

impl Piece {
    /// The newest history first, then the longest, then the latest upload.
    fn rank(&self) -> impl Ord {
        let (object, last_epoch) = (&self.object, self.epochs.last().map(|e| e.epoch));
        (
            last_epoch,
            object.end_offset,
            !self.is_missing,
            object.stamp.leader_epoch,
            object.stamp.version,
        )
    }

    fn can_precede(&self, next: &Piece) -> bool {
        let epochs = self.epochs.last().zip(next.epochs.first());
        epochs.is_none_or(|(last, first)| last.epoch <= first.epoch)
    }

    /// Stands for unknown objects between `start_offset` and this one.
    fn hole_from(&self, start_offset: i64) -> Piece {
        let mut object = self.object.clone();
        (object.start_offset, object.end_offset) = (start_offset, object.start_offset);
        (object.stamp.nonce, object.record_bytes) = (Uuid::new_v4().as_u64_pair().1, 0);
        Piece {
            object,
            epochs: Vec::new(),
            is_missing: true,
        }
    }
}

/// Links objects backwards from the newest. An upload that was never committed can end anywhere, but it starts where a
/// committed object ends, so no choice leads to a dead end.
fn chain(pieces: &[Piece]) -> Vec<Piece> {
    let mut by_end: BTreeMap<i64, Vec<&Piece>> = BTreeMap::new();
    for piece in pieces {
        by_end
            .entry(piece.object.end_offset)
            .or_default()
            .push(piece);
    }
    let (mut chain, mut next) = (Vec::new(), pieces.iter().max_by_key(|piece| piece.rank()));
    while let Some(piece) = next {
        chain.push(piece.clone());
        let start = piece.object.start_offset;
        next = by_end.range(..=start).rev().find_map(|(_, pieces)| {
            let fitting = pieces
                .iter()
                .copied()
                .filter(|p| p.can_precede(piece) && p.object.start_offset < start);
            fitting.max_by_key(|piece| piece.rank())
        });
        if let Some(end) = next.map(|p| p.object.end_offset).filter(|end| *end < start) {
            // A rewritten object begins at the log start offset. What lies before it is not swept yet.
            if by_end[&piece.object.end_offset]
                .iter()
                .any(|p| p.object.start_offset < start)
            {
                break;
            }
            chain.push(piece.hole_from(end));
        }
    }
    // Retention deletes from the start, so these offsets are no hole.
    chain
        .into_iter()
        .rev()
        .skip_while(|piece| piece.is_missing)
        .collect()
}
