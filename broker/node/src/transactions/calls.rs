//! Calls to other brokers, with one backoff per broker. Otherwise every transaction would dial a broker that is down.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use ottla_base::Backoff;
use ottla_proto::ids::NodeId;
use ottla_proto::limits::{PEER_REDIAL_MAX_MS, PEER_REDIAL_MIN_MS};
use ottla_proto::peer::control_request;
use tokio::time::Instant;

use super::Transactions;

/// For each broker whose last call failed: when it may be called again, and the delays after that.
#[derive(Default)]
pub(super) struct Outages(Mutex<BTreeMap<NodeId, (Instant, Backoff)>>);

impl Outages {
    /// During an outage, one call per pause is admitted.
    fn admit(&self, broker: NodeId) -> bool {
        let mut outages = self.0.lock().expect("never poisoned");
        let Some((due, backoff)) = outages.get_mut(&broker) else {
            return true;
        };
        let is_due = Instant::now() >= *due;
        if is_due {
            *due = Instant::now() + backoff.next_exact_delay();
        }
        is_due
    }

    fn note(&self, broker: NodeId, has_answered: bool) {
        let mut outages = self.0.lock().expect("never poisoned");
        if has_answered {
            outages.remove(&broker);
        } else {
            let ms = Duration::from_millis;
            let mut backoff = Backoff::new(ms(PEER_REDIAL_MIN_MS), ms(PEER_REDIAL_MAX_MS));
            let first = (Instant::now() + backoff.next_exact_delay(), backoff);
            outages.entry(broker).or_insert(first);
        }
    }
}

impl Transactions {
    /// Sends a request about `count` partitions. Returns Kafka's error code for each, or `None` without a response.
    pub(super) async fn call(
        &self,
        broker: NodeId,
        request: control_request::Kind,
        count: usize,
        wait_ms: u64,
    ) -> Option<Vec<i16>> {
        if !self.outages.admit(broker) {
            return None;
        }
        let controllers = &self.node.controllers;
        let codes = controllers.error_codes(broker, request, count, wait_ms);
        let codes = codes.await.inspect_err(|error| {
            tracing::debug!(broker, %error, "a transaction request to a broker failed");
            // The request may still arrive.
            self.retries.next_generation();
        });
        self.outages.note(broker, codes.is_ok());
        codes.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_broker_that_is_down_is_called_once_per_pause() {
        let (outages, mut calls) = (Outages::default(), 0);
        for _ in 0..10 * PEER_REDIAL_MAX_MS {
            if outages.admit(1) {
                calls += 1;
                outages.note(1, false);
            }
            assert!(outages.admit(2));
            tokio::time::advance(Duration::from_millis(1)).await;
        }
        assert!((10..20).contains(&calls), "{calls}");
        outages.note(1, true);
        assert!(outages.admit(1) && outages.admit(1));
    }
}
