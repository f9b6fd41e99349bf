//! Searches, tails and exports records. A search with a SQL condition runs in a child process with limits.

use std::io;

use axum::response::Response;
use axum::routing::post;
use axum::{Json, Router};
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream, try_unfold};
use ottla_admin::Cluster;
use ottla_admin::records::{
    Browser, Decoder, Export, ExportUpdate, FileFormat, Search, Tail, Update,
};
use serde::{Deserialize, Serialize};
use tokio::runtime::Builder;

use super::rules::process::{Job, Output};
use crate::error::ApiError;
use crate::ndjson::ndjson;
use crate::session::{Access, Session};

/// The browser holds the whole file. As Base64 it must also fit the request that imports it.
pub const FILE_BYTES_MAX: usize = 10 << 20;

pub fn routes() -> Router {
    Router::new()
        .route("/records/search", post(page))
        .route("/records/tail", post(tail))
        .route("/records/export", post(export))
}

#[derive(Serialize, Deserialize)]
pub struct Request {
    search: Search,
    mode: Mode,
}

#[derive(Serialize, Deserialize)]
enum Mode {
    Page,
    Tail,
    Export(FileFormat),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ExportRequest {
    search: Search,
    format: FileFormat,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Line {
    Records(Update),
    File(ExportUpdate),
}

type Lines = BoxStream<'static, Result<Line, ApiError>>;

async fn page(session: Session, Json(search): Json<Search>) -> Result<Response, ApiError> {
    respond(session, search, Mode::Page).await
}

async fn tail(session: Session, Json(search): Json<Search>) -> Result<Response, ApiError> {
    respond(session, search, Mode::Tail).await
}

async fn export(
    session: Session,
    Json(request): Json<ExportRequest>,
) -> Result<Response, ApiError> {
    respond(session, request.search, Mode::Export(request.format)).await
}

async fn respond(session: Session, search: Search, mode: Mode) -> Result<Response, ApiError> {
    let request = Request { search, mode };
    if request.search.condition.trim().is_empty() {
        let decoder = Decoder::new(session.registry().ok());
        return Ok(ndjson(request.open(session.cluster(), decoder).await?));
    }
    let job = Job::Search(request, Box::new(Access::of(&session)));
    let mut lines = job.start().await?;
    Ok(ndjson(stream::poll_fn(move |context| {
        lines.poll_recv(context)
    })))
}

impl Request {
    async fn open(self, cluster: &Cluster, decoder: Decoder) -> Result<Lines, ApiError> {
        let Request { search, mode } = self;
        Ok(match mode {
            Mode::Page => {
                let browser = Browser::search(cluster, decoder, search).await?;
                Box::pin(try_unfold(browser, |mut browser| async {
                    let update = browser.next().await?;
                    Ok::<_, ApiError>(update.map(|update| (Line::Records(update), browser)))
                }))
            }
            Mode::Tail => {
                let tail = Tail::search(cluster, decoder, search).await?;
                Box::pin(try_unfold(tail, |mut tail| async {
                    Ok::<_, ApiError>(Some((Line::Records(tail.next().await?), tail)))
                }))
            }
            Mode::Export(format) => {
                let export = Export::open(cluster, decoder, search, format, FILE_BYTES_MAX).await?;
                Box::pin(try_unfold(export, |mut export| async {
                    let update = export.next().await?;
                    Ok::<_, ApiError>(update.map(|update| (Line::File(update), export)))
                }))
            }
        })
    }
}

/// Runs in the child process.
pub fn run(request: Request, access: Access, output: Output) -> io::Result<()> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let opened = async {
            let decoder = Decoder::new(access.registry().ok());
            request.open(&access.cluster()?, decoder).await
        };
        let mut lines = match opened.await {
            Ok(lines) => lines,
            Err(error) => return output.send::<Line>(Err(error)),
        };
        while let Some(line) = lines.next().await {
            output.send(line)?;
        }
        Ok(())
    })
}
