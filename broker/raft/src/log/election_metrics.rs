//! Counts elections, terms and leader changes from the votes that a replica stores.

use openraft::vote::RaftLeaderId;

use crate::model::types::Vote;

const ELECTIONS: &str = "ottla_raft_elections_total";
const LEADER_CHANGES: &str = "ottla_raft_leader_changes_total";
const TERM_CHANGES: &str = "ottla_raft_term_changes_total";

/// Counts what a vote that replica `own` saves tells of elections. `invited`: the term whose leader has asked it to take
/// over; 0 if none has, as before a group's first election.
pub(crate) fn count_vote(own: u64, before: Option<&Vote>, vote: &Vote, invited: u64) {
    for name in news(own, before, vote, invited) {
        metrics::counter!(name).increment(1);
    }
}

fn news(own: u64, before: Option<&Vote>, vote: &Vote, invited: u64) -> Vec<&'static str> {
    let before = before.map_or(0, |vote| vote.leader_id().term());
    let (leader, mut news) = (vote.leader_id(), Vec::new());
    if leader.term() > before {
        news.push(TERM_CHANGES);
        if !vote.is_committed() && *leader.node_id() == own && before != invited {
            news.push(ELECTIONS);
        }
    }
    if vote.is_committed() {
        news.push(LEADER_CHANGES);
    }
    news
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn votes_tell_of_elections() {
        const OWN: u64 = 1;
        let led = Vote::new_committed(4, 2);
        let told = |vote, invited| news(OWN, Some(&led), &vote, invited);
        assert_eq!(told(Vote::new(5, OWN), 0), [TERM_CHANGES, ELECTIONS]);
        assert_eq!(told(Vote::new(5, OWN), 4), [TERM_CHANGES], "handed over");
        assert_eq!(told(Vote::new(5, 3), 0), [TERM_CHANGES], "another's");
        let elected = Vote::new_committed(5, 3);
        assert_eq!(told(elected, 0), [TERM_CHANGES, LEADER_CHANGES]);
        let asked = Vote::new(5, 3);
        assert_eq!(news(OWN, Some(&asked), &elected, 0), [LEADER_CHANGES]);
        let first = news(OWN, None, &Vote::new(1, OWN), 0);
        assert_eq!(first, [TERM_CHANGES], "a new group has no leader yet");
    }
}
