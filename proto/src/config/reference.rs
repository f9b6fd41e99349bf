//! The tables as a page for people.

use std::collections::BTreeMap;
use std::fmt::Write;

use super::definitions::broker::Recognised;
use super::definitions::{ConfigDef, Effect, Kind, Update, Valid, broker, topic};
use super::environment;
use super::nearest;

/// A reference of every key, as Markdown.
pub fn reference_markdown() -> String {
    let mut page = String::from(
        "# Broker and topic keys\n\n\
         `ottla config` prints this page from the server's own tables, and `ottla config KEY` describes one key. \
         Names, types, defaults and ranges are Kafka's.\n\n\
         | Effect | Meaning |\n\
         | --- | --- |\n\
         | supported | The key works as described. |\n\
         | partly supported | Any valid value is accepted. The table says what applies. |\n\
         | only | The listed values are accepted, and others are rejected. |\n\
         | ignored | Any valid value is accepted and has no effect. The server logs which of these keys are set. |\n\
         | rejected | The key asks for protection that Ottla does not provide. Only its default or an empty value \
         is accepted. |\n\n\
         A value that is malformed or out of range is always an error.\n\n\
         ## Sources and checks\n\n\
         A broker reads its file, then the environment, then `--override` options; the last value of a key wins.\n\n\
         | Source | Rules |\n\
         | --- | --- |\n\
         | File | A Java properties file in UTF-8, UTF-16 or ISO-8859-1, with or without a byte order mark |\n\
         | Environment | `KAFKA_NUM_PARTITIONS` or `KAFKA_CFG_NUM_PARTITIONS` sets `num.partitions`; the second form \
         wins. `__` stands for an underscore and `___` for a hyphen |\n\
         | Secrets | `KAFKA_SSL_*_FILENAME` and `KAFKA_SSL_*_CREDENTIALS` name \
         [files in `/etc/kafka/secrets`](../secure/tls.md#container-images) |\n\
         | Bitnami | `KAFKA_CLIENT_USERS`, `KAFKA_TLS_TYPE` and the other \
         [security variables of Bitnami's image](../secure/tls.md#bitnamis-image) fill in keys that are not set |\n\
         | Cluster id | `CLUSTER_ID`, `KAFKA_CLUSTER_ID` or `KAFKA_KRAFT_CLUSTER_ID` names a new cluster. Without \
         one, the id is random |\n\n\
         An unknown or removed key, or a stray `KAFKA_*` variable, is ignored with a warning that suggests the \
         nearest key. With `--strict` it is an error. A misspelled key that asks for protection is always an error. \
         A file for Kafka with ZooKeeper needs `process.roles` and, for a cluster, `controller.quorum.voters`.\n\n\
         ```sh\n\
         ottla config check server.properties    # check the file and the environment; start and write nothing\n\
         ottla config log.retention.ms           # describe one key\n\
         ```\n\n\
         ## Topic configs\n\n\
         Set with CreateTopics, AlterConfigs or IncrementalAlterConfigs. A topic without a value of \
         its own takes the broker's. The last five are configs of other Kafka versions and of Amazon MSK; \
         DescribeConfigs lists them only where they are set.\n\n\
         An ignored config is stored, and DescribeConfigs returns it. The broker warns once when it is set to \
         a value other than its default. The active controller logs each refused creation or alteration with its \
         reason, up to 20 different ones a minute.\n\n\
         | config | type | default | values | broker's default | effect | description |\n\
         | --- | --- | --- | --- | --- | --- | --- |\n",
    );
    for def in topic_configs() {
        row(&mut page, def, &broker_default(def));
    }
    page.push_str(
        "\n## Keys of server.properties\n\n\
         A key marked *dynamic* may also be altered while the broker runs.\n\n\
         | key | type | default | values | dynamic | effect | description |\n\
         | --- | --- | --- | --- | --- | --- | --- |\n",
    );
    let mut ignored: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for def in broker::all() {
        match def.effect {
            Effect::NoEffect(why) => ignored.entry(why).or_default().push(name_and_type(def)),
            _ => row(&mut page, def, dynamic(def)),
        }
    }
    page.push_str("\n### Ignored keys\n\nThese keys have no effect, because:\n\n");
    for (why, keys) in ignored {
        writeln!(page, "- {why}.\n  {}", keys.join(", ")).expect("a String takes everything");
    }
    page
}

/// Describes the broker key and the topic config of this name. The error suggests the nearest name.
pub fn key_reference(name: &str) -> Result<String, String> {
    let key = environment::key_of(name, "").unwrap_or_else(|| name.to_ascii_lowercase());
    let entry = |def: &ConfigDef, title: &str, label: &str, fifth: &str| {
        let [_, kind, default, valid, fifth, effect, doc] = cells(def, fifth);
        let mut text = format!("{key} ({title})\n  {doc}\n");
        for (label, value) in [
            ("type", kind),
            ("default", default),
            ("values", valid),
            (label, fifth),
            ("effect", effect),
        ] {
            if !value.is_empty() {
                text += &format!("  {label:<16} {value}\n");
            }
        }
        text
    };
    let of_broker = broker::find(&key).map(|def| {
        let title = format!("broker key, {}", environment::variable_of(&key));
        entry(def, &title, "dynamic", dynamic(def))
    });
    let of_topic = topic::find(&key).map(|def| {
        entry(
            def,
            "topic config",
            "broker's default",
            &broker_default(def),
        )
    });
    let entries: Vec<String> = of_broker.into_iter().chain(of_topic).collect();
    if !entries.is_empty() {
        return Ok(entries.join("\n"));
    }
    let names = broker::all().chain(topic_configs()).map(|def| def.name);
    match (broker::recognise(&key), nearest(&key, names)) {
        (Recognised::Foreign(why), _) => Ok(format!("{key} is ignored: {why}\n")),
        (_, Some(meant)) => Err(format!(
            "{name} is not a configuration key; did you mean {meant}?"
        )),
        (_, None) => Err(format!("{name} is not a configuration key")),
    }
}

fn topic_configs() -> impl Iterator<Item = &'static ConfigDef> {
    topic::TOPIC.iter().chain(topic::UNLISTED)
}

fn broker_default(def: &ConfigDef) -> String {
    let keys = def.synonyms.iter().map(|s| format!("`{}`", s.key));
    keys.collect::<Vec<_>>().join(", ")
}

fn dynamic(def: &ConfigDef) -> &'static str {
    match def.update {
        Update::ReadOnly => "",
        Update::PerBroker => "per broker",
        Update::ClusterWide => "cluster-wide",
    }
}

fn name_and_type(def: &ConfigDef) -> String {
    let [name, kind, _, valid, ..] = cells(def, "");
    match valid.is_empty() {
        true => format!("{name} ({kind})"),
        false => format!("{name} ({kind}, {valid})"),
    }
}

fn choices(known: &[&str]) -> String {
    let named = known.iter().map(|&value| match value {
        "" => "empty",
        other => other,
    });
    named.collect::<Vec<_>>().join(", ")
}

fn row(page: &mut String, def: &ConfigDef, fifth: &str) {
    for cell in cells(def, fifth) {
        write!(page, "| {} ", cell.replace('|', "\\|")).expect("a String takes everything");
    }
    page.push_str("|\n");
}

fn cells(def: &ConfigDef, fifth: &str) -> [String; 7] {
    let kind = match def.kind {
        Kind::Boolean => "boolean",
        Kind::String => "string",
        Kind::Int => "int",
        Kind::Short => "short",
        Kind::Long => "long",
        Kind::Double => "double",
        Kind::List => "list",
        Kind::Class => "class",
        Kind::Password => "password",
    };
    let default = match def.default {
        None => "unset".to_owned(),
        Some("") => "empty".to_owned(),
        Some(value) => format!("`{value}`"),
    };
    let valid = match def.valid {
        Valid::Any => String::new(),
        Valid::NonEmpty => "not empty".to_owned(),
        Valid::AtLeast(least) => format!("at least {least}"),
        Valid::Between(least, most) => format!("{least} to {most}"),
        Valid::Ratio(least, most) => format!("{least} to {most}"),
        Valid::OneOf(known) => format!("one of {}", choices(known)),
        Valid::EachOf(known) => format!("any of {}", choices(known)),
    };
    let effect = match def.effect {
        Effect::Honoured => "supported".to_owned(),
        Effect::Partly(what) => format!("partly supported: {what}"),
        Effect::NoEffect(why) => format!("ignored: {why}"),
        Effect::Only(accepted, why) => format!("only `{}`: {why}", accepted.join("`, `")),
        Effect::NotBuilt(what) => format!("rejected: {what}"),
    };
    [
        format!("`{}`", def.name),
        kind.to_owned(),
        default,
        valid,
        fifth.to_owned(),
        effect,
        def.doc.to_owned(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_has_a_complete_row_or_is_listed_as_ignored() {
        let page = reference_markdown();
        let rows: Vec<_> = page
            .lines()
            .filter(|line| line.starts_with("| `"))
            .collect();
        let (_, ignored) = page.split_once("### Ignored keys").expect("the list");
        assert_eq!(
            rows.len() + ignored.matches("` (").count(),
            topic_configs().count() + broker::all().count()
        );
        for row in rows {
            let cells = row.replace("\\|", "").matches('|').count();
            assert_eq!(cells, 8, "{row}");
        }
    }
}
