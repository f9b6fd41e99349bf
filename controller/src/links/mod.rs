//! Cluster links (decision 64). Brokers talk to the source, and ask for the changes that follow from it.

mod access;
mod partitions;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use ottla_proto::config::ServerConfig;
use ottla_proto::ids::GroupId;
use ottla_proto::limits::LINKS_PER_CLUSTER;
use ottla_proto::links::{AccessChange, Change, Changed, Item, LinkState, MirrorState, Settings};
use ottla_proto::metadata::records::extension::Kind;
use ottla_proto::metadata::records::{self, Link, LinkItem, LinkSettings, Mirror, Setting};
use ottla_proto::metadata::{Image, LINKS_LEVEL, MetadataRecord, OTTLA_VERSION};
use uuid::Uuid;

pub(crate) use self::partitions::epoch_base_above;
use crate::create_topics::mirror;
use crate::{Controller, ControllerError, Decision, MetadataLog, topic_name};

/// A link skips these producer ids, and more with each second since 2023. Two clusters therefore give out different ones.
const SKIPPED_PRODUCER_IDS: i64 = 1 << 32;
const PRODUCER_IDS_PER_SECOND: i64 = 1 << 16;
const SECONDS_AT_2023: i64 = 1_672_531_200;

type Records = Result<Vec<MetadataRecord>, String>;

impl<L: MetadataLog> Controller<L> {
    /// The inner error is for the operator. After an outer one, a part may be done, and the change can be repeated.
    #[doc(hidden)]
    pub async fn change_link(
        &self,
        link: &str,
        change: &Change,
        dry_run: bool,
    ) -> Result<Result<Changed, String>, ControllerError> {
        let decide = |image: &Image, server: &ServerConfig| {
            let oversized = self.space().meter.oversized();
            let mut decision = decide(image, server, link, change, oversized);
            if dry_run {
                decision.records.clear();
            }
            decision
        };
        let mut reply = match change {
            // Each record stands alone, and there can be one for every topic.
            Change::Define { .. } | Change::Open { .. } | Change::Follow => {
                let decide = |image: &Image| self.decide_on(image, decide);
                self.run_in_batches(decide).await?
            }
            _ => self.run(decide).await?,
        };
        if let Ok(changed) = &mut reply {
            changed.metadata_offset = self.image().applied_offset();
        }
        Ok(reply)
    }
}

fn decide(
    image: &Image,
    server: &ServerConfig,
    name: &str,
    change: &Change,
    oversized: BTreeSet<GroupId>,
) -> Decision<Result<Changed, String>> {
    let mut changed = Changed::default();
    let link = image.link(name).map(|link| &**link);
    let records = match (change, link) {
        (Change::Define { .. }, _) => define(image, name, change),
        (_, None) => Err(format!("There is no link {name}.")),
        (Change::Topics(_) | Change::Access(_), Some(link))
            if link.state() == LinkState::Ended && !is_adoption(change) =>
        {
            Err(format!("Link {name} has ended."))
        }
        (Change::SetState(state), Some(link)) => set_state(link, *state),
        (Change::Delete, Some(link)) => delete(image, link),
        (Change::Topics(topics), _) => {
            let place = (image, server, oversized);
            Ok(mirror::decide(place, name, topics, &mut changed))
        }
        (Change::Access(changes), _) => Ok(access::decide(image, name, changes, &mut changed)),
        (Change::RaiseEpochs(epochs), _) => Ok(partitions::raise_epochs(image, name, epochs)),
        (Change::Open { topics, ends_link }, Some(link)) => {
            Ok(open(image, link, topics, *ends_link))
        }
        (Change::Recopy { partitions, now_ms }, _) => {
            partitions::recopy(image, name, partitions, *now_ms)
        }
        (Change::Forget(items), _) => Ok(Vec::from_iter(
            items.iter().map(|item| item_record(name, item, None)),
        )),
        (Change::Follow, Some(link)) => Ok(follow(image, link)),
    };
    match records {
        Ok(records) => Decision {
            records,
            reply: Ok(changed),
        },
        Err(why) => Decision::reply(Err(why)),
    }
}

/// It precedes [`Change::Follow`].
fn is_adoption(change: &Change) -> bool {
    let adopts = |change: &AccessChange| matches!(change, AccessChange::AdoptAcl(_));
    matches!(change, Change::Access(changes) if changes.iter().all(adopts))
}

fn define(image: &Image, name: &str, change: &Change) -> Records {
    let Change::Define {
        definition,
        settings,
        source_cluster_id,
        replaces,
        fenced,
        now_ms,
    } = change
    else {
        unreachable!("{change:?} defines no link");
    };
    check_definition(image, name, source_cluster_id, *replaces)?;
    let (mut records, known) = (Vec::new(), image.link(name));
    let mut link = known.map_or_else(Link::default, |link| (**link).clone());
    if known.is_none() {
        let seconds = (now_ms / 1000 - SECONDS_AT_2023).clamp(0, 1 << 30);
        let skipped = SKIPPED_PRODUCER_IDS + seconds * PRODUCER_IDS_PER_SECOND;
        link.first_producer_id = image.next_producer_id().saturating_add(skipped);
        records.push(MetadataRecord::ProducerIds(records::ProducerIds {
            broker_id: -1,
            broker_epoch: -1,
            next_producer_id: link.first_producer_id,
        }));
    }
    link.name = name.to_owned();
    link.definition = Some(definition.clone());
    link.source_cluster_id.clone_from(source_cluster_id);
    if fenced.is_some() {
        link.set_state(LinkState::Ended);
    }
    if known.is_none_or(|known| **known != link) {
        records.push(Kind::Link(link).into());
    }
    let settings = stored_settings(name, settings);
    if image
        .link_settings(name)
        .is_none_or(|now| **now != settings)
    {
        records.push(Kind::LinkSettings(settings).into());
    }
    for (topic, id) in fenced.iter().flatten() {
        records.extend(fence(image, name, topic, *id)?);
    }
    Ok(records)
}

fn check_definition(image: &Image, name: &str, source: &str, replaces: bool) -> Result<(), String> {
    if image.feature(OTTLA_VERSION) < LINKS_LEVEL {
        return Err(format!(
            "Links need {OTTLA_VERSION} {LINKS_LEVEL}. Raise it with `ottla feature upgrade`."
        ));
    }
    if topic_name::check(name).is_err() {
        return Err(
            "A link's name has 1 to 249 letters, digits, dots, dashes or underscores.".into(),
        );
    }
    if image.cluster_id() == Some(source) {
        return Err(format!("The source is this cluster, {source}."));
    }
    match image.link(name) {
        Some(_) if !replaces => Err(format!("Link {name} exists. Add --replace to change it.")),
        Some(link) if link.source_cluster_id != source => Err(format!(
            "Link {name} belongs to cluster {}, but this source is cluster {source}. Use another name.",
            link.source_cluster_id
        )),
        None if image.links().count() >= LINKS_PER_CLUSTER => Err(format!(
            "A cluster can have at most {LINKS_PER_CLUSTER} links."
        )),
        _ => Ok(()),
    }
}

fn stored_settings(link: &str, settings: &Settings) -> LinkSettings {
    LinkSettings {
        link: link.to_owned(),
        settings: to_settings(settings.0.clone()),
    }
}

pub(crate) fn to_settings(pairs: impl IntoIterator<Item = (String, String)>) -> Vec<Setting> {
    let pairs = pairs.into_iter();
    pairs.map(|(key, value)| Setting { key, value }).collect()
}

pub(crate) fn item_record(link: &str, item: &Item, value: Option<String>) -> MetadataRecord {
    let (link, key) = (link.to_owned(), item.key());
    Kind::LinkItem(LinkItem { link, key, value }).into()
}

/// A topic that does not exist here is created later, as any new topic of the source.
fn fence(image: &Image, link: &str, name: &str, id: u128) -> Records {
    let Some(topic) = image.topic(name) else {
        return Ok(Vec::new());
    };
    if topic.id != Uuid::from_u128(id) {
        return Err(format!(
            "Topic {name} has another id on the old source, so it was re-created. Delete it there first."
        ));
    }
    let known = image.mirror(topic.id);
    match image.mirroring_link(topic.id) {
        Some(other) if other != link => Err(format!("Topic {name} is a mirror of link {other}.")),
        Some(_) if known.is_some_and(|m| m.state() == MirrorState::Following) => Err(format!(
            "Topic {name} already follows link {link}: the link is reversed."
        )),
        Some(_) => Ok(Vec::new()),
        None => {
            let own = image.cluster_id().unwrap_or_default();
            let mirror = Mirror {
                topic_id: Some(topic.id.into()),
                link: link.to_owned(),
                generation: known.map_or(0, |mirror| mirror.generation) + 1,
                state: MirrorState::ReadOnly.into(),
                is_named: false,
                origin_cluster_id: known.map_or(own, |m| &m.origin_cluster_id).to_owned(),
                copied_configs: to_settings(image.topic_configs(name).clone()),
            };
            let item = item_record(link, &Item::topic(name, id), Some(String::new()));
            Ok(vec![Kind::Mirror(mirror).into(), item])
        }
    }
}

fn with_state(link: &Link, state: LinkState) -> Option<MetadataRecord> {
    let mut changed = link.clone();
    changed.set_state(state);
    (changed != *link).then(|| Kind::Link(changed).into())
}

fn set_state(link: &Link, state: LinkState) -> Records {
    match link.state() {
        LinkState::Ended => Err(format!(
            "Link {} has ended. Reverse it, or delete it and create another.",
            link.name
        )),
        _ => Ok(Vec::from_iter(with_state(link, state))),
    }
}

fn delete(image: &Image, link: &Link) -> Records {
    let mut mirrors = image.mirrors_of(&link.name);
    if let Some((topic, _)) = mirrors.find(|(_, m)| m.state() != MirrorState::Writable) {
        return Err(format!(
            "Topic {} is still a mirror. Promote or fail over link {} first.",
            topic.name, link.name
        ));
    }
    let removed = Link {
        name: link.name.clone(),
        removed: true,
        ..Link::default()
    };
    Ok(vec![Kind::Link(removed).into()])
}

fn advance(mirror: &Mirror, state: MirrorState) -> MetadataRecord {
    let mut mirror = mirror.clone();
    mirror.set_state(state);
    if state == MirrorState::Writable {
        mirror.copied_configs.clear();
    }
    Kind::Mirror(mirror).into()
}

/// The link ends first, so that no topic is added meanwhile.
fn open(image: &Image, link: &Link, topics: &[String], ends_link: bool) -> Vec<MetadataRecord> {
    let names = BTreeSet::from_iter(topics.iter().map(String::as_str));
    let opened = image.mirrors_of(&link.name).filter(|(topic, mirror)| {
        mirror.state() != MirrorState::Writable && (ends_link || names.contains(&*topic.name))
    });
    let ended = with_state(link, LinkState::Ended).filter(|_| ends_link);
    let opened = opened.map(|(_, mirror)| advance(mirror, MirrorState::Writable));
    ended.into_iter().chain(opened).collect()
}

fn follow(image: &Image, link: &Link) -> Vec<MetadataRecord> {
    let fenced = image.mirrors_of(&link.name);
    let fenced = fenced.filter(|(_, mirror)| mirror.state() == MirrorState::ReadOnly);
    let following = fenced.map(|(_, mirror)| advance(mirror, MirrorState::Following));
    following
        .chain(with_state(link, LinkState::Active))
        .collect()
}
