//! ListTransactions v0 to v2 (KIP-664, KIP-994: duration from v1, KIP-1152: id pattern from v2).

use std::sync::Arc;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::list_transactions_response::TransactionState;
use kafka_protocol::messages::{ListTransactionsRequest, ListTransactionsResponse};
use kafka_protocol::protocol::StrBytes;
use ottla_coordinator::re2::{self, Alphabet, Pattern};
use ottla_coordinator::transactions::{Filter, Listed, State};
use ottla_proto::limits::TRANSACTION_PATTERN_BYTES;

use super::RequestContext;
use crate::kafka::services::Services;

/// Valid filters that match nothing: Kafka uses these states only in passing.
const TRANSIENT_STATES: [&str; 2] = ["Dead", "PrepareEpochFence"];

pub(super) async fn handle(
    services: &Services,
    context: &RequestContext,
    request: ListTransactionsRequest,
) -> ListTransactionsResponse {
    let listed = match filter(&request) {
        Ok(filter) => services.transactions.list(filter).await,
        Err(error) => Err(error),
    };
    // After the scan, which can take seconds: other large responses need a place too.
    context.wait_for_place(services).await;
    response(request.state_filters, listed.map(|(listed, _permit)| listed))
}

fn filter(request: &ListTransactionsRequest) -> Result<Filter, ResponseError> {
    let names = &request.state_filters;
    let is_named = |state: &State| names.iter().any(|name| name.as_str() == state.as_str());
    let pattern = request.transactional_id_pattern.as_deref();
    let pattern = pattern.filter(|p| !p.is_empty()).map(whole_id).transpose();
    let pattern = pattern.map_err(|_| ResponseError::InvalidRegularExpression)?;
    Ok(Filter {
        states: (!names.is_empty()).then(|| State::ALL.into_iter().filter(is_named).collect()),
        producer_ids: Arc::new(request.producer_id_filters.iter().map(|id| id.0).collect()),
        duration_ms: Some(request.duration_filter).filter(|ms| *ms >= 0),
        matches_id: Arc::new(move |id: &str| pattern.as_ref().is_none_or(|p| p.matches(id))),
        bytes_max: usize::MAX,
    })
}

/// A pattern that must match the whole id.
fn whole_id(pattern: &str) -> Result<Pattern, re2::Error> {
    if pattern.len() > i16::MAX as usize {
        return Err(re2::Error::TooLarge);
    }
    Pattern::compile(pattern, Alphabet::Unicode, TRANSACTION_PATTERN_BYTES)
}

fn response(
    mut state_filters: Vec<StrBytes>,
    listed: Result<Vec<Listed>, ResponseError>,
) -> ListTransactionsResponse {
    let known = State::ALL.map(State::as_str);
    state_filters.retain(|s| !known.contains(&s.as_str()) && !TRANSIENT_STATES.contains(&s.as_str()));
    let state = |listed: Listed| {
        let id = StrBytes::from_string(listed.transactional_id.to_string());
        TransactionState::default()
            .with_transactional_id(id.into())
            .with_producer_id(listed.producer_id.into())
            .with_transaction_state(StrBytes::from_static_str(listed.state.as_str()))
    };
    match listed {
        Ok(listed) => ListTransactionsResponse::default()
            .with_unknown_state_filters(state_filters)
            .with_transaction_states(listed.into_iter().map(state).collect()),
        Err(error) => ListTransactionsResponse::default().with_error_code(error.code()),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;
    use proptest::result::maybe_ok;
    use proptest::sample::select;

    use super::super::responses::{error, int64, list, str_bytes, text};
    use super::*;

    pub(in crate::kafka::api) fn responses(_: i16) -> BoxedStrategy<ListTransactionsResponse> {
        let listed = (text(), int64(), select(State::ALL.to_vec()));
        let listed = listed.prop_map(|(id, producer_id, state)| Listed {
            transactional_id: id.into(),
            producer_id,
            state,
        });
        (list(str_bytes()), maybe_ok(list(listed), error()))
            .prop_map(|(filters, listed)| response(filters, listed))
            .boxed()
    }

    pub(in crate::kafka::api) fn as_of(
        _: i16,
        response: ListTransactionsResponse,
    ) -> ListTransactionsResponse {
        response
    }

    #[test]
    fn a_pattern_matches_whole_ids() {
        let pattern = whole_id("a|b.").unwrap();
        let matches = ["a", "bc", "ab", "bcd"].map(|id| pattern.matches(id));
        assert_eq!(matches, [true, true, false, false]);
        assert!(whole_id("a)|(b").is_err());
        assert!(whole_id(r"\Qa(\E.").unwrap().matches("a(b"));
    }
}
