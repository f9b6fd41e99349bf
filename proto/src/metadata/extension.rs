//! The records from `ottla.version` 2 on. [`MetadataRecord`] is a released Rust interface that cannot grow, so each is
//! stored in a config record with a reserved resource type, whose value is the encoded [`Extension`] in base64.

use base64::prelude::{BASE64_STANDARD, Engine};
use prost::Message;

use super::image::Image;
use super::record::MetadataRecord;
use super::records::extension::Kind;
use super::records::{Config, Extension};
use super::replay::{Replayed, impossible};
use crate::ids::GroupId;

pub(super) const RESOURCE_TYPE: i32 = 100;

impl From<Kind> for MetadataRecord {
    fn from(kind: Kind) -> MetadataRecord {
        let bytes = Extension { kind: Some(kind) }.encode_to_vec();
        MetadataRecord::Config(Config {
            resource_type: RESOURCE_TYPE,
            value: Some(BASE64_STANDARD.encode(bytes)),
            ..Config::default()
        })
    }
}

pub(super) fn decode(config: &Config) -> Option<Kind> {
    let bytes = BASE64_STANDARD.decode(config.value()).ok()?;
    Extension::decode(&*bytes).ok()?.kind
}

/// The level of `ottla.version` that introduced the record's kind.
pub(super) fn level(config: &Config) -> i16 {
    match decode(config) {
        Some(Kind::Restore(_) | Kind::EpochBase(_)) => super::RESTORE_LEVEL,
        Some(Kind::Link(_) | Kind::LinkSettings(_) | Kind::LinkItem(_) | Kind::Mirror(_)) => {
            super::LINKS_LEVEL
        }
        Some(Kind::Pins(_)) => super::PINS_LEVEL,
        Some(Kind::RecoveredStart(_)) => super::recoveries::STARTS_LEVEL,
        Some(Kind::Recovery(_) | Kind::Replacement(_) | Kind::Disconnect(_) | Kind::Split(_))
        | None => 2,
    }
}

impl Image {
    pub(super) fn replay_extension(&mut self, config: &Config) -> Replayed {
        match decode(config).ok_or_else(|| impossible("extension record", config.value()))? {
            Kind::Recovery(recovery) => self.replay_recovery(&recovery),
            Kind::RecoveredStart(start) => self.replay_recovered_start(start),
            Kind::EpochBase(raised) => self.replay_epoch_base(raised),
            Kind::Link(link) => self.replay_link(link),
            Kind::LinkSettings(settings) => self.replay_link_settings(settings),
            Kind::LinkItem(item) => self.replay_link_item(item),
            Kind::Mirror(mirror) => self.replay_mirror(mirror),
            Kind::Pins(pins) => self.replay_pins(&pins),
            Kind::Restore(restore) => self.replay_restore(restore),
            Kind::Split(split) => self.replay_split(split),
            Kind::Disconnect(disconnect) => {
                self.replay_disconnect(disconnect);
                Ok(())
            }
            Kind::Replacement(replacement) => {
                let id = GroupId(replacement.group_id);
                // A recovery can have ended the move or removed the group.
                if self.group(id).is_some_and(|group| group.is_moving()) {
                    self.replaced.insert(id, replacement.replicas.into());
                }
                Ok(())
            }
        }
    }
}
