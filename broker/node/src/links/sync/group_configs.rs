//! Lists the configs of the source's groups that differ here.

use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::protocol::StrBytes;
use ottla_proto::links::Note;

use crate::links::Links;
use crate::links::source::{Source, check};

const GROUP_RESOURCE: i8 = 32;
const SET_ON_THE_GROUP: i8 = 8;
const GROUPS_PER_REQUEST: usize = 200;

impl Links {
    pub(super) async fn compare_group_configs(
        &self,
        source: &Source,
        groups: &[String],
    ) -> Vec<Note> {
        let (image, mut notes) = (self.node.metadata.current(), Vec::new());
        let unknown = |why| Note::new(format!("The configs of some groups are unknown: {why}."));
        let mut failure = None;
        for part in groups.chunks(GROUPS_PER_REQUEST) {
            let resources = part.iter().map(|group| {
                DescribeConfigsResource::default()
                    .with_resource_type(GROUP_RESOURCE)
                    .with_resource_name(StrBytes::from_string(group.clone()))
                    .with_configuration_keys(None)
            });
            let request = DescribeConfigsRequest::default().with_resources(resources.collect());
            let results = match source.call_any(1..=4, &request).await {
                Ok(response) => response.results,
                Err(why) => return vec![unknown(why)],
            };
            for result in results {
                failure =
                    failure.or(check(result.error_code, "DescribeConfigs on the group").err());
                let group = result.resource_name.as_str();
                let own = image.group_configs(group);
                let set = result
                    .configs
                    .iter()
                    .filter(|c| c.config_source == SET_ON_THE_GROUP);
                let set = set.filter_map(|c| Some((c.name.as_str(), c.value.as_deref()?)));
                for (key, value) in set.filter(|(k, v)| own.get(*k).is_none_or(|own| own != v)) {
                    let note = Note::new(format!("Group {group} has another {key} on the source."));
                    let option = format!("--config={key}={value}");
                    notes
                        .push(note.with_command(["ottla", "group", "alter", &option, "--", group]));
                }
            }
        }
        notes.extend(failure.map(unknown));
        notes
    }
}
