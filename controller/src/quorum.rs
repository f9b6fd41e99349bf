//! Stores the voter list of the metadata quorum. The node decides on it, because that depends on the state of Raft.

use ottla_proto::metadata::records::{Config, ConfigResource};
use ottla_proto::metadata::{ConfigMap, MetadataRecord, QUORUM_RESOURCE};

use crate::{Controller, ControllerError, Decision, MetadataLog};

impl<L: MetadataLog> Controller<L> {
    /// Sets these entries of `Image::quorum_configs`. False, and nothing is written, if those differ from `expected`.
    pub async fn set_quorum_configs(
        &self,
        expected: &ConfigMap,
        entries: ConfigMap,
    ) -> Result<bool, ControllerError> {
        let record = |(key, value)| {
            MetadataRecord::Config(Config {
                resource_type: ConfigResource::Broker.into(),
                resource_name: QUORUM_RESOURCE.to_owned(),
                key,
                value: Some(value),
            })
        };
        let records = entries.into_iter().map(record).collect();
        self.run(|image, _| match image.quorum_configs() == expected {
            true => Decision {
                records,
                reply: true,
            },
            false => Decision::reply(false),
        })
        .await
    }
}
