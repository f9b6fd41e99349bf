//! Changes of configs, features and brokers.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use ottla_base::group_requests::Request::Acknowledge;
use ottla_node::tiering::admin::{BUCKET_TAG, Query};
use ottla_proto::config::{AlterOp, definitions};
use ottla_proto::links::{self, LINK_TAG};
use ottla_proto::metadata::{Image, RESTORE_KEY};
use ottla_security::acl::CLUSTER_NAME;

use super::{Audited, BROKER, CLUSTER, Change, GROUP, TOPIC, list, set_codes};
use crate::kafka::api::errors::NONE;
use crate::kafka::api::{configs, describe_cluster};

/// One alteration of a config. The value of an unknown key is hidden too: it may be a misspelled password key.
pub(super) fn setting(kind: i8, operation: i8, key: &str, value: &Option<StrBytes>) -> String {
    let definition = match kind {
        configs::TOPIC => definitions::topic::find(key),
        configs::GROUP => definitions::group::find(key),
        _ => definitions::broker::find_with_prefix(key),
    };
    let value = match key == RESTORE_KEY
        || definition.is_some_and(|definition| !definition.is_sensitive())
    {
        true => value.as_deref().unwrap_or_default(),
        false => "[hidden]",
    };
    match operation {
        _ if operation == AlterOp::Delete as i8 => format!("delete {key}"),
        _ if operation == AlterOp::Append as i8 => format!("append {key}={value}"),
        _ if operation == AlterOp::Subtract as i8 => format!("subtract {key}={value}"),
        _ => format!("set {key}={value}"),
    }
}

impl Audited for DescribeClusterRequest {
    fn changes(&self, _: &Image) -> Vec<Change> {
        if let Some(Acknowledge { group }) = describe_cluster::group_request(self) {
            return vec![Change::new(
                GROUP,
                &group.into(),
                "acknowledge problems".to_owned(),
            )];
        }
        if let Some(detail) = describe_cluster::link_request(self).and_then(|r| r.change()) {
            return vec![Change::new(CLUSTER, &CLUSTER_NAME.into(), detail)];
        }
        let json = self.unknown_tagged_fields.get(&BUCKET_TAG);
        let Some(Query::Delete { keys, .. }) = json.and_then(|json| Query::parse(json)) else {
            return Vec::new();
        };
        let detail = format!("delete kept objects {}", list(keys));
        vec![Change::new(
            CLUSTER,
            &StrBytes::from_static_str(CLUSTER_NAME),
            detail,
        )]
    }

    fn outcomes(changes: &mut Vec<Change>, response: &DescribeClusterResponse) {
        let about_links = response.unknown_tagged_fields.get(&LINK_TAG);
        let about_links = about_links.and_then(|json| links::Response::parse(json));
        // A request that met obstacles has a status only if it was carried out.
        let code = match about_links.is_some_and(|r| !r.obstacles.is_empty() && r.links.is_empty())
        {
            true => ResponseError::PolicyViolation.code(),
            false => response.error_code,
        };
        set_codes(changes, code, []);
    }
}

fn key(kind: i8, name: &str) -> StrBytes {
    format!("{kind} {name}").into()
}

fn of_configs(kind: i8, name: &StrBytes, detail: String) -> Change {
    let change = match kind {
        configs::TOPIC => Change::new(TOPIC, name, detail),
        configs::GROUP => Change::new(GROUP, name, detail),
        configs::BROKER | configs::BROKER_LOGGER if !name.is_empty() => {
            Change::new(BROKER, name, detail)
        }
        _ => Change::new(CLUSTER, &CLUSTER_NAME.into(), detail),
    };
    change.keyed(key(kind, name))
}

impl Audited for AlterConfigsRequest {
    fn changes(&self, _: &Image) -> Vec<Change> {
        let resources = self.resources.iter().filter(|_| !self.validate_only);
        let changes = resources.map(|resource| {
            let kind = resource.resource_type;
            let set = resource
                .configs
                .iter()
                .map(|c| setting(kind, AlterOp::Set as i8, &c.name, &c.value));
            of_configs(
                kind,
                &resource.resource_name,
                list(set.chain(["delete all others".to_owned()])),
            )
        });
        changes.collect()
    }

    fn outcomes(changes: &mut Vec<Change>, response: &AlterConfigsResponse) {
        let results = response.responses.iter();
        set_codes(
            changes,
            NONE,
            results.map(|r| (key(r.resource_type, &r.resource_name), r.error_code)),
        );
    }
}

impl Audited for IncrementalAlterConfigsRequest {
    fn changes(&self, _: &Image) -> Vec<Change> {
        let resources = self.resources.iter().filter(|_| !self.validate_only);
        let changes = resources.map(|resource| {
            let kind = resource.resource_type;
            let altered = resource
                .configs
                .iter()
                .map(|c| setting(kind, c.config_operation, &c.name, &c.value));
            of_configs(kind, &resource.resource_name, list(altered))
        });
        changes.collect()
    }

    fn outcomes(changes: &mut Vec<Change>, response: &IncrementalAlterConfigsResponse) {
        let results = response.responses.iter();
        set_codes(
            changes,
            NONE,
            results.map(|r| (key(r.resource_type, &r.resource_name), r.error_code)),
        );
    }
}

impl Audited for UpdateFeaturesRequest {
    fn changes(&self, _: &Image) -> Vec<Change> {
        let updates = self.feature_updates.iter().filter(|_| !self.validate_only);
        let details =
            updates.map(|update| format!("set {}={}", &*update.feature, update.max_version_level));
        details
            .map(|detail| Change::new(CLUSTER, &CLUSTER_NAME.into(), detail))
            .collect()
    }

    fn outcomes(changes: &mut Vec<Change>, response: &UpdateFeaturesResponse) {
        set_codes(changes, response.error_code, []);
    }
}

impl Audited for AddRaftVoterRequest {
    fn changes(&self, _: &Image) -> Vec<Change> {
        let addresses = self
            .listeners
            .iter()
            .map(|l| format!("{}:{}", l.host, l.port));
        let detail = format!("add voter {} at {}", self.voter_id, list(addresses));
        vec![Change::new(CLUSTER, &CLUSTER_NAME.into(), detail)]
    }

    fn outcomes(changes: &mut Vec<Change>, response: &AddRaftVoterResponse) {
        set_codes(changes, response.error_code, []);
    }
}

impl Audited for RemoveRaftVoterRequest {
    fn changes(&self, _: &Image) -> Vec<Change> {
        let detail = format!("remove voter {}", self.voter_id);
        vec![Change::new(CLUSTER, &CLUSTER_NAME.into(), detail)]
    }

    fn outcomes(changes: &mut Vec<Change>, response: &RemoveRaftVoterResponse) {
        set_codes(changes, response.error_code, []);
    }
}

impl Audited for UnregisterBrokerRequest {
    fn changes(&self, _: &Image) -> Vec<Change> {
        vec![Change::new(
            BROKER,
            &self.broker_id.0.to_string().into(),
            String::new(),
        )]
    }

    fn outcomes(changes: &mut Vec<Change>, response: &UnregisterBrokerResponse) {
        set_codes(changes, response.error_code, []);
    }
}
