//! The routes under `/api`. Each needs a session.
//!
//! Names go in the query or the body, because browsers rewrite a path segment such as `..`. A GET changes nothing.

mod access;
mod audit;
mod brokers;
mod connectors;
mod groups;
mod history;
mod links;
mod overview;
mod pipelines;
mod records;
pub mod rules;
mod schemas;
mod search;
mod topics;

use axum::Router;

pub fn routes() -> Router {
    Router::new()
        .merge(connectors::routes())
        .merge(access::routes())
        .merge(brokers::routes())
        .merge(groups::routes())
        .merge(history::routes())
        .merge(links::routes())
        .merge(overview::routes())
        .merge(pipelines::routes())
        .merge(audit::routes())
        .merge(records::routes())
        .merge(rules::routes())
        .merge(schemas::routes())
        .merge(search::routes())
        .merge(topics::routes())
}
