//! `ottla partition`.

use clap::{ArgGroup, Args, Subcommand, value_parser};
use ottla_admin::groups::Selection;
use ottla_admin::operations::partitions::{self, Placement};
use ottla_admin::operations::pins;
use ottla_admin::operations::reassignments::{self, Ongoing, Target};
use ottla_admin::{Error, Result};
use serde::Serialize;
use serde_json::json;

use super::Context;
use super::change::{Confirmation, report};
use super::output::{self, Table, count, list, optional};

#[derive(Subcommand)]
pub enum Command {
    /// List partitions with their leaders and replicas.
    List(List),
    /// Move replicas to other brokers, or change the replication factor.
    Move(Move),
    /// List the moves in progress.
    Moves,
    /// Cancel moves. The partitions keep their original replicas.
    Cancel {
        #[command(flatten)]
        partitions: Partitions,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Let the balancer move partitions that were placed by hand.
    Unpin {
        #[command(flatten)]
        partitions: Partitions,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Transfer the leadership of partitions to their first replicas.
    ElectLeaders(Partitions),
}

#[derive(Args)]
#[group(required = true, multiple = false)]
pub struct Partitions {
    /// A topic, or some of its partitions.
    #[arg(value_name = "TOPIC[:0,1,...]")]
    topics: Vec<Selection>,
    /// All partitions, including those of internal topics.
    #[arg(long)]
    all: bool,
}

impl Partitions {
    /// Empty for all partitions.
    fn selections(&self) -> &[Selection] {
        if self.all { &[] } else { &self.topics }
    }
}

#[derive(Args)]
pub struct List {
    /// A topic, or some of its partitions [default: all]
    #[arg(value_name = "TOPIC[:0,1,...]")]
    topics: Vec<Selection>,
    /// Only those that have a replica on this broker.
    #[arg(long, value_name = "ID")]
    broker: Option<i32>,
    /// Only those that have no leader.
    #[arg(long)]
    offline: bool,
    /// Only those that have a leader, and a replica that is not in sync. With --offline, both kinds.
    #[arg(long)]
    under_replicated: bool,
    /// Only those that were placed by hand, which the balancer does not move.
    #[arg(long)]
    pinned: bool,
}

#[derive(Args)]
#[command(group(ArgGroup::new("target").required(true)))]
pub struct Move {
    #[command(flatten)]
    partitions: Partitions,
    /// The new replicas, to which the partitions are pinned. The first is the preferred leader.
    #[arg(long, group = "target", value_name = "BROKER,...", value_delimiter = ',', value_parser = value_parser!(i32).range(0..))]
    to: Vec<i32>,
    /// Add or remove replicas until there are N. New ones go to unused racks, then to the brokers with the fewest.
    #[arg(short, long, group = "target", value_name = "N", value_parser = value_parser!(u16).range(1..))]
    replication_factor: Option<u16>,
    /// Wait until the moves are complete.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

pub async fn run(command: Command, context: &Context) -> Result<()> {
    match command {
        Command::List(options) => list_partitions(options, context).await,
        Command::Move(options) => start(options, context).await,
        Command::Moves => {
            let listing = reassignments::list(&context.cluster).await?;
            output::warn(&listing.warnings);
            context.show(&listing, || moves_text(&listing.moves))
        }
        Command::Cancel {
            partitions,
            confirmation,
        } => cancel(partitions.selections(), confirmation, context).await,
        Command::Unpin {
            partitions,
            confirmation,
        } => unpin(partitions.selections(), confirmation, context).await,
        Command::ElectLeaders(selected) => {
            let outcome =
                partitions::elect_leaders(&context.cluster, selected.selections()).await?;
            report(context, outcome, |changed| {
                format!(
                    "Transferred the leadership of {}.",
                    count(changed, "partition")
                )
            })
        }
    }
}

#[derive(Serialize)]
struct Listed {
    #[serde(flatten)]
    placement: Placement,
    pinned: bool,
}

async fn list_partitions(options: List, context: &Context) -> Result<()> {
    let (metadata, mut placements) = match options.pinned {
        true => pins::list(&context.cluster, &options.topics).await?,
        false => partitions::select(&context.cluster, &options.topics).await?,
    };
    placements.retain(|Placement { state, .. }| {
        let has_state = match state.leader {
            _ if !options.offline && !options.under_replicated => true,
            None => options.offline,
            Some(_) => options.under_replicated && state.is_under_replicated(),
        };
        has_state && options.broker.is_none_or(|id| state.replicas.contains(&id))
    });
    let listed = Vec::from_iter(placements.into_iter().map(|placement| Listed {
        pinned: pins::is_pinned(&metadata, &placement.topic, placement.state.partition)
            == Some(true),
        placement,
    }));
    context.show(&json!({ "partitions": listed }), || {
        // Without a pinned partition, the last column stays empty.
        let (title, unpinned) = match listed.iter().any(|each| each.pinned) {
            true => ("pinned", "no"),
            false => ("", ""),
        };
        let mut table = Table::new(["topic", "partition", "leader", "replicas", "in-sync", title]);
        for Listed { placement, pinned } in &listed {
            let Placement { topic, state } = placement;
            table.row([
                topic,
                &state.partition,
                &optional(state.leader),
                &list(&state.replicas),
                &list(&state.in_sync_replicas),
                &if *pinned { "yes" } else { unpinned },
            ]);
        }
        table.to_string()
    })
}

async fn start(options: Move, context: &Context) -> Result<()> {
    let target = match options.replication_factor {
        Some(factor) => Target::ReplicationFactor(factor.into()),
        None => Target::Replicas(options.to),
    };
    let cluster = &context.cluster;
    let moves = reassignments::plan(cluster, options.partitions.selections(), &target).await?;
    if options.replication_factor.is_none()
        && let Some(each) = moves
            .iter()
            .find(|each| each.new_replicas.len() < each.current_replicas.len())
    {
        return Err(Error::invalid(format!(
            "{}-{} has {} replicas, and --to names {}. To keep fewer copies, first lower --replication-factor",
            each.topic,
            each.partition,
            each.current_replicas.len(),
            each.new_replicas.len()
        )));
    }
    let mut table = Table::new(["topic", "partition", "current", "new"]);
    for each in &moves {
        let (current, new) = (list(&each.current_replicas), list(&each.new_replicas));
        table.row([&each.topic, &each.partition, &current, &new]);
    }
    let plan = json!({ "moves": moves });
    if moves.is_empty() {
        return context.show(&plan, || {
            "The partitions already have these replicas.".to_owned()
        });
    }
    let is_in_place = moves.iter().all(reassignments::Move::is_in_place);
    let verb = if is_in_place { "pin" } else { "move" };
    let action = format!("{verb} {}", count(moves.len(), "partition"));
    if !options
        .confirmation
        .ask(context, &plan, &table.to_string(), &action)?
    {
        return Ok(());
    }
    let outcome = match target {
        Target::Replicas(_) => reassignments::start_pinned(cluster, &moves).await?,
        Target::ReplicationFactor(_) => reassignments::start(cluster, &moves).await?,
    };
    if is_in_place {
        return report(context, outcome, |changed| {
            format!("Pinned {}.", count(changed, "partition"))
        });
    }
    if !options.wait || !outcome.errors.is_empty() {
        return report(context, outcome, |changed| {
            let partitions = count(changed, "partition");
            format!("Started to move {partitions}. `ottla partition moves` shows the progress.")
        });
    }
    let mut reported = (0, 0);
    let progress = |remaining: usize, reasons: &[String]| {
        // The reasons contain sizes that change all the time.
        if reported != (remaining, reasons.len()) {
            reported = (remaining, reasons.len());
            output::note(&format!("Waiting for {}.", count(remaining, "partition")));
            output::warn(reasons);
        }
    };
    reassignments::wait(cluster, &moves, progress).await?;
    report(context, outcome, |changed| {
        format!("Moved {}.", count(changed, "partition"))
    })
}

async fn cancel(
    selections: &[Selection],
    confirmation: Confirmation,
    context: &Context,
) -> Result<()> {
    let moves = reassignments::plan_cancel(&context.cluster, selections).await?;
    let plan = json!({ "moves": moves });
    if moves.is_empty() {
        return context.show(&plan, || {
            "None of the partitions is being moved.".to_owned()
        });
    }
    let action = format!("cancel {}", count(moves.len(), "move"));
    if !confirmation.ask(context, &plan, &moves_text(&moves), &action)? {
        return Ok(());
    }
    let outcome = reassignments::cancel(&context.cluster, &moves).await?;
    report(context, outcome, |changed| {
        format!("Cancelled {}.", count(changed, "move"))
    })
}

async fn unpin(
    selections: &[Selection],
    confirmation: Confirmation,
    context: &Context,
) -> Result<()> {
    let (_, placements) = pins::list(&context.cluster, selections).await?;
    let plan = json!({ "partitions": placements });
    if placements.is_empty() {
        return context.show(&plan, || "None of the partitions is pinned.".to_owned());
    }
    let mut table = Table::new(["topic", "partition", "replicas"]);
    for Placement { topic, state } in &placements {
        table.row([topic, &state.partition, &list(&state.replicas)]);
    }
    let action = format!("unpin {}", count(placements.len(), "partition"));
    if !confirmation.ask(context, &plan, &table.to_string(), &action)? {
        return Ok(());
    }
    let outcome = pins::unpin(&context.cluster, &placements).await?;
    report(context, outcome, |changed| {
        format!("Unpinned {}.", count(changed, "partition"))
    })
}

fn moves_text(moves: &[Ongoing]) -> String {
    let mut table = Table::new(["topic", "partition", "replicas", "adding", "removing"]);
    for each in moves {
        table.row([
            &each.topic,
            &each.partition,
            &list(&each.replicas),
            &list(&each.adding),
            &list(&each.removing),
        ]);
    }
    table.to_string()
}
