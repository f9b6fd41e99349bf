//! `ottla topic delete-records`.

use clap::{ArgGroup, Args};
use ottla_admin::groups::Selection;
use ottla_admin::operations::truncation::{self, Before};
use ottla_admin::{Result, own_topics};
use ottla_base::time::iso_timestamp;

use super::Context;
use super::change::{Confirmation, report};
use super::output::{self, Table, count};

#[derive(Args)]
#[command(group(ArgGroup::new("limit").required(true)))]
pub struct Options {
    /// A topic, or some of its partitions.
    #[arg(value_name = "TOPIC[:0,1,...]")]
    topic: Selection,
    /// Delete the records before this offset of one partition, or all records.
    #[arg(long, group = "limit", value_name = "end|OFFSET", value_parser = position)]
    before: Option<Before>,
    /// Delete up to the first record at or after a time, such as 2025-01-31T14:00Z, or 7d for that long ago.
    #[arg(long, group = "limit", value_name = "TIME", value_parser = super::time::parse_time)]
    before_time: Option<i64>,
    /// Allow a topic that holds Ottla's own state.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

fn position(text: &str) -> Result<Before, &'static str> {
    match (text, text.parse()) {
        ("end", _) => Ok(Before::End),
        (_, Ok(offset @ 0..)) => Ok(Before::Offset(offset)),
        _ => Err("give end or an offset, or use --before-time"),
    }
}

pub async fn run(options: Options, context: &Context) -> Result<()> {
    let before = options.before.or(options.before_time.map(Before::Time));
    let before = before.expect("clap requires one");
    if !options.force {
        let name = options.topic.topic();
        own_topics::guard(&context.cluster, name, "delete records of").await?;
    }
    if let Some(time) = options.before_time.filter(|_| !context.json) {
        let time = iso_timestamp(time);
        output::note(&format!(
            "Each partition keeps its first record at or after {time}, and all later ones."
        ));
    }
    let plan = truncation::plan(&context.cluster, &options.topic, before).await?;
    if plan.changes.is_empty() {
        return context.show(&plan, || "There are no such records.".to_owned());
    }
    let mut table = Table::new(["partition", "start", "new-start", "end", "deleted"]);
    for change in &plan.changes {
        table.row([
            &change.partition,
            &change.start_offset,
            &change.new_start_offset,
            &change.end_offset,
            &change.new_start_offset.saturating_sub(change.start_offset),
        ]);
    }
    let records = |partitions| {
        format!(
            "records in {} of topic {}",
            count(partitions, "partition"),
            plan.topic
        )
    };
    let action = format!("permanently delete {}", records(plan.changes.len()));
    if !options
        .confirmation
        .ask(context, &plan, &table.to_string(), &action)?
    {
        return Ok(());
    }
    let outcome = truncation::apply(&context.cluster, &plan).await;
    report(context, outcome, |changed| {
        format!("Deleted {}.", records(changed))
    })
}
