//! What the checkpoints say about each partition.
//!
//! Every checkpoint can *accuse*: the manifests that it names must exist. Only a *trusted* one can *vouch* for the end
//! of a chain. It is trusted if it is validly signed with the strongest scheme that the auditor has a key for, so that
//! the holder of a retired HMAC secret cannot forge one. Without keys, only the topic is trusted if it is given.

use std::collections::BTreeMap;

use ottla_connect::audit::{Checkpoint, Fault, Head, Scheme};

use super::check::Policy;

/// A checkpoint that is dated further ahead than this says nothing about the present.
const CLOCK_SKEW_MS: i64 = 300_000;

pub type Partition = (String, i32);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    Bucket,
    Topic,
}

#[derive(Default)]
pub struct Evidence {
    pub partitions: BTreeMap<Partition, Attested>,
    /// By connector.
    pub subscriptions: BTreeMap<String, Subscription>,
    /// Whether some signatures were not checked.
    pub unchecked_signatures: bool,
}

/// The topics in a connector's newest trusted checkpoint, with their partition counts.
pub struct Subscription {
    pub time_ms: i64,
    pub topics: BTreeMap<String, i32>,
}

#[derive(Default)]
pub struct Attested {
    pub connector: Option<String>,
    /// By sequence number and hash: the time of a checkpoint that names this manifest, and the offset after it.
    manifests: BTreeMap<(u64, String), (i64, i64)>,
    /// The time and next offset in the newest trusted checkpoint.
    pub newest: Option<(i64, i64)>,
    /// The length of the longest chain in a trusted checkpoint.
    pub vouched: u64,
    /// The same for the checkpoint topic; `None` if it has no trusted checkpoint of this partition.
    pub vouched_by_topic: Option<u64>,
    /// The heads that are older than the retention period, by the length of their chain.
    expired: BTreeMap<u64, Expiry>,
}

/// The chain up to a head may be missing.
#[derive(Clone, Copy)]
pub struct Expiry {
    pub next_offset: i64,
    pub written_ms: i64,
    pub is_trusted: bool,
}

impl Evidence {
    /// `Err` if the signature is damage. The checkpoint then counts for nothing.
    pub fn add(
        &mut self,
        checkpoint: &Checkpoint,
        origin: Origin,
        policy: &Policy,
    ) -> Result<(), Fault> {
        let verified = match policy.verifier() {
            Some(keys) => checkpoint.check_signature(keys),
            None => {
                self.unchecked_signatures |= !checkpoint.signature.is_empty();
                Ok(())
            }
        };
        let is_valid = match verified {
            Ok(()) => true,
            // The topic outlives keys, and unsigned periods, of which the bucket has no trace left.
            Err(Fault::Unsigned | Fault::UnknownKey(_)) if origin == Origin::Topic => false,
            Err(Fault::Unsigned) if policy.allows_unsigned_start => false,
            Err(fault) => return Err(fault),
        };
        let is_only_topic_trusted = policy.verifier().is_none() && policy.topic.is_some();
        let is_trusted = is_valid
            && (origin == Origin::Topic || !is_only_topic_trusted)
            && Scheme::of(&checkpoint.algorithm) >= policy.keys.strongest()
            && checkpoint.time_ms <= policy.now_ms + CLOCK_SKEW_MS;
        let known = self.subscriptions.get(&checkpoint.connector);
        if is_trusted && known.is_none_or(|known| known.time_ms < checkpoint.time_ms) {
            let subscription = Subscription {
                time_ms: checkpoint.time_ms,
                topics: checkpoint.topics.clone(),
            };
            let connector = checkpoint.connector.clone();
            self.subscriptions.insert(connector, subscription);
        }
        let expired_ms = expired_ms(checkpoint, policy).filter(|_| is_valid);
        for head in &checkpoint.heads {
            let partition = (head.topic.clone(), head.partition);
            let attested = self.partitions.entry(partition).or_default();
            attested.require(head, checkpoint.time_ms);
            if is_trusted {
                attested.vouch(head, checkpoint, origin);
            }
            if expired_ms.is_some_and(|limit| head.written_ms <= limit) {
                attested.expire(head, is_trusted);
            }
        }
        Ok(())
    }
}

/// Manifests written by this time may have expired.
///
/// A lifecycle rule expires old checkpoints too, so the oldest one that is left can be an interval younger than the
/// retention period. The allowance for that is capped, lest a long interval excuse recent deletions.
fn expired_ms(checkpoint: &Checkpoint, policy: &Policy) -> Option<i64> {
    let retention = policy.retention_ms?;
    let allowance = checkpoint.interval_ms.saturating_mul(2);
    Some(policy.now_ms - retention + allowance.clamp(0, retention / 10))
}

impl Attested {
    fn require(&mut self, head: &Head, time_ms: i64) {
        if let Some(sequence) = head.manifests.checked_sub(1) {
            let entry = self.manifests.entry((sequence, head.sha256.clone()));
            entry.or_insert((time_ms, head.next_offset));
        }
    }

    fn vouch(&mut self, head: &Head, checkpoint: &Checkpoint, origin: Origin) {
        let newest = Some((checkpoint.time_ms, head.next_offset));
        if newest > self.newest {
            self.newest = newest;
            self.connector = Some(checkpoint.connector.clone());
        }
        self.vouched = self.vouched.max(head.manifests);
        if origin == Origin::Topic {
            self.vouched_by_topic = self.vouched_by_topic.max(Some(head.manifests));
        }
    }

    fn expire(&mut self, head: &Head, is_trusted: bool) {
        let known = self.expired.get(&head.manifests);
        if known.is_none_or(|known| !known.is_trusted) {
            let expiry = Expiry {
                next_offset: head.next_offset,
                written_ms: head.written_ms,
                is_trusted,
            };
            self.expired.insert(head.manifests, expiry);
        }
    }

    /// How many manifests at the start of the chain may have expired, with their objects.
    pub fn expirable(&self) -> u64 {
        self.expired.keys().next_back().copied().unwrap_or(0)
    }

    /// The oldest head that shows this many manifests to have expired, preferring trusted ones.
    pub fn expiry(&self, manifests: u64) -> Option<Expiry> {
        let covering = self.expired.range(manifests..).map(|(_, expiry)| *expiry);
        covering.min_by_key(|expiry| !expiry.is_trusted)
    }

    /// A checkpoint's time and hash for this manifest, if that hash is not `found`.
    pub fn contradicts(&self, sequence: u64, found: &str) -> Option<(i64, &str)> {
        let from = self.manifests.range((sequence, String::new())..);
        from.take_while(|((at, _), _)| *at == sequence)
            .find(|((_, hash), _)| hash != found)
            .map(|((_, hash), (time_ms, _))| (*time_ms, hash.as_str()))
    }

    /// The time and next offset of the furthest checkpoint, if it names this manifest or a later one.
    pub fn reaches(&self, sequence: u64) -> Option<(i64, i64)> {
        let ((last, _), found) = self.manifests.last_key_value()?;
        (*last >= sequence).then_some(*found)
    }
}
