//! `/connectors/{name}/audit`: an S3 sink's archive. No response has the contents of a record.

use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State as Held};
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use futures_util::{StreamExt, stream};
use ottla_connect_s3::audit::connector;
use ottla_connect_s3::audit::locate::{Position, locate};
use ottla_connect_s3::connector::ArchiveReader;
use ottla_connect_sdk::base::arguments::duration_ms;
use ottla_connect_sdk::clients::client::KafkaConfig;
use serde::Serialize;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

use super::{Answer, Api, Arguments, RestError, blocking};

/// How many requests of a kind run at a time, and for how long. Others wait.
struct Limit {
    slots: Semaphore,
    time: Duration,
}

static LOOKUPS: Limit = Limit {
    slots: Semaphore::const_new(4),
    time: Duration::from_secs(50),
};
static VERIFICATIONS: Limit = Limit {
    slots: Semaphore::const_new(1),
    time: Duration::from_secs(3600),
};

pub async fn status(Held(api): Held<Api>, Path(name): Path<String>) -> Answer {
    inspect(api, name, &LOOKUPS, |archive, _| async move {
        connector::status(archive).await.map_err(unavailable)
    })
    .await
}

pub async fn record(
    Held(api): Held<Api>,
    Path(name): Path<String>,
    position: Result<Query<Position>, QueryRejection>,
) -> Answer {
    let position = position
        .ok()
        .map(|query| query.0)
        .filter(Position::is_valid);
    let position = position
        .ok_or_else(|| RestError::bad("the query needs a valid topic, partition and offset"))?;
    let is_secured = api.is_secured;
    inspect(api, name, &LOOKUPS, move |archive, _| async move {
        if !archive.reads(&position.topic) {
            let message = format!("the connector does not read topic {}", position.topic);
            return Err(RestError::new(StatusCode::NOT_FOUND, message));
        }
        let mut finding = locate(&archive, &position).await.map_err(unavailable)?;
        // The worker does not know whether the caller may read the topic.
        if is_secured && archive.names_have_contents {
            finding.hide_object_names();
        }
        Ok(finding)
    })
    .await
}

/// An administrator's handler outlives its connection, but a response body does not. So the body does the work, and a
/// later error has status 200.
pub async fn verify(
    Held(api): Held<Api>,
    Path(name): Path<String>,
    Query(query): Arguments,
) -> Answer {
    let retention = query
        .get("retention")
        .map(|text| duration_ms(text))
        .transpose();
    let retention = retention.map_err(|why| RestError::bad(format!("retention: {why}")))?;
    api.herder.info(&name)?;
    let work = move |archive, consumer| async move {
        connector::verify(archive, consumer, retention)
            .await
            .map_err(unavailable)
    };
    let response = stream::once(inspect(api, name, &VERIFICATIONS, work));
    let body =
        response.flat_map(|response| response.into_response().into_body().into_data_stream());
    Ok((
        [(header::CONTENT_TYPE, "application/json")],
        Body::from_stream(body),
    )
        .into_response())
}

fn unavailable(message: String) -> RestError {
    RestError::new(StatusCode::BAD_GATEWAY, message)
}

/// Runs `work` on its own thread until it ends, its time is up or the caller disconnects.
async fn inspect<T: Serialize, F: Future<Output = Result<T, RestError>>>(
    api: Api,
    name: String,
    limit: &'static Limit,
    work: impl FnOnce(ArchiveReader, KafkaConfig) -> F + Send + 'static,
) -> Answer {
    let slot = limit.slots.acquire().await;
    let (_connected, disconnected) = oneshot::channel::<()>();
    blocking(move || {
        let _slot = slot;
        let worker = api.herder.worker();
        let (props, clients) = worker.clients(&api.herder.info(&name)?.config)?;
        let archive = ArchiveReader::of(&props, worker.guard());
        let Some(archive) = archive.map_err(|e| RestError::bad(e.to_string()))? else {
            let message = format!("{name} is not an S3 sink with ottla.audit.enable=true");
            return Err(RestError::new(StatusCode::NOT_FOUND, message));
        };
        worker.runtime().block_on(async move {
            tokio::select! {
                done = work(archive, clients.consumer) => done.map(|body| Json(body).into_response()),
                _ = timeout(limit.time, disconnected) => Err(unavailable(format!(
                    "reading the archive took more than {:?}. Check the bucket, or use `ottla audit verify`",
                    limit.time
                ))),
            }
        })
    })
    .await
}
