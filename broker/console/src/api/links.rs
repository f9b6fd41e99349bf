//! The cluster's links. The brokers check the user's rights, and return no credentials.

use axum::extract::Query;
use axum::routing::get;
use axum::{Json, Router};
use ottla_admin::links;
use serde::{Deserialize, Serialize};

use crate::error::{ApiError, ApiResult};
use crate::session::Session;

pub fn routes() -> Router {
    Router::new().route("/links", get(status))
}

/// Without a name, all links are meant.
#[derive(Deserialize)]
struct Link {
    name: Option<String>,
}

async fn status(session: Session, link: Query<Link>) -> ApiResult<impl Serialize> {
    // The navigation asks for every user, and a denied request would be reported as a problem of the cluster.
    if !session.cluster().may_describe().await? {
        return Err(ApiError::denied(
            "Links need an ACL that allows Describe on the cluster.",
        ));
    }
    let links = links::status(session.cluster(), link.name.as_deref()).await?;
    Ok(Json(links))
}
