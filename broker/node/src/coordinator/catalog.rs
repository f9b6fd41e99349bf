//! The metadata image as groups of the consumer protocol see it.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_coordinator::{Catalog, Timing, TopicInfo, streams};
use ottla_proto::config::{GroupSettings, StreamsSettings, group_settings, share_group_settings};
use uuid::Uuid;

use crate::metadata::Metadata;

/// Reads the newest image with each call, so that an idle shard keeps no old one in memory.
pub struct ImageCatalog(pub Arc<Metadata>);

impl Catalog for ImageCatalog {
    fn version(&self) -> i64 {
        self.0.current().applied_offset()
    }

    fn topic(&self, name: &str) -> Option<TopicInfo> {
        self.0.current().topic(name).map(|topic| TopicInfo {
            id: topic.id,
            partitions: topic.partitions.len() as i32,
        })
    }

    fn topic_name(&self, id: Uuid) -> Option<String> {
        Some(self.0.current().topic_by_id(id)?.name.to_string())
    }

    fn topics_matching(&self, matches: &dyn Fn(&str) -> bool) -> BTreeSet<String> {
        let image = self.0.current();
        let matching = image.topics().filter(|topic| matches(&topic.name));
        matching.map(|topic| topic.name.to_string()).collect()
    }

    fn timing(&self, group_id: &str, is_share: bool) -> Timing {
        let read = if is_share {
            share_group_settings
        } else {
            group_settings
        };
        timing(read(
            &self.0.config(),
            self.0.current().group_configs(group_id),
        ))
    }

    fn streams_settings(&self, group_id: &str) -> streams::Settings {
        let own = StreamsSettings::of(&self.0.config(), self.0.current().group_configs(group_id));
        let mut settings = streams::Settings::default();
        settings.timing = timing(own.timers);
        settings.initial_rebalance_delay_ms = own.initial_rebalance_delay_ms;
        settings.standby_replicas = own.standby_replicas as usize;
        settings.rack_tags = own.rack_tags;
        settings.max_size = own.max_size as usize;
        settings
    }
}

fn timing(settings: GroupSettings) -> Timing {
    Timing {
        session_timeout_ms: settings.session_timeout_ms,
        heartbeat_interval_ms: settings.heartbeat_interval_ms,
        assignment_interval_ms: settings.assignment_interval_ms,
    }
}
