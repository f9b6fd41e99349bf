//! Balances the number of partitions per member.
//!
//! Members keep their partitions, and each free partition goes to the subscriber that has the fewest. Partitions then
//! move from the members with the most to those with the fewest, until no move narrows a gap.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::{Assignment, Subscriber, TopicInfo};

/// A member's number of partitions, and its index.
type Load = (usize, usize);

/// The members that have the same subscription. Most groups have one class.
struct Class<'a> {
    topics: &'a [usize],
    members: BTreeSet<Load>,
}

#[derive(Default)]
struct Share {
    class: usize,
    count: usize,
    /// Partition indexes by topic. No list is empty.
    topics: BTreeMap<usize, Vec<i32>>,
}

struct Balance<'a> {
    classes: Vec<Class<'a>>,
    shares: Vec<Share>,
}

pub(super) fn assign(topics: &[TopicInfo], members: &[Subscriber<'_>]) -> Vec<Assignment> {
    let mut balance = Balance::new(members);
    let indexes: HashMap<_, _> = topics.iter().map(|t| t.id).zip(0..).collect();
    let all_free = |topic: &TopicInfo| vec![true; topic.partitions as usize];
    let mut free: Vec<Vec<bool>> = topics.iter().map(all_free).collect();
    for (member, subscriber) in members.iter().enumerate() {
        for (id, partition) in subscriber.previous {
            if let Some(&topic) = indexes.get(id)
                && subscriber.topics.binary_search(&topic).is_ok()
                && (free[topic].get_mut(*partition as usize)).is_some_and(std::mem::take)
            {
                balance.give(member, topic, *partition);
            }
        }
    }
    balance.give_free(&free);
    while balance.level() {}
    let assignment = |share: Share| {
        let held = share.topics.into_iter();
        held.flat_map(|(t, indexes)| indexes.into_iter().map(move |index| (topics[t].id, index)))
            .collect()
    };
    balance.shares.into_iter().map(assignment).collect()
}

impl<'a> Balance<'a> {
    fn new(members: &'a [Subscriber<'_>]) -> Self {
        let (mut classes, mut shares) = (Vec::new(), Vec::new());
        let mut known: HashMap<&[usize], usize> = HashMap::new();
        for (member, Subscriber { topics, .. }) in members.iter().enumerate() {
            let class = *known.entry(&topics[..]).or_insert(classes.len());
            if class == classes.len() {
                let members = BTreeSet::new();
                classes.push(Class { topics, members });
            }
            classes[class].members.insert((0, member));
            shares.push(Share {
                class,
                ..Share::default()
            });
        }
        Balance { classes, shares }
    }

    fn set_count(&mut self, member: usize, count: usize) {
        let share = &mut self.shares[member];
        let loads = &mut self.classes[share.class].members;
        loads.remove(&(share.count, member));
        loads.insert((count, member));
        share.count = count;
    }

    fn give(&mut self, member: usize, topic: usize, partition: i32) {
        let held = self.shares[member].topics.entry(topic).or_default();
        held.push(partition);
        self.set_count(member, self.shares[member].count + 1);
    }

    fn take(&mut self, member: usize, topic: usize) -> i32 {
        let topics = &mut self.shares[member].topics;
        let held = topics.get_mut(&topic).expect("the giver holds the topic");
        let partition = held.pop().expect("no list is empty");
        if held.is_empty() {
            topics.remove(&topic);
        }
        self.set_count(member, self.shares[member].count - 1);
        partition
    }

    /// Topics with few subscribers go first, because they leave the least choice.
    fn give_free(&mut self, free: &[Vec<bool>]) {
        let mut subscribers = vec![(0, Vec::new()); free.len()];
        for (index, class) in self.classes.iter().enumerate() {
            for &topic in class.topics {
                subscribers[topic].0 += class.members.len();
                subscribers[topic].1.push(index);
            }
        }
        let mut order: Vec<usize> = (0..free.len()).collect();
        order.sort_by_key(|&topic| subscribers[topic].0);
        for topic in order {
            for (partition, _) in (0..).zip(&free[topic]).filter(|(_, is_free)| **is_free) {
                let classes = subscribers[topic].1.iter();
                let lightest = classes
                    .filter_map(|&c| self.classes[c].members.first())
                    .min();
                if let Some(&(_, member)) = lightest {
                    self.give(member, topic, partition);
                }
            }
        }
    }

    /// Lets each member give partitions away, always the one that has the most. Returns whether any moved.
    fn level(&mut self) -> bool {
        let mut givers: BTreeSet<Load> = self.shares.iter().map(|s| s.count).zip(0..).collect();
        let mut has_moved = false;
        while let Some((count, giver)) = givers.pop_last() {
            if let Some(((taker_count, taker), topic)) = self.taker(giver) {
                let partition = self.take(giver, topic);
                self.give(taker, topic, partition);
                givers.remove(&(taker_count, taker));
                givers.extend([(count - 1, giver), (taker_count + 1, taker)]);
                has_moved = true;
            }
        }
        has_moved
    }

    /// The member with the fewest partitions, at least two fewer than the giver, that can take one; and of which topic.
    fn taker(&self, giver: usize) -> Option<(Load, usize)> {
        let Share { count, topics, .. } = &self.shares[giver];
        let mut best: Option<(Load, usize)> = None;
        for class in &self.classes {
            let lightest = *class.members.first()?;
            if lightest.0 + 2 > *count || best.is_some_and(|(best, _)| best < lightest) {
                continue;
            }
            let common = match topics.len() < class.topics.len() {
                true => topics
                    .keys()
                    .find(|t| class.topics.binary_search(t).is_ok()),
                false => class.topics.iter().find(|t| topics.contains_key(t)),
            };
            best = common.map(|&topic| (lightest, topic)).or(best);
        }
        best
    }
}
