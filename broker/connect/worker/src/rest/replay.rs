//! `POST /connectors/{name}/replay-dlq`: not Kafka Connect's.

use std::time::Duration;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State as Held};
use axum::http::StatusCode;
use axum::response::IntoResponse;
use ottla_connect::errors::replay::Selection;
use ottla_connect_sdk::base::error::WorkerError;
use serde::Deserialize;
use serde_json::json;

use super::{Answer, Api, RestError, blocking};

/// An answer comes after this, whether it is done or not: whoever asked asks again.
const ANSWER_WAIT: Duration = Duration::from_secs(5);

/// The `error_code` of status 409 if another replay is running. Clients retry only a rebalance.
pub(super) const ANOTHER_REPLAY: i64 = 40901;

/// All as text, as the command line has it.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Asked {
    from: Option<String>,
    to: Option<String>,
    #[serde(rename = "where")]
    conditions: Vec<String>,
}

fn selection(body: &[u8]) -> Result<Selection, String> {
    let asked = match body {
        [] => Asked::default(),
        body => serde_json::from_slice(body).map_err(|e| e.to_string())?,
    };
    let conditions = asked.conditions.iter().map(|c| c.parse());
    Ok(Selection {
        from: asked.from.map(|b| b.parse()).transpose()?,
        to: asked.to.map(|b| b.parse()).transpose()?,
        conditions: conditions.collect::<Result<_, _>>()?,
    })
}

pub async fn replay(Held(api): Held<Api>, Path(name): Path<String>, body: Bytes) -> Answer {
    let selection = selection(&body).map_err(RestError::bad)?;
    blocking(move || {
        match api.replays.step(&api.herder, &name, selection, ANSWER_WAIT) {
            // A replay needs no group, so this is its only conflict.
            Err(WorkerError::Rebalancing(why)) => {
                let body = json!({"error_code": ANOTHER_REPLAY, "message": why});
                Ok((StatusCode::CONFLICT, Json(body)).into_response())
            }
            progress => Ok(Json(progress?).into_response()),
        }
    })
    .await
}

#[cfg(test)]
mod tests {
    use ottla_connect::errors::replay::Bound;

    use super::*;

    #[test]
    fn a_mistyped_selection_does_not_replay_every_letter() {
        assert_eq!(selection(b""), Ok(Selection::default()));
        let body = r#"{"from":"5","to":"2026-03-01T12:00Z","where":["a=b","c~d"]}"#;
        let expected = Selection {
            from: Some(Bound::Offset(5)),
            to: Some(Bound::TimeMs(1_772_366_400_000)),
            conditions: vec!["a=b".parse().unwrap(), "c~d".parse().unwrap()],
        };
        assert_eq!(selection(body.as_bytes()), Ok(expected));
        for (right, wrong) in [
            ("from", "form"),
            ("5", "5th"),
            ("T12", " at 12"),
            ("c~d", "c"),
            ("]}", ""),
        ] {
            let body = body.replace(right, wrong);
            assert!(selection(body.as_bytes()).is_err(), "{body}");
        }
    }
}
