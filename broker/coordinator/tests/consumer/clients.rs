//! Consumers of both protocols that act as real ones do, one step at a time.

use std::collections::BTreeSet;

use bytes::Bytes;
use ottla_coordinator::*;

use super::bench::{
    Bench, beat, classic_beat, classic_join, classic_leave, classic_sync, join, names,
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    #[default]
    Consumer,
    Eager,
    Cooperative,
}

#[derive(Clone, Debug, Default)]
pub struct Client {
    pub kind: Kind,
    pub id: String,
    pub instance_id: Option<String>,
    pub epoch: i32,
    /// Selects the topics, and the assignor.
    pub subscription: u8,
    /// The partitions that it reads.
    pub owned: Assignment,
    /// An assignment that it has received and for which it has not revoked yet.
    pub next: Option<Assignment>,
    /// What it owned when it last sent JoinGroup.
    pub reported: Assignment,
    /// It must send a full heartbeat, or JoinGroup.
    pub is_stale: bool,
    pub waits: Option<Token>,
}

impl Client {
    pub fn topics(&self) -> BTreeSet<String> {
        let choices: [&[&str]; 4] = [&["a"], &["a", "b1"], &["b1", "b2"], &[]];
        names(choices[usize::from(self.subscription % 4)])
    }

    /// Returns false if the client revoked partitions instead of sending a request.
    fn is_settled(&mut self) -> bool {
        let Some(next) = self.next.take() else {
            return true;
        };
        self.is_stale |= self.kind == Kind::Cooperative;
        self.owned = next;
        false
    }

    fn receive(&mut self, assignment: Assignment) {
        self.owned.extend(&assignment);
        self.next = (self.owned != assignment).then_some(assignment);
    }

    pub fn lose_partitions(&mut self) {
        (self.owned, self.next) = (Assignment::new(), None);
    }

    fn request(&self) -> ConsumerHeartbeat {
        let mut request = beat(&self.id, self.epoch);
        if self.is_stale {
            let by_pattern = self.subscription % 4 == 2;
            request = ConsumerHeartbeat {
                member_epoch: self.epoch,
                topics: Some(if by_pattern {
                    names(&[])
                } else {
                    self.topics()
                }),
                pattern: Some(if by_pattern { "b." } else { "" }.into()),
                assignor: (self.subscription >= 6).then(|| "range".into()),
                ..join(&self.id)
            };
        }
        request.instance_id = self.instance_id.clone();
        request.owned = (self.is_stale || self.next.is_none()).then(|| self.owned.clone());
        request
    }

    /// `is_lost`: the response does not arrive. `is_slow`: the client heartbeats before it has revoked.
    pub fn heartbeat(&mut self, bench: &mut Bench, is_lost: bool, is_slow: bool) {
        if !is_slow {
            self.is_settled();
        }
        let token = self.waits.take().unwrap_or_else(|| {
            let request = self.request();
            self.is_stale = false;
            bench.send(Command::ConsumerHeartbeat(request))
        });
        self.is_stale |= is_lost;
        let Some(outcome) = bench.heartbeated(token) else {
            self.waits = (!is_lost).then_some(token);
            return;
        };
        self.is_stale |= outcome.is_err();
        match outcome {
            _ if is_lost => {}
            Ok(reply) => {
                self.epoch = reply.member_epoch;
                reply
                    .assignment
                    .into_iter()
                    .for_each(|all| self.receive(all));
            }
            Err(Cause::FencedMemberEpoch | Cause::UnreleasedInstanceId)
            | Err(Cause::Group(GroupError::UnknownMemberId | GroupError::GroupIdNotFound)) => {
                self.lose_partitions();
                self.epoch = 0;
            }
            Err(other) => panic!("{other:?}"),
        }
    }

    /// `all` are the group's clients, for when this one leads.
    pub fn classic_step(&mut self, bench: &mut Bench, all: &[Client]) {
        let Some(token) = self.waits else {
            if self.is_settled() {
                let request = self.classic_request(bench);
                self.waits = Some(bench.send(request));
            }
            return;
        };
        let Some(reply) = bench.replies.remove(&token) else {
            return;
        };
        self.waits = None;
        match reply {
            Response::Join(Ok(joined)) => {
                (self.id, self.epoch) = (joined.member_id, joined.generation_id);
                let mut all = all.to_vec();
                all.retain(|other| other.waits != Some(token));
                all.push(self.clone());
                let assignments = lead(bench, &joined.members, &all);
                self.waits = Some(bench.send(classic_sync(&self.id, self.epoch, assignments)));
            }
            Response::Sync(Ok(synced)) => self.receive(bench.read_assignment(synced.assignment)),
            Response::Heartbeat(Ok(())) => {}
            Response::Join(Err(JoinRefused { error, member_id })) => {
                self.classic_error(error);
                if error == GroupError::MemberIdRequired {
                    self.id = member_id;
                }
            }
            Response::Sync(Err(error)) | Response::Heartbeat(Err(error)) => {
                self.classic_error(error)
            }
            other => panic!("{other:?}"),
        }
    }

    fn classic_request(&mut self, bench: &Bench) -> Command {
        if !std::mem::take(&mut self.is_stale) {
            return classic_beat(&self.id, self.epoch);
        }
        if self.kind == Kind::Eager {
            self.lose_partitions();
        }
        self.reported = self.owned.clone();
        let metadata = bench.subscription(&self.topics(), &self.owned);
        Command::JoinGroup(JoinGroup {
            requires_known_member_id: true,
            ..classic_join(&self.id, self.instance_id.as_deref(), metadata)
        })
    }

    fn classic_error(&mut self, error: GroupError) {
        self.is_stale = true;
        match error {
            GroupError::RebalanceInProgress | GroupError::MemberIdRequired => {}
            GroupError::IllegalGeneration => self.lose_partitions(),
            GroupError::UnknownMemberId | GroupError::FencedInstanceId => {
                self.lose_partitions();
                self.id.clear();
            }
            other => panic!("{other:?}"),
        }
    }

    pub fn leave(&self, bench: &mut Bench) {
        let instance_id = self.instance_id.clone();
        bench.ask(match (self.kind, &instance_id) {
            (Kind::Consumer, Some(_)) => Command::ConsumerHeartbeat(ConsumerHeartbeat {
                instance_id,
                ..beat(&self.id, STATIC_LEAVE_EPOCH)
            }),
            (Kind::Consumer, None) => Command::ConsumerHeartbeat(beat(&self.id, LEAVE_EPOCH)),
            _ => classic_leave(&self.id, instance_id.as_deref()),
        });
    }
}

/// A classic leader's assignment: round robin, except that a partition moves only after its owner has revoked it.
fn lead(bench: &Bench, members: &[JoinedMember], all: &[Client]) -> Vec<(String, Bytes)> {
    let client = |m: &JoinedMember| {
        let is_instance =
            |c: &Client| c.instance_id.is_some() && c.instance_id == m.group_instance_id;
        all.iter().find(|c| c.id == m.member_id || is_instance(c))
    };
    let clients: Vec<_> = members.iter().map(client).collect();
    let mut shares = vec![Assignment::new(); members.len()];
    let topics = bench.cluster.lock().unwrap().topics.clone();
    for (name, topic) in topics {
        let subscribes = |i: &usize| clients[*i].is_some_and(|c| c.topics().contains(&name));
        let takers = (0..members.len()).filter(subscribes).collect::<Vec<_>>();
        for index in 0..topic.partitions {
            let (partition, taker) = ((topic.id, index), takers.iter().cycle().nth(index as usize));
            let owner = clients
                .iter()
                .position(|c| c.is_some_and(|c| c.owned.contains(&partition)));
            let is_reported =
                |i: usize| clients[i].is_some_and(|c| c.reported.contains(&partition));
            let taker = match owner {
                Some(owner) if taker != Some(&owner) && is_reported(owner) => None,
                _ => owner.or(taker.copied()),
            };
            taker.map(|taker| shares[taker].insert(partition));
        }
    }
    let encoded = |(m, share): (&JoinedMember, _)| (m.member_id.clone(), bench.assignment(share));
    members.iter().zip(&shares).map(encoded).collect()
}
