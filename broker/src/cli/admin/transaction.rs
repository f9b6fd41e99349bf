//! `ottla transaction`.

use clap::Subcommand;
use ottla_admin::groups::Selection;
use ottla_admin::offsets::TopicPartition;
use ottla_admin::operations::brokers;
use ottla_admin::operations::partitions::{self, Placement};
use ottla_admin::operations::transactions::{self, Producer, Transaction};
use ottla_admin::{Error, Result};
use ottla_base::time::iso_timestamp;
use serde_json::json;

use super::Context;
use super::change::Confirmation;
use super::output::{self, Table, list, optional, safe};

#[derive(Subcommand)]
pub enum Command {
    /// List transactional ids with the state of their last transaction.
    List {
        /// Only this state, such as Ongoing, PrepareCommit or PrepareAbort. Can be repeated.
        #[arg(long, value_name = "STATE", value_delimiter = ',')]
        state: Vec<String>,
        /// Only transactions that have been open for this long, such as 1m, or since before this time.
        #[arg(long, value_name = "AGE|TIME", value_parser = super::time::parse_time)]
        older_than: Option<i64>,
    },
    /// Show the transaction of an id, and its partitions.
    Describe { transactional_id: String },
    /// List the producers of partitions, and where their open transactions begin.
    Producers {
        /// A topic, or some of its partitions.
        #[arg(required = true, value_name = "TOPIC[:0,1,...]")]
        topics: Vec<Selection>,
    },
    /// Abort the open transaction of an id in all its partitions, and fence its producer.
    Terminate {
        transactional_id: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// List the open transactions that no coordinator will end.
    FindHanging {
        /// A topic, or some of its partitions [default: all]
        #[arg(value_name = "TOPIC[:0,1,...]")]
        topics: Vec<Selection>,
        /// Only the partitions that this broker leads.
        #[arg(long, value_name = "ID")]
        broker: Option<i32>,
    },
    /// Abort a hanging transaction in one partition.
    Abort {
        #[arg(value_name = "TOPIC:PARTITION")]
        partition: Selection,
        /// Where the transaction begins, as find-hanging shows it.
        #[arg(long, value_name = "OFFSET")]
        start_offset: i64,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

pub async fn run(command: Command, context: &Context) -> Result<()> {
    let cluster = &context.cluster;
    match command {
        Command::List { state, older_than } => {
            let mut listing = transactions::list(cluster, &state).await?;
            if let Some(limit) = older_than {
                listing
                    .transactions
                    .retain(|t| t.start_time.is_some_and(|time| time <= limit));
            }
            output::warn(&listing.warnings);
            context.show(&listing, || list_text(&listing.transactions))
        }
        Command::Describe { transactional_id } => {
            let transaction = transactions::describe(cluster, &transactional_id).await?;
            context.show(&transaction, || describe_text(&transaction))
        }
        Command::Producers { topics } => {
            let partitions = select(&topics, None, context).await?;
            let producers = transactions::producers(cluster, &partitions).await?;
            context.show(&json!({ "producers": producers }), || {
                producers_text(&producers)
            })
        }
        Command::Terminate {
            transactional_id: id,
            confirmation,
        } => {
            let transaction = transactions::plan_terminate(cluster, &id).await?;
            let action = format!("abort the transaction of {id} and fence its producer");
            if !confirmation.ask(context, &transaction, &describe_text(&transaction), &action)? {
                return Ok(());
            }
            transactions::terminate(cluster, &transaction).await?;
            context.show(&transaction, || {
                safe(&format!(
                    "Fenced the producer of {id}. Its transaction has ended."
                ))
            })
        }
        Command::FindHanging { topics, broker } => {
            let partitions = select(&topics, broker, context).await?;
            let hanging = transactions::find_hanging(cluster, &partitions).await?;
            context.show(&json!({ "hanging": hanging }), || {
                match hanging.is_empty() {
                    true => "No transaction is hanging.".to_owned(),
                    false => producers_text(&hanging),
                }
            })
        }
        Command::Abort {
            partition,
            start_offset,
            confirmation,
        } => abort(partition, start_offset, confirmation, context).await,
    }
}

async fn select(
    topics: &[Selection],
    leader: Option<i32>,
    context: &Context,
) -> Result<Vec<TopicPartition>> {
    let (metadata, mut placements) = partitions::select(&context.cluster, topics).await?;
    if let Some(id) = leader {
        brokers::live(&metadata, id)?;
        placements.retain(|placement| placement.state.leader == leader);
    }
    Ok(placements.iter().map(Placement::key).collect())
}

async fn abort(
    selection: Selection,
    start_offset: i64,
    confirmation: Confirmation,
    context: &Context,
) -> Result<()> {
    let [partition] = &select(&[selection], None, context).await?[..] else {
        return Err(Error::invalid("name one partition, as in debits:0"));
    };
    let producer = transactions::plan_abort(&context.cluster, partition, start_offset).await?;
    let (topic, number) = partition;
    let transaction = format!("the transaction at offset {start_offset} of {topic}:{number}");
    let preview = producers_text(std::slice::from_ref(&producer));
    let action = format!("abort {transaction}, which may be committed in other partitions");
    if !confirmation.ask(context, &producer, &preview, &action)? {
        return Ok(());
    }
    transactions::abort(&context.cluster, &producer).await?;
    context.show(&producer, || format!("Aborted {transaction}."))
}

fn list_text(transactions: &[Transaction]) -> String {
    let mut table = Table::new([
        "id",
        "state",
        "producer",
        "coordinator",
        "open-since",
        "partitions",
    ]);
    for transaction in transactions {
        table.row([
            &transaction.transactional_id,
            &transaction.state,
            &transaction.producer_id,
            &transaction.coordinator,
            &optional(transaction.start_time.map(iso_timestamp)),
            &transaction.partitions.len(),
        ]);
    }
    table.to_string()
}

fn describe_text(transaction: &Transaction) -> String {
    let partitions = transaction.partitions.iter();
    let mut fields = Table::default();
    fields.row([&"Id", &transaction.transactional_id]);
    fields.row([&"State", &transaction.state]);
    fields.row([&"Producer", &transaction.producer_id]);
    fields.row([&"Epoch", &transaction.producer_epoch]);
    fields.row([&"Coordinator", &transaction.coordinator]);
    fields.row([
        &"Open since",
        &optional(transaction.start_time.map(iso_timestamp)),
    ]);
    fields.row([&"Timeout", &format!("{} ms", transaction.timeout_ms)]);
    fields.row([
        &"Partitions",
        &list(partitions.map(|(topic, number)| format!("{topic}:{number}"))),
    ]);
    fields.to_string()
}

fn producers_text(producers: &[Producer]) -> String {
    let mut table = Table::new([
        "topic",
        "partition",
        "producer",
        "epoch",
        "sequence",
        "last-record",
        "start-offset",
    ]);
    for producer in producers {
        table.row([
            &producer.topic,
            &producer.partition,
            &producer.producer_id,
            &producer.producer_epoch,
            &producer.last_sequence,
            &optional(producer.last_timestamp.map(iso_timestamp)),
            &optional(producer.transaction_start_offset),
        ]);
    }
    table.to_string()
}
