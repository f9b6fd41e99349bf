//! Cluster links and their topics in the image (decision 64).

use std::fmt;
use std::sync::Arc;

use uuid::Uuid;

use super::SharedMap;
use super::image::{Image, Topic};
use super::record::MetadataRecord;
use super::records::extension::Kind;
use super::records::{Link, LinkItem, LinkSettings, Mirror, MirrorState};
use super::replay::{Replayed, impossible};

/// The level of `ottla.version` from which a cluster can have links.
pub const LINKS_LEVEL: i16 = 3;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Links {
    links: SharedMap<String, Arc<Link>>,
    settings: SharedMap<String, Arc<LinkSettings>>,
    /// By link and key.
    items: SharedMap<(String, String), String>,
    /// They outlive their links.
    pub(super) mirrors: SharedMap<Uuid, Arc<Mirror>>,
}

impl fmt::Debug for LinkSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("LinkSettings");
        shown.field("link", &self.link).finish_non_exhaustive()
    }
}

/// Whether the record holds the credentials of a link.
pub fn is_link_secret(record: &MetadataRecord) -> bool {
    let MetadataRecord::Config(config) = record else {
        return false;
    };
    config.resource_type == super::extension::RESOURCE_TYPE
        && matches!(
            super::extension::decode(config),
            Some(Kind::LinkSettings(_))
        )
}

#[doc(hidden)]
impl Image {
    pub fn link(&self, name: &str) -> Option<&Arc<Link>> {
        self.links.links.get(name)
    }

    /// In name order.
    pub fn links(&self) -> impl Iterator<Item = &Arc<Link>> {
        self.links.links.values()
    }

    /// `None` after a restore from a backup without secrets.
    pub fn link_settings(&self, name: &str) -> Option<&Arc<LinkSettings>> {
        self.links.settings.get(name)
    }

    pub fn link_item(&self, link: &str, key: &str) -> Option<&str> {
        let found = self.links.items.get(&(link.to_owned(), key.to_owned()));
        found.map(String::as_str)
    }

    /// The keys and values of what a link has copied.
    pub fn link_items<'a>(&'a self, link: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        let items = self
            .links
            .items
            .iter()
            .filter(move |(key, _)| key.0 == link);
        items.map(|((_, key), value)| (key.as_str(), value.as_str()))
    }

    /// `None` if the topic was never part of a link.
    pub fn mirror(&self, topic_id: Uuid) -> Option<&Arc<Mirror>> {
        self.links.mirrors.get(&topic_id)
    }

    /// The link that keeps the topic from being written here.
    pub fn mirroring_link(&self, topic_id: Uuid) -> Option<&str> {
        let mirror = self.mirror(topic_id)?;
        (mirror.state() != MirrorState::Writable).then_some(&mirror.link)
    }

    /// Every topic that has been part of a link, in the order of their ids.
    pub fn mirrors(&self) -> impl Iterator<Item = (&Arc<Topic>, &Arc<Mirror>)> {
        let mirrors = self.links.mirrors.iter();
        mirrors.filter_map(|(id, mirror)| Some((self.topic_by_id(*id)?, mirror)))
    }

    pub fn mirrors_of<'a>(
        &'a self,
        link: &'a str,
    ) -> impl Iterator<Item = (&'a Arc<Topic>, &'a Arc<Mirror>)> {
        self.mirrors()
            .filter(move |(_, mirror)| mirror.link == link)
    }
}

impl Image {
    pub(super) fn link_records(&self) -> impl Iterator<Item = MetadataRecord> {
        let Links {
            links,
            settings,
            items,
            mirrors,
        } = &self.links;
        let item = |((link, key), value): (&(String, String), &String)| {
            Kind::LinkItem(LinkItem {
                link: link.clone(),
                key: key.clone(),
                value: Some(value.clone()),
            })
        };
        (links.values().map(|link| Kind::Link((**link).clone())))
            .chain(settings.values().map(|s| Kind::LinkSettings((**s).clone())))
            .chain(items.iter().map(item))
            .chain(mirrors.values().map(|m| Kind::Mirror((**m).clone())))
            .map(MetadataRecord::from)
    }

    /// A removed link takes its settings and items along, and its promoted topics no longer name it.
    pub(super) fn replay_link(&mut self, link: Link) -> Replayed {
        let name = link.name.clone();
        if !link.removed {
            self.links.links.insert(name, Arc::new(link));
            return Ok(());
        }
        let keys = Vec::from_iter(self.link_items(&name).map(|(key, _)| key.to_owned()));
        for key in keys {
            self.links.items.remove(&(name.clone(), key));
        }
        let mirrors = Vec::from_iter(self.mirrors_of(&name).map(|(_, m)| (**m).clone()));
        for mut mirror in mirrors {
            mirror.link.clear();
            self.replay_mirror(mirror)?;
        }
        self.links.settings.remove(&name);
        self.links.links.remove(&name);
        Ok(())
    }

    pub(super) fn replay_link_settings(&mut self, settings: LinkSettings) -> Replayed {
        let name = self.known_link(&settings.link)?;
        self.links.settings.insert(name, Arc::new(settings));
        Ok(())
    }

    pub(super) fn replay_link_item(&mut self, item: LinkItem) -> Replayed {
        let key = (self.known_link(&item.link)?, item.key);
        match item.value {
            Some(value) => self.links.items.insert(key, value),
            None => self.links.items.remove(&key),
        };
        Ok(())
    }

    pub(super) fn replay_mirror(&mut self, mirror: Mirror) -> Replayed {
        // A new version of the topic tells `Image::topics_differing_from` that it has changed.
        let id = self.topic_mut(mirror.topic_id)?.id;
        self.links.mirrors.insert(id, Arc::new(mirror));
        Ok(())
    }

    fn known_link(&self, name: &str) -> Result<String, super::ReplayError> {
        let link = self.link(name).ok_or_else(|| impossible("link", name))?;
        Ok(link.name.clone())
    }
}
