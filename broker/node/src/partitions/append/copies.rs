//! How many replicas must have a batch for `min.insync.replicas`.

use crate::metadata::{Metadata, replicas};
use crate::partitions::topics::Replica;

/// How many replicas must have a record before acks=all is answered, where that is more than the majority that has
/// every committed record; 0 otherwise. `None`: fewer are in sync. As in Kafka 4, no more are asked for than the
/// partition has.
pub(super) fn copies_beyond_majority(
    metadata: &Metadata,
    replica: &Replica,
    min_insync_replicas: usize,
) -> Option<usize> {
    let image = metadata.current();
    let group = image.group(replica.group.id)?;
    let voters = replica.group.fewest_voters();
    let replicas = group.members.len().min(group.home().len().max(voters));
    let asked = copies_asked(replicas, voters, min_insync_replicas);
    if asked == 0 {
        return Some(0);
    }
    let in_sync = replicas::in_sync(&image, &replica.group, metadata.max_lag());
    (in_sync.len() >= asked).then_some(asked)
}

/// The same, whoever is in sync. While a group moves, `replicas` is what it had or will have, whichever is less. After a
/// recovery it has fewer `voters` than that.
fn copies_asked(replicas: usize, voters: usize, min_insync_replicas: usize) -> usize {
    let asked = min_insync_replicas.min(replicas);
    match asked > replicas.min(voters) / 2 + 1 {
        true => asked,
        false => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_copies_than_a_majority_are_asked_for_where_there_are_any() {
        for (replicas, min_insync_replicas, expected) in [
            (1, 2, 0),
            (3, 2, 0),
            (3, 3, 3),
            (3, 5, 3),
            (5, 3, 0),
            (5, 4, 4),
        ] {
            let asked = copies_asked(replicas, replicas, min_insync_replicas);
            assert_eq!(asked, expected, "{min_insync_replicas} of {replicas}");
        }
    }
}
