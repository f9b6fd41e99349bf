//! `ottla migrate check`: what a cluster uses that would behave differently on Ottla.

mod limits;
mod link;
mod settings;
mod usage;

use std::collections::BTreeMap;

use super::cluster::Cluster;
use super::report::{Finding, Report};
use super::{groups, topics};

/// `served` has the keys of the APIs that Ottla serves. The copy is made `by_link`, or else by MirrorMaker.
pub async fn check(source: &Cluster, served: &[i16], by_link: bool) -> Result<Report, String> {
    let listing = topics::list(source).await?;
    let mut report = Report::default();
    if listing.may_hide_topics {
        report.add(Finding::hidden("topics", source.side));
    }
    let names = listing.topics.keys().map(String::as_str);
    let names: Vec<&str> = names
        .filter(|name| !listing.is_infrastructure(name))
        .collect();

    let mut of_topics = BTreeMap::new();
    let mut unread = BTreeMap::new();
    for (name, result) in topics::topic_settings(source, &names).await {
        match result {
            Ok(settings) => drop(of_topics.insert(name, settings)),
            Err(failure) => {
                let entry = unread.entry(failure.to_string());
                entry.or_insert((failure, Vec::new())).1.push(name);
            }
        }
    }
    for (failure, names) in unread.into_values() {
        let permission = "DescribeConfigs on the topics";
        let finding = Finding::failed("topic_setting", "the settings", &failure, permission);
        report.add(finding.names("topics", names));
    }
    let mut of_brokers = BTreeMap::new();
    for (id, address) in source.brokers() {
        match topics::broker_settings(source, id, &address).await {
            Ok(settings) => drop(of_brokers.insert(id.to_string(), settings)),
            Err(failure) => {
                let what = format!("the settings of broker {id}");
                let permission = "DescribeConfigs on the cluster";
                report.add(Finding::failed(
                    "broker_setting",
                    what,
                    &failure,
                    permission,
                ));
            }
        }
    }
    report.extend(settings::findings(&of_topics, &of_brokers));
    report.extend(limits::of_topics(&listing, &names, &of_topics));

    match groups::list(source, &listing).await {
        Ok(groups) => {
            report.extend(
                groups
                    .may_hide
                    .then(|| Finding::hidden("groups", source.side)),
            );
            if !groups.has_checked_coordinators {
                report.add(Finding::unchecked_coordinators(source.side));
            }
            report.extend(usage::group_types(&groups, served));
            report.extend(limits::of_groups(source, &groups).await);
        }
        Err(failure) => {
            let permission = "Describe on the cluster";
            report.add(Finding::failed(
                "groups",
                "the groups",
                &failure,
                permission,
            ));
        }
    }
    report.extend(usage::of_cluster(source, served).await);
    match by_link {
        true => report.revise(link::revise),
        false => report.add(link::suggestion()),
    }
    Ok(report)
}
