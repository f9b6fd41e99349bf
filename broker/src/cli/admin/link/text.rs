//! The text output of `ottla link`.

use std::collections::BTreeSet;

use ottla_base::time::utc_text;
use ottla_proto::links::{
    LinkDefinition, LinkState, LinkStatus, MirrorState, Note, PartitionStatus, Response,
    TopicStatus,
};

use crate::cli::admin::output::{Table, count, optional};

/// Further errors of partitions are only counted.
const ERRORS_SHOWN: usize = 20;

pub fn lines(lines: &[String]) -> String {
    lines.iter().map(|line| format!("{line}\n")).collect()
}

/// Names come from the source, so a shell must take each as one word.
fn quoted(word: &str) -> String {
    match word
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "-_.:=/@".contains(c))
    {
        true => word.to_owned(),
        false => format!(
            "'{}'",
            word.replace('\'', r"'\''").replace(['\n', '\r'], " ")
        ),
    }
}

pub fn notes(notes: &[Note]) -> String {
    let note = |note: &Note| {
        let words = note
            .command
            .iter()
            .map(|words| Vec::from_iter(words.iter().map(|word| quoted(word))));
        let command: String = words
            .map(|words| format!("    {}\n", words.join(" ")))
            .collect();
        format!("  {}\n{command}", note.text.replace(['\n', '\r'], " "))
    };
    match notes {
        [] => String::new(),
        _ => format!("Not copied:\n{}", String::from_iter(notes.iter().map(note))),
    }
}

fn seconds(ms: Option<i64>) -> String {
    optional(ms.map(|ms| format!("{:.1}", ms as f64 / 1000.0)))
}

/// The sum of the records, and the most seconds, unless one is unknown.
fn lag<'a>(partitions: impl Iterator<Item = &'a PartitionStatus> + Clone) -> [String; 2] {
    let records: Option<i64> = partitions.clone().map(PartitionStatus::lag_records).sum();
    let times: Option<Vec<i64>> = partitions.map(|each| each.lag_ms).collect();
    [
        optional(records),
        seconds(times.and_then(|times| times.into_iter().max())),
    ]
}

fn state(topic: &TopicStatus) -> &'static str {
    let any = |has: fn(&PartitionStatus) -> bool| topic.partitions.iter().any(has);
    match topic.state {
        _ if topic.partitions.iter().any(|each| !topic.is_settled(each)) => "pending",
        MirrorState::Writable => "writable",
        MirrorState::ReadOnly => "read-only",
        MirrorState::Following if any(|each| each.diverged_offset.is_some()) => "diverged",
        MirrorState::Following if any(|each| each.error.is_some()) => "failing",
        MirrorState::Following if any(|each| each.complete_ms.is_none()) => "copying",
        MirrorState::Following => "following",
    }
}

fn link_state(link: &LinkStatus) -> &'static str {
    let has = |wanted| link.mirrors.iter().any(|topic| state(topic) == wanted);
    match link.state {
        LinkState::Ended => "ended",
        LinkState::Paused => "paused",
        LinkState::Active if has("diverged") => "diverged",
        LinkState::Active if has("failing") || !link.errors.is_empty() => "failing",
        LinkState::Active => "active",
    }
}

pub fn links(links: &[LinkStatus]) -> String {
    let mut table = Table::new([
        "link",
        "state",
        "source",
        "mirrors",
        "lag records",
        "lag seconds",
    ]);
    for link in links {
        let mirrors = link
            .mirrors
            .iter()
            .filter(|topic| topic.state != MirrorState::Writable);
        let [records, time] = lag(mirrors.clone().flat_map(|topic| &topic.partitions));
        table.row([
            &link.name,
            &link_state(link),
            &link.definition.source.join(","),
            &mirrors.count(),
            &records,
            &time,
        ]);
    }
    match links {
        [] => "There are no links.".to_owned(),
        _ => table.to_string(),
    }
}

fn topics<'a>(topics: impl Iterator<Item = &'a TopicStatus>) -> String {
    let mut table = Table::new([
        "topic",
        "state",
        "partitions",
        "lag records",
        "lag seconds",
        "missed",
    ]);
    for topic in topics {
        let [records, time] = lag(topic.partitions.iter());
        let missed: i64 = topic
            .partitions
            .iter()
            .map(|each| each.missed_offsets)
            .sum();
        table.row([
            &topic.topic,
            &state(topic),
            &topic.partitions.len(),
            &records,
            &time,
            &missed,
        ]);
    }
    table.to_string()
}

fn partitions(link: &LinkStatus) -> String {
    let mut table = Table::new([
        "topic",
        "partition",
        "leader",
        "end",
        "source end",
        "complete at",
        "fork",
    ]);
    for (topic, each) in link.partitions() {
        let (leader, end) = (
            optional(each.leader),
            optional(each.leader.and(Some(each.end_offset))),
        );
        let (source, time) = (
            optional(each.source_end_offset),
            optional(each.complete_ms.map(utc_text)),
        );
        table.row([
            &topic.topic,
            &each.partition,
            &leader,
            &end,
            &source,
            &time,
            &optional(each.fork_offset),
        ]);
    }
    table.to_string()
}

/// As `ottla link create --replace` needs them.
fn options(definition: &LinkDefinition) -> String {
    let (excluded, throttle) = (&definition.excluded_topics, definition.throttle_bytes_per_s);
    let options = [
        Some(format!("--topics={}", definition.topics)),
        (!excluded.is_empty()).then(|| format!("--exclude-topics={excluded}")),
        Some(format!("--groups={}", definition.groups)),
        (!definition.copies_access).then(|| "--no-access".to_owned()),
        (throttle > 0).then(|| format!("--throttle={throttle}")),
    ];
    Vec::from_iter(options.iter().flatten().map(|word| quoted(word))).join(" ")
}

pub fn link(link: &LinkStatus, with_partitions: bool) -> String {
    let (name, source) = (&link.name, link.definition.source.join(","));
    let mut text = format!(
        "Link {name} from {source} (cluster {}) is {}.\n",
        link.source_cluster_id,
        link_state(link)
    );
    text += &format!("Options: {}\n", options(&link.definition));
    if let (Some(_), LinkState::Active) = (link.groups_synced_ms_ago, link.state) {
        text += &format!(
            "The offsets of {} were copied {} s ago.\n",
            count(link.group_count, "group"),
            seconds(link.groups_synced_ms_ago)
        );
    }
    text += &match with_partitions {
        true => partitions(link),
        false => topics(link.mirrors.iter()),
    };
    let following = link
        .partitions()
        .filter(|(topic, _)| topic.state == MirrorState::Following);
    let errors = following.filter_map(|(topic, each)| {
        let diverged = each
            .diverged_offset
            .map(|offset| format!("it differs from the source from offset {offset} on"));
        Some(format!(
            "{}-{}: {}",
            topic.topic,
            each.partition,
            diverged.or(each.error.clone())?
        ))
    });
    let errors = Vec::from_iter(link.errors.iter().cloned().chain(errors));
    if !errors.is_empty() {
        text += "Errors:\n";
        text.extend(
            errors
                .iter()
                .take(ERRORS_SHOWN)
                .map(|error| format!("  {error}\n")),
        );
        text.extend(
            (errors.len() > ERRORS_SHOWN)
                .then(|| format!("  And {} more; see --json.\n", errors.len() - ERRORS_SHOWN)),
        );
    }
    text + &aborted_in(link.mirrors.iter()) + &notes(&link.notes)
}

fn chosen(response: &Response) -> impl Iterator<Item = &TopicStatus> {
    let names = BTreeSet::from_iter(&response.topics);
    let mirrors = response.links.iter().flat_map(|link| &link.mirrors);
    mirrors.filter(move |topic| names.contains(&topic.topic))
}

pub fn failover(plan: &Response) -> String {
    let open = chosen(plan)
        .flat_map(|topic| &topic.partitions)
        .filter(|each| each.has_open_transaction);
    format!(
        "Last known lag, without what the source has received since it last answered:\n{}Partitions with an open transaction: {}\n",
        topics(chosen(plan)),
        open.count()
    )
}

pub fn aborted(response: &Response) -> String {
    aborted_in(chosen(response))
}

fn aborted_in<'a>(topics: impl Iterator<Item = &'a TopicStatus>) -> String {
    let (mut table, mut has_rows) = (
        Table::new(["topic", "partition", "producer id", "first offset"]),
        false,
    );
    for topic in topics {
        for (each, aborted) in topic
            .partitions
            .iter()
            .flat_map(|each| each.aborted.iter().map(move |a| (each, a)))
        {
            table.row([
                &topic.topic,
                &each.partition,
                &aborted.producer_id,
                &aborted.first_offset,
            ]);
            has_rows = true;
        }
    }
    match has_rows {
        true => format!(
            "Aborted transactions, each of which may be committed in other partitions:\n{table}"
        ),
        false => String::new(),
    }
}

pub fn diverged(plan: &Response) -> String {
    let mut table = Table::new(["topic", "partition", "differs from", "end"]);
    for topic in chosen(plan) {
        for each in topic
            .partitions
            .iter()
            .filter(|each| each.diverged_offset.is_some())
        {
            table.row([
                &topic.topic,
                &each.partition,
                &optional(each.diverged_offset),
                &each.end_offset,
            ]);
        }
    }
    let listed = BTreeSet::from_iter(chosen(plan).map(|topic| &topic.topic));
    let deleted = plan.topics.iter().filter(|topic| !listed.contains(topic));
    let deleted =
        String::from_iter(deleted.map(|topic| format!("Topic {topic} was deleted here.\n")));
    match listed.is_empty() {
        true => deleted,
        false => format!("{table}{deleted}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_from_the_source_stays_one_word_of_a_command() {
        let note =
            Note::new("User a\nb").with_command(["ottla", "user", "create", "--", "x'; rm *\n"]);
        assert_eq!(
            notes(&[note]),
            "Not copied:\n  User a b\n    ottla user create -- 'x'\\''; rm * '\n"
        );
    }
}
