//! An operator's requests about the link. A reversal takes the steps of `ottla link reverse`.

use std::time::Duration;

use kafka_protocol::messages::DescribeClusterRequest;
use ottla_proto::links::{
    Action, Fork, LINK_TAG, LinkDefinition, LinkStatus, MirrorState, Request, Response, Settings,
};
use ottla_tests::workload::Target;

use super::audit;
use super::scenario::Bug;
use super::site::{NEW_TOPIC, Site};
use crate::simulation::clients::TOPIC;
use crate::simulation::recoveries::Failed;

const LINK: &str = "sites";
const DESCRIBE_CLUSTER: i16 = 1;
/// Longer than a broker waits for the link's owner.
const TIMEOUT: Duration = Duration::from_secs(30);
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
pub const PROMOTE: Action = Action::Promote {
    topics: None,
    ignores_consumers: false,
};
const CHECK_REVERSAL: Action = Action::CheckReversal {
    ignores_consumers: false,
};

/// One attempt. The inner error is a refusal, the obstacles, or a missing response.
async fn ask(site: &Site, action: Action) -> Result<Result<Response, String>, Failed> {
    let timeout = match action {
        Action::Status => STATUS_TIMEOUT,
        _ => TIMEOUT,
    };
    let request = Request {
        link: LINK.to_owned(),
        dry_run: site.bug() == Bug::SkipsFence && matches!(action, Action::Fence { .. }),
        action,
    };
    let change = request.change();
    if let Some(change) = &change {
        site.note(format_args!("asks to {change}"));
    }
    let request =
        DescribeClusterRequest::default().with_unknown_tagged_field(LINK_TAG, request.encode());
    let mut session = site.patient_session(101, timeout);
    let asked = session.call_once(&Target::Any, DESCRIBE_CLUSTER, &request);
    let response = match asked.await {
        None => return Ok(Err("no response".to_owned())),
        Some(refusal) if refusal.error_code != 0 => {
            return Ok(Err(refusal.error_message.unwrap_or_default().to_string()));
        }
        Some(response) => Response::parse(&response.unknown_tagged_fields[&LINK_TAG]),
    };
    let response = response.expect("a response about links");
    if let Some(change) = change {
        site.note(format_args!("{change}: {response:?}"));
    }
    for (topic, each) in response.links.iter().flat_map(LinkStatus::partitions) {
        if each.missed_offsets > 0 {
            site.cover("records deleted before they were copied");
        }
        if each.diverged_offset.is_some() {
            return Err(site.fail("Diverged", format_args!("{}: {each:?}", topic.topic)));
        }
    }
    Ok(match response.obstacles.is_empty() {
        true => Ok(response),
        false => Err(response.obstacles.join(" ")),
    })
}

pub async fn insist(site: &Site, action: Action) -> Result<Response, Failed> {
    site.retry(async || ask(site, action.clone()).await).await
}

/// Once every partition has its topic's state.
pub async fn status(site: &Site) -> Result<LinkStatus, Failed> {
    site.retry(async || {
        let status = insist(site, Action::Status).await?.links.remove(0);
        let unsettled = status.partitions().find(|(t, each)| !t.is_settled(each));
        let unsettled = unsettled.map(|(topic, each)| format!("{}: {each:?}", topic.topic));
        Ok(match unsettled {
            Some(why) => Err(why),
            None if status.mirrors.is_empty() => Err("the link has no topic".to_owned()),
            None => Ok(status),
        })
    })
    .await
}

pub async fn await_first_copy(mirror: &Site) -> Result<(), Failed> {
    let is_copied = async || {
        let status = status(mirror).await?;
        let mut partitions = status.partitions();
        let behind =
            partitions.find(|(_, p)| p.complete_ms.is_none() && p.lag_records() != Some(0));
        Ok(behind.map_or(Ok(()), |(_, each)| Err(format!("the first copy: {each:?}"))))
    };
    mirror.retry(is_copied).await
}

fn definition(source: &Site) -> LinkDefinition {
    let world = &source.world;
    LinkDefinition {
        source: world.nodes().map(|node| world.address(node)).collect(),
        topics: format!("{TOPIC}|{NEW_TOPIC}"),
        groups: ".*".to_owned(),
        copies_access: true,
        ..LinkDefinition::default()
    }
}

pub async fn create_link(mirror: &Site, source: &Site) -> Result<(), Failed> {
    let create = Action::Create {
        definition: definition(source),
        settings: Settings::default(),
        replaces: true,
    };
    insist(mirror, create).await.map(drop)
}

fn fence_action(new: &Site, status: &LinkStatus) -> Action {
    let id = |hexadecimal| u128::from_str_radix(hexadecimal, 16).expect("a topic id");
    let topics = status.mirrors.iter();
    Action::Fence {
        definition: definition(new),
        settings: Settings::default(),
        topics: topics.map(|t| (t.topic.clone(), id(&t.topic_id))).collect(),
    }
}

/// Makes the primary of this era read-only.
pub async fn fence(old: &Site, new: &Site, era: usize) -> Result<(), Failed> {
    insist(new, CHECK_REVERSAL).await?;
    old.ledger().era(era).may_refuse = true;
    insist(old, fence_action(new, &status(new).await?)).await?;
    old.set_read_only(true);
    Ok(())
}

/// The primary of this era comes to follow the other site. An operator repeats the command after an error.
pub async fn reverse(old: &Site, new: &Site, era: usize) -> Result<(), Failed> {
    fence(old, new, era).await?;
    insist(new, PROMOTE).await?;
    let mut is_exported = false;
    old.retry(async || {
        let status = status(new).await?;
        let mut forks = match ask(old, fence_action(new, &status)).await? {
            Ok(fenced) => forks(&status, &fenced),
            Err(why) if why.contains("the link is reversed") => return Ok(Ok(())),
            Err(why) => return Ok(Err(why)),
        };
        if forks.iter().any(|fork| fork.fork_offset < fork.end_offset) {
            old.cover("a lost tail");
        }
        match old.bug() {
            Bug::KeepsTail => forks.iter_mut().for_each(|f| f.fork_offset = f.end_offset),
            Bug::DiscardsFirst => {
                let (forks, acls) = (forks.clone(), Vec::new());
                insist(old, Action::Follow { forks, acls }).await?;
            }
            _ => {}
        }
        // A request with an unknown outcome may have discarded the tail.
        if !std::mem::replace(&mut is_exported, true) {
            audit::judge_tail(old, era, &forks).await?;
        }
        let acls = insist(new, CHECK_REVERSAL).await?.acls;
        Ok(ask(old, Action::Follow { forks, acls }).await?.map(drop))
    })
    .await
}

fn forks(promoted: &LinkStatus, fenced: &Response) -> Vec<Fork> {
    let partitions = fenced.links.iter().flat_map(LinkStatus::partitions);
    let partitions = partitions.filter(|(topic, _)| topic.state == MirrorState::ReadOnly);
    let forks = partitions.map(|(topic, each)| {
        let mut known = promoted.partitions();
        let known = known.find(|(t, p)| (&t.topic, p.partition) == (&topic.topic, each.partition));
        Fork {
            topic: topic.topic.clone(),
            partition: each.partition,
            end_offset: each.end_offset,
            fork_offset: known.map_or(0, |(_, p)| p.common_end().expect("it is writable")),
        }
    });
    forks.collect()
}
