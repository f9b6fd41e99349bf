//! Runs random transactions: commits, aborts, writes that race with an abort, crashes, and requests of earlier epochs.
//!
//! The classic protocol cannot tell a delayed request from one of the next transaction with the same epoch. A classic
//! writer therefore bumps its epoch after a transaction in which an attempt may still be under way.

use std::collections::BTreeSet;

use kafka_protocol::messages::ApiKey;
use tokio::sync::watch;

use super::producer::{Producer, Versions};
use super::session::Transport;
use super::{PARTITIONS, Plan, offsets_group};
use crate::client::code;
use crate::history::{Id, TxnEvent, TxnId, value};

const VALUE_BYTES: usize = 40;

/// The transaction cannot continue: the producer was fenced, or the transaction timed out.
struct Refused;

pub struct Writer<T> {
    producer: Producer<T>,
    pause_ms: u64,
    next_transaction: u32,
    /// The producer as it was before its last EndTxn, and whether that was a commit.
    earlier: Option<(Producer<T>, bool)>,
}

fn check<T: Transport>(producer: &Producer<T>, api: ApiKey, code: i16) -> Result<(), Refused> {
    match code {
        0 => return Ok(()),
        code::INVALID_PRODUCER_EPOCH
        | code::PRODUCER_FENCED
        | code::INVALID_TXN_STATE
        | code::TRANSACTION_ABORTABLE => {
            let client = producer.session.name;
            producer
                .session
                .record(TxnEvent::Refused { client, api, code });
        }
        _ => producer.session.unexpected(api, code),
    }
    Err(Refused)
}

async fn write<T: Transport>(
    producer: &mut Producer<T>,
    record: Id,
    partition: i32,
) -> Result<(), Refused> {
    let value = value(record, partition, VALUE_BYTES);
    producer
        .session
        .record(TxnEvent::Sent { record, partition });
    let (code, offset) = producer.produce(partition, value).await;
    check(producer, ApiKey::Produce, code)?;
    producer.session.record(TxnEvent::Written {
        record,
        partition,
        offset,
    });
    Ok(())
}

async fn write_offset<T: Transport>(producer: &mut Producer<T>, txn: TxnId) -> Result<(), Refused> {
    let group = offsets_group(&producer.transactional_id);
    let sent_at = producer.session.transport.now();
    let code = producer.commit_offset(&group, txn.offset()).await;
    check(producer, ApiKey::TxnOffsetCommit, code)?;
    producer.session.record(TxnEvent::OffsetWritten {
        txn,
        group,
        sent_at,
        answered_at: producer.session.transport.now(),
    });
    Ok(())
}

impl<T: Transport> Writer<T> {
    pub fn new(mut producer: Producer<T>, plan: &Plan, next_transaction: u32) -> Writer<T> {
        producer.timeout_ms = plan.timeout_ms;
        Writer {
            producer,
            pause_ms: plan.pause_ms,
            next_transaction,
            earlier: None,
        }
    }

    /// Runs until a transaction that began after `stop` has committed.
    pub async fn run(mut self, stop: watch::Receiver<bool>, leaves_open: bool) {
        self.restart().await;
        loop {
            let is_last = *stop.borrow();
            let uncertain = self.producer.session.uncertain;
            let result = self.transaction(is_last).await;
            let is_unsure = self.producer.session.uncertain > uncertain;
            if result.is_err() || (!self.producer.is_v2() && (is_unsure || self.one_in(4))) {
                self.bump().await;
            }
            if is_last && result.is_ok() {
                break;
            }
            self.pause().await;
        }
        if leaves_open {
            let txn = self.next_id();
            let _ = self.fill(txn).await;
        }
    }

    fn one_in(&mut self, n: u64) -> bool {
        self.producer.session.random.one_in(n)
    }

    fn any_partition(&mut self) -> i32 {
        self.producer.session.random.below(PARTITIONS as u64) as i32
    }

    async fn pause(&mut self) {
        self.producer.session.pause(1, self.pause_ms).await;
    }

    fn next_id(&mut self) -> TxnId {
        self.next_transaction += 1;
        TxnId {
            producer: self.producer.session.name,
            number: self.next_transaction,
        }
    }

    /// Starts as a new instance of the transactional id.
    async fn restart(&mut self) {
        loop {
            let code = self.producer.init().await;
            if check(&self.producer, ApiKey::InitProducerId, code).is_ok() {
                return;
            }
            self.pause().await;
        }
    }

    async fn bump(&mut self) {
        if self.producer.versions != Versions::OLDEST {
            let (id, epoch) = (self.producer.id, self.producer.epoch);
            let code = self.producer.init_from(id, epoch).await;
            if check(&self.producer, ApiKey::InitProducerId, code).is_ok() {
                return;
            }
        }
        self.restart().await;
    }

    async fn transaction(&mut self, must_commit: bool) -> Result<(), Refused> {
        let txn = self.next_id();
        self.fill(txn).await?;
        match self.producer.session.random.below(12) {
            _ if must_commit => self.end(txn, true).await,
            0 => {
                self.crash().await;
                Ok(())
            }
            1 | 2 => self.abort_during_write(txn).await,
            3 | 4 => self.end(txn, false).await,
            _ => self.end(txn, true).await,
        }
    }

    async fn add_partition(&mut self, partition: i32) -> Result<(), Refused> {
        let code = self.producer.add_partition(partition).await;
        check(&self.producer, ApiKey::AddPartitionsToTxn, code)
    }

    async fn add_offsets(&mut self) -> Result<(), Refused> {
        let group = offsets_group(&self.producer.transactional_id);
        let code = self.producer.add_offsets(&group).await;
        check(&self.producer, ApiKey::AddOffsetsToTxn, code)
    }

    /// Writes one to four records and perhaps an offset.
    async fn fill(&mut self, txn: TxnId) -> Result<(), Refused> {
        let mut added = BTreeSet::new();
        for index in 0..=self.producer.session.random.below(4) {
            let partition = self.any_partition();
            if added.insert(partition) {
                self.add_partition(partition).await?;
            }
            write(&mut self.producer, txn.record(index as u8), partition).await?;
            if self.one_in(3) {
                self.send_stale().await;
            }
            self.pause().await;
        }
        if self.one_in(2) {
            self.add_offsets().await?;
            write_offset(&mut self.producer, txn).await?;
            self.pause().await;
        }
        Ok(())
    }

    async fn end(&mut self, txn: TxnId, commit: bool) -> Result<(), Refused> {
        self.earlier = Some((self.producer.clone(), commit));
        let session = &self.producer.session;
        if commit {
            let at = session.transport.now();
            session.record(TxnEvent::CommitSent { txn, at });
        }
        let code = self.producer.end(commit).await;
        check(&self.producer, ApiKey::EndTxn, code)?;
        let session = &self.producer.session;
        let at = session.transport.now();
        session.record(TxnEvent::Ended { txn, commit, at });
        Ok(())
    }

    /// The write must precede the abort marker or be refused. Otherwise it hangs, or joins the next transaction.
    async fn abort_during_write(&mut self, txn: TxnId) -> Result<(), Refused> {
        let (partition, is_offset) = (self.any_partition(), self.one_in(3));
        match is_offset {
            true => self.add_offsets().await?,
            false => self.add_partition(partition).await?,
        }
        let mut late = self.producer.clone();
        late.session.random = self.producer.session.random.fork();
        let write = async {
            late.session.pause(0, 10).await;
            match is_offset {
                true => write_offset(&mut late, txn).await,
                false => write(&mut late, txn.record(u8::MAX), partition).await,
            }
        };
        let abort = async {
            self.producer.session.pause(0, 10).await;
            self.end(txn, false).await
        };
        let (_, aborted) = tokio::join!(write, abort);
        self.earlier = Some((late, false));
        self.producer.session.uncertain += 1;
        aborted
    }

    /// Leaves the transaction to its timeout or to the next instance, and then continues it as a zombie.
    async fn crash(&mut self) {
        self.earlier = Some((self.producer.clone(), true));
        self.producer.session.pause(0, 80 * self.pause_ms).await;
        self.restart().await;
        self.send_stale().await;
    }

    /// Sends a request of an earlier epoch. The caller knows that the coordinator has moved on from that epoch's
    /// transaction, so an EndTxn cannot count as a retry.
    async fn send_stale(&mut self) {
        let Some((mut stale, commit)) = self.earlier.take() else {
            return;
        };
        if (stale.id, stale.epoch) == (self.producer.id, self.producer.epoch) {
            return;
        }
        let (txn, partition, epoch) = (self.next_id(), self.any_partition(), stale.epoch);
        let (api, result) = match self.producer.session.random.below(4) {
            0 => (
                ApiKey::Produce,
                write(&mut stale, txn.record(0), partition).await,
            ),
            1 => (ApiKey::TxnOffsetCommit, write_offset(&mut stale, txn).await),
            _ => {
                let code = stale.end(commit).await;
                (ApiKey::EndTxn, check(&stale, ApiKey::EndTxn, code))
            }
        };
        stale.session.record(TxnEvent::Stale {
            client: txn.producer,
            api,
            epoch,
            is_accepted: result.is_ok(),
        });
    }
}
