//! What changes about the findings if a cluster link makes the copy.

use ottla_proto::config::definitions::topic;
use ottla_proto::config::{Support, topic_setting_support};

use crate::migrate::report::{Finding, Severity};
use crate::migrate::topics::must_follow_the_copy;

pub fn suggestion() -> Finding {
    let message = "this report is for a copy by MirrorMaker. A cluster link keeps all offsets, and also copies \
                   inherited settings, ACLs and quotas";
    Finding::note("link", message).action("Add --link to check for a move with `ottla link`.")
}

/// What the link copies becomes a note, and no advice concerns MirrorMaker.
pub fn revise(mut finding: Finding) -> Finding {
    if finding.severity != Severity::Difference {
        return finding;
    }
    let (key, value) = (finding.text("key"), finding.text("value"));
    let support = || topic_setting_support(key, value);
    let on_brokers = || {
        let synonym = topic::find(key).and_then(|def| def.synonyms.first());
        let key = synonym.map_or(key, |synonym| synonym.key);
        format!("{key}={value} on Ottla's brokers")
    };
    let (is_copied, action) = match (finding.kind, finding.text("limit")) {
        ("inherited_setting", _) if support() == Support::Honoured => (
            true,
            format!("`ottla link` sets it on each mirror. For later topics, set {}.", on_brokers()),
        ),
        ("inherited_setting", _) => (false, format!("Set {}.", on_brokers())),
        ("topic_setting", _) if matches!(support(), Support::Refused { .. }) => (
            false,
            "`ottla link` mirrors the topic without it. Check what depends on it.".into(),
        ),
        ("topic_setting", _) if key == "remote.log.copy.disable" => (
            false,
            "Set it to false on the mirror, or size the disks for both tiers.".into(),
        ),
        // A link keeps timestamps, whatever the settings are.
        ("broker_setting", _)
            if key.strip_prefix("log.").is_some_and(|key| must_follow_the_copy(key, value)) =>
        {
            let action = match key.ends_with("difference.max.ms") {
                true => "Set log.message.timestamp.before.max.ms and after.max.ms on Ottla's brokers instead.",
                false => "Set it on Ottla's brokers too.",
            };
            (false, action.into())
        }
        ("acls", _) => (
            true,
            "Turn on Ottla's authorizer. `ottla link` copies them, and `ottla link status` lists any that it leaves out.".into(),
        ),
        ("quotas", _) => (
            true,
            "`ottla link` copies them, and `ottla link status` lists any that it leaves out.".into(),
        ),
        ("share_state", _) => (
            true,
            "`ottla link` copies the start offsets. Let these groups finish their records first, or some are delivered again.".into(),
        ),
        ("streams_offsets", _) => (true, "`ottla link` copies them.".into()),
        ("limit", "replication_factor") => (true, "`ottla link` gives these mirrors fewer replicas.".into()),
        ("limit", "partitions_per_request") => (
            false,
            "`ottla link` cannot create such a topic. Exclude it, and copy it in another way.".into(),
        ),
        ("replication_factor", _) => (
            false,
            "Set default.replication.factor to 3 or 5 on Ottla's brokers: a mirror has at least as many replicas.".into(),
        ),
        _ => return finding,
    };
    if is_copied {
        finding.severity = Severity::Note;
    }
    finding.action(action)
}
