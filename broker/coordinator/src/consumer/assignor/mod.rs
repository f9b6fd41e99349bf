//! The server-side assignors. Those of consumer groups give every partition of a subscribed topic to exactly one of its subscribers.

mod range;
mod simple;
mod uniform;

use std::rc::Rc;

use super::{Assignment, TopicInfo};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Assignor {
    /// Balances the number of partitions per member, and moves as few as possible.
    Uniform,
    /// Gives each member the same range of partitions in topics of equal size and subscribers.
    Range,
    /// For share groups, whose members may have the same partitions.
    Simple,
}

/// A member as an assignor sees it. Members come in the order of their ids.
pub(super) struct Subscriber<'a> {
    pub(super) instance_id: Option<&'a str>,
    /// Indexes into the list of topics, ascending. Members with the same subscription share them.
    pub(super) topics: Rc<[usize]>,
    pub(super) previous: &'a Assignment,
}

impl Assignor {
    pub fn name(self) -> &'static str {
        match self {
            Assignor::Uniform => "uniform",
            Assignor::Range => "range",
            Assignor::Simple => "simple",
        }
    }

    pub fn from_name(name: &str) -> Option<Assignor> {
        let all = [Assignor::Uniform, Assignor::Range];
        all.into_iter().find(|assignor| assignor.name() == name)
    }

    /// The assignments, in the order of the members.
    pub(super) fn assign(
        self,
        topics: &[TopicInfo],
        members: &[Subscriber<'_>],
    ) -> Vec<Assignment> {
        match self {
            Assignor::Uniform => uniform::assign(topics, members),
            Assignor::Range => range::assign(topics, members),
            Assignor::Simple => simple::assign(topics, members),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;
    use uuid::Uuid;

    use super::*;

    fn topics(sizes: &[i32]) -> Vec<TopicInfo> {
        let topic = |(id, &partitions)| TopicInfo {
            id: Uuid::from_u128(id),
            partitions,
        };
        (0..).zip(sizes).map(topic).collect()
    }

    /// Checks that each subscribed partition goes to one subscriber. Members beyond `previous` are new.
    fn assign(
        assignor: Assignor,
        topics: &[TopicInfo],
        subscriptions: &[BTreeSet<usize>],
        previous: &[Assignment],
    ) -> Vec<Assignment> {
        let none = Assignment::new();
        let members = subscriptions
            .iter()
            .enumerate()
            .map(|(i, topics)| Subscriber {
                instance_id: None,
                topics: topics.iter().copied().collect(),
                previous: previous.get(i).unwrap_or(&none),
            });
        let result = assignor.assign(topics, &members.collect::<Vec<_>>());
        let subscribed: BTreeSet<_> = subscriptions.iter().flatten().collect();
        let partitions = |&t: &usize| (0..topics[t].partitions).map(move |p| (topics[t].id, p));
        let mut given: Vec<_> = result.iter().flatten().copied().collect();
        given.sort();
        assert!(subscribed.into_iter().flat_map(partitions).eq(given));
        for (assignment, subscription) in result.iter().zip(subscriptions) {
            assert!(
                assignment
                    .iter()
                    .all(|(id, _)| subscription.contains(&(id.as_u128() as usize)))
            );
        }
        result
    }

    fn moved(before: &[Assignment], after: &[Assignment]) -> usize {
        let lost = |(a, b): (&Assignment, &Assignment)| a.difference(b).count();
        before.iter().zip(after).map(lost).sum()
    }

    #[test]
    fn range_aligns_topics_and_puts_static_members_first() {
        let (topics, none) = (topics(&[5, 5]), Assignment::new());
        let members = [None, Some("b"), Some("a")].map(|instance_id| Subscriber {
            instance_id,
            topics: [0, 1].into(),
            previous: &none,
        });
        let indexes = |a: &Assignment| a.iter().map(|(_, index)| *index).collect::<Vec<_>>();
        let result = Assignor::Range.assign(&topics, &members);
        let result: Vec<_> = result.iter().map(indexes).collect();
        assert_eq!(result, [vec![4, 4], vec![2, 3, 2, 3], vec![0, 1, 0, 1]]);
    }

    #[test]
    fn a_thousand_members_share_ten_thousand_partitions() {
        let topics = topics(&[500; 20]);
        let all = vec![(0..20).collect::<BTreeSet<_>>(); 1000];
        let alone = assign(Assignor::Uniform, &topics, &all[..1], &[]);
        let shared = assign(Assignor::Uniform, &topics, &all, &alone);
        assert!(shared.iter().all(|assignment| assignment.len() == 10));
        let fewer = assign(Assignor::Uniform, &topics, &all[1..], &shared[1..]);
        assert_eq!(moved(&shared[1..], &fewer), 0);
        let mixed: Vec<_> = (0..1000).map(|i| [i % 20, i % 7].into()).collect();
        assign(Assignor::Uniform, &topics, &mixed, &shared);
        assign(Assignor::Range, &topics, &all, &shared);
    }

    proptest! {
        #[test]
        fn no_single_move_improves_a_uniform_assignment(
            sizes in vec(0..12, 4),
            earlier in vec(btree_set(0usize..4, 0..4), 0..6),
            subscriptions in vec(btree_set(0usize..4, 0..4), 0..8),
        ) {
            let previous = assign(Assignor::Range, &topics(&[6; 5]), &earlier, &[]);
            let topics = topics(&sizes);
            let result = assign(Assignor::Uniform, &topics, &subscriptions, &previous);
            for giver in &result {
                for (taker, wanted) in result.iter().zip(&subscriptions) {
                    let can_give = giver.iter().any(|(id, _)| wanted.contains(&(id.as_u128() as usize)));
                    prop_assert!(!can_give || giver.len() <= taker.len() + 1);
                }
            }
            prop_assert_eq!(&assign(Assignor::Uniform, &topics, &subscriptions, &result), &result);
        }

        #[test]
        fn joining_members_take_no_more_than_balance_needs(
            sizes in vec(1..30, 3), old in 1usize..8, new in 1usize..4,
        ) {
            let (topics, all) = (topics(&sizes), vec![BTreeSet::from([0, 1, 2]); old + new]);
            let before = assign(Assignor::Uniform, &topics, &all[..old], &[]);
            let after = assign(Assignor::Uniform, &topics, &all, &before);
            let total = sizes.iter().sum::<i32>() as usize;
            let (share, extra) = (total / all.len(), total % all.len());
            prop_assert_eq!(moved(&before, &after), new * share + extra.saturating_sub(old));
        }
    }
}
