//! Share groups that cannot write their dead letters, in the partitions that this broker leads.

use ottla_base::problems::{Problem, SubjectType};

use super::Sources;
use super::finding::{Finding, named};

pub(super) fn findings(sources: &Sources) -> Vec<Finding> {
    let (image, mut findings) = (sources.metadata.current(), Vec::new());
    for ((group_id, topic_id), stall) in sources.share_groups.dead_letters.pending.stalls() {
        let Some(topic) = image.topic_by_id(topic_id) else {
            continue;
        };
        let place = named("partition", &stall.indexes);
        let problem = Problem::new(
            "dead_letters_blocked",
            SubjectType::ShareGroup,
            &*group_id,
            format!("dead letters wait in {place}: {}", stall.blocked.cause),
            stall.blocked.remedy,
        );
        findings.push(Finding {
            problem: problem
                .in_part(format!("topic {}", topic.name))
                .since(stall.since_ms),
            topic: Some(topic.name.clone()),
            culprit: None,
        });
    }
    findings
}
