//! Cluster links. The brokers do the work, except for the steps of a reversal, which needs both clusters.

mod reverse;

use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::DescribeClusterRequest;
use ottla_client::Backoff;
use ottla_proto::links::{Action, LINK_TAG, LinkStatus, Request, Response};
pub use reverse::{Reversal, Tail};
use tokio::time::{Instant, sleep};

use crate::{Cluster, Error, Result, check, retry};

pub async fn ask(cluster: &Cluster, request: &Request) -> Result<Response> {
    let request =
        DescribeClusterRequest::default().with_unknown_tagged_field(LINK_TAG, request.encode());
    let response = cluster.call_any(0..=1, &request).await?;
    let message = response.error_message.as_deref().unwrap_or_default();
    match ResponseError::try_from_code(response.error_code) {
        Some(ResponseError::InvalidRequest) if message.starts_with("There is no link") => {
            Err(Error::not_found(message))
        }
        Some(ResponseError::InvalidRequest) => Err(Error::invalid(message)),
        _ => check(
            "reach the links",
            response.error_code,
            response.error_message.clone(),
        ),
    }?;
    let json = response.unknown_tagged_fields.get(&LINK_TAG);
    let unknown = || {
        Error::not_found("this cluster has no links: it is not Ottla, or runs an earlier release")
    };
    json.and_then(|json| Response::parse(json))
        .ok_or_else(unknown)
}

/// Repeats a request while it meets obstacles, for at most `wait`. `report` gets those of each attempt but the last.
pub async fn ask_until_done(
    cluster: &Cluster,
    request: &Request,
    wait: Duration,
    report: &mut impl FnMut(&[String]),
) -> Result<Response> {
    let deadline = Instant::now() + wait;
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
    loop {
        let response = retry(|| ask(cluster, request)).await?;
        if response.obstacles.is_empty() || request.dry_run || Instant::now() >= deadline {
            return Ok(response);
        }
        report(&response.obstacles);
        sleep(backoff.next_delay()).await;
    }
}

/// Of one link, or of all.
pub async fn status(cluster: &Cluster, link: Option<&str>) -> Result<Vec<LinkStatus>> {
    let request = Request {
        link: link.unwrap_or_default().to_owned(),
        dry_run: false,
        action: Action::Status,
    };
    Ok(retry(|| ask(cluster, &request)).await?.links)
}

/// The error of an action whose obstacles have not passed.
pub fn blocked(action: &str, obstacles: &[String]) -> Error {
    const SHOWN: usize = 20;
    let mut lines = Vec::from_iter(obstacles.iter().take(SHOWN).cloned());
    lines.extend(
        (obstacles.len() > SHOWN).then(|| format!("And {} more.", obstacles.len() - SHOWN)),
    );
    Error::conflict(format!("{action}: {}", lines.join(" ")))
}
