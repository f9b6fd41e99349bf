//! Splits each topic into consecutive ranges, one per subscriber.

use super::{Assignment, Subscriber, TopicInfo};

pub(super) fn assign(topics: &[TopicInfo], members: &[Subscriber<'_>]) -> Vec<Assignment> {
    // Static members come first, by instance id, so that they keep their ranges when they restart.
    let mut order: Vec<usize> = (0..members.len()).collect();
    order.sort_by_key(|&m| (members[m].instance_id.is_none(), members[m].instance_id));
    let mut counts = vec![0; topics.len()];
    for &topic in members.iter().flat_map(|member| member.topics.iter()) {
        counts[topic] += 1;
    }
    let mut ranks = vec![0; topics.len()];
    let mut assignments = vec![Assignment::new(); members.len()];
    for member in order {
        for &topic in members[member].topics.iter() {
            let TopicInfo { id, partitions } = topics[topic];
            let (share, extra) = (partitions / counts[topic], partitions % counts[topic]);
            let start = |rank: i32| rank * share + rank.min(extra);
            let range = start(ranks[topic])..start(ranks[topic] + 1);
            assignments[member].extend(range.map(|index| (id, index)));
            ranks[topic] += 1;
        }
    }
    assignments
}
