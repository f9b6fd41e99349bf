//! Transactions as their coordinators know them.

mod hanging;
mod producers;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_transactions_response::TransactionState;
use kafka_protocol::messages::{
    DescribeTransactionsRequest, FindCoordinatorRequest, InitProducerIdRequest,
    ListTransactionsRequest, TransactionalId,
};
use serde::Serialize;

pub use hanging::{abort, find_hanging, plan_abort};
pub use producers::{Producer, producers};

use super::text;
use crate::metadata::address;
use crate::offsets::TopicPartition;
use crate::{Cluster, Error, ErrorKind, Result, Warnings, check, names, retry, topics};

const STATE_TOPIC: &str = "__transaction_state";
const ONGOING: &str = "Ongoing";
/// The states in which a transaction blocks consumers.
const OPEN_STATES: [&str; 4] = [
    ONGOING,
    "PrepareCommit",
    "PrepareAbort",
    "PrepareEpochFence",
];
const IDS_PER_REQUEST: usize = 1_000;

#[derive(Debug, Serialize)]
pub struct Transaction {
    pub transactional_id: String,
    pub state: String,
    pub coordinator: i32,
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub timeout_ms: i32,
    /// When it began, in Unix milliseconds. `None` unless it is open.
    pub start_time: Option<i64>,
    pub partitions: Vec<TopicPartition>,
}

#[derive(Debug, Default, Serialize)]
pub struct Listing {
    /// Ordered by id. Brokers omit the ids that the user may not describe.
    pub transactions: Vec<Transaction>,
    /// Why transactions may be missing.
    pub warnings: Warnings,
}

/// The transactions in these states, or else in any.
pub async fn list(cluster: &Cluster, states: &[String]) -> Result<Listing> {
    let metadata = cluster.metadata().await?;
    let mut listing = Listing::default();
    let state_topic = metadata.topics.get(STATE_TOPIC);
    for state in state_topic.iter().flat_map(|topic| &topic.partitions) {
        listing
            .warnings
            .keep(metadata.leader(STATE_TOPIC, state.partition));
    }
    let filters = states.iter().map(|state| text(state));
    let request = ListTransactionsRequest::default().with_state_filters(filters.collect());
    for broker in &metadata.brokers {
        let listed = retry(|| async {
            let response = cluster
                .call_briefly(&broker.address, 0..=0, &request)
                .await?;
            check("list the transactions", response.error_code, None)?;
            if let Some(state) = response.unknown_state_filters.first() {
                return Err(Error::invalid(format!(
                    "{state} is not a state. Use Empty, Ongoing, PrepareCommit, PrepareAbort, CompleteCommit or CompleteAbort"
                )));
            }
            let mut transactions = Vec::new();
            for listed in response.transaction_states.chunks(IDS_PER_REQUEST) {
                let ids = listed.iter().map(|each| each.transactional_id.clone());
                for described in describe_at(cluster, &broker.address, ids.collect()).await? {
                    match transaction(described, broker.id) {
                        // It has just expired.
                        Err(error) if error.kind == ErrorKind::NotFound => {}
                        found => transactions.push(found?),
                    }
                }
            }
            Ok(transactions)
        });
        let listed = match listed.await {
            Err(error) if error.kind == ErrorKind::Invalid => return Err(error),
            listed => listing.warnings.keep(listed),
        };
        listing.transactions.extend(listed.into_iter().flatten());
    }
    let transactions = &mut listing.transactions;
    transactions.sort_by(|a, b| a.transactional_id.cmp(&b.transactional_id));
    Ok(listing)
}

/// The transactions that have begun and are not complete.
pub async fn list_open(cluster: &Cluster) -> Result<Listing> {
    list(cluster, &OPEN_STATES.map(str::to_owned)).await
}

pub async fn describe(cluster: &Cluster, id: &str) -> Result<Transaction> {
    retry(|| async {
        let (coordinator, address) = coordinator(cluster, id).await?;
        let mut described = describe_at(cluster, &address, vec![TransactionalId(text(id))]).await?;
        transaction(described.pop().ok_or_else(|| unknown(id))?, coordinator)
    })
    .await
}

/// Fails unless the id has a transaction that is open and undecided.
pub async fn plan_terminate(cluster: &Cluster, id: &str) -> Result<Transaction> {
    let transaction = describe(cluster, id).await?;
    if transaction.state != ONGOING {
        return Err(Error::conflict(format!(
            "{id} has no transaction that can be aborted: its state is {}",
            transaction.state
        )));
    }
    Ok(transaction)
}

/// Claims the id as a new producer would. The coordinator aborts the transaction and fences its producer.
pub async fn terminate(cluster: &Cluster, transaction: &Transaction) -> Result<()> {
    let id = &transaction.transactional_id;
    let request = InitProducerIdRequest::default()
        .with_transactional_id(Some(TransactionalId(text(id))))
        .with_transaction_timeout_ms(transaction.timeout_ms);
    retry(|| async {
        let (_, address) = coordinator(cluster, id).await?;
        match cluster.call(&address, 0..=4, &request).await?.error_code {
            // A second request could fence the application's next producer.
            code if code == ResponseError::ConcurrentTransactions.code() => Ok(()),
            code => check(&format!("terminate the transaction of {id}"), code, None),
        }
    })
    .await?;
    let has_ended =
        || async { Ok(describe(cluster, id).await?.start_time != transaction.start_time) };
    topics::wait_until(has_ended).await;
    match has_ended().await? {
        true => Ok(()),
        false => Err(Error::unavailable(format!(
            "the transaction of {id} has not ended yet; its coordinator keeps trying. Check `ottla cluster health`"
        ))),
    }
}

/// The id and the address of the broker.
async fn coordinator(cluster: &Cluster, id: &str) -> Result<(i32, String)> {
    const TRANSACTION: i8 = 1;
    names::check_length(id)?;
    let request = FindCoordinatorRequest::default()
        .with_key_type(TRANSACTION)
        .with_coordinator_keys(vec![text(id)]);
    let found = cluster.call_any(4..=4, &request).await?.coordinators.pop();
    let found = found.ok_or_else(|| unknown(id))?;
    let action = format!("find the coordinator of {id}");
    check(&action, found.error_code, found.error_message)?;
    Ok((found.node_id.0, address(&found.host, found.port)))
}

async fn describe_at(
    cluster: &Cluster,
    address: &str,
    ids: Vec<TransactionalId>,
) -> Result<Vec<TransactionState>> {
    let request = DescribeTransactionsRequest::default().with_transactional_ids(ids);
    let response = cluster.call(address, 0..=0, &request).await?;
    Ok(response.transaction_states)
}

fn transaction(described: TransactionState, coordinator: i32) -> Result<Transaction> {
    let id = described.transactional_id.to_string();
    if described.error_code == ResponseError::TransactionalIdNotFound.code() {
        return Err(unknown(&id));
    }
    check(&format!("describe {id}"), described.error_code, None)?;
    let mut partitions = Vec::new();
    for topic in &described.topics {
        partitions.extend(
            topic
                .partitions
                .iter()
                .map(|p| (topic.topic.to_string(), *p)),
        );
    }
    partitions.sort();
    let is_open = OPEN_STATES.contains(&described.transaction_state.as_str());
    Ok(Transaction {
        transactional_id: id,
        state: described.transaction_state.to_string(),
        coordinator,
        producer_id: described.producer_id.0,
        producer_epoch: described.producer_epoch,
        timeout_ms: described.transaction_timeout_ms,
        start_time: Some(described.transaction_start_time_ms).filter(|time| is_open && *time >= 0),
        partitions,
    })
}

fn unknown(id: &str) -> Error {
    Error::not_found(format!(
        "the transactional id {id} does not exist. `ottla transaction list` shows the ids"
    ))
}
