//! The REST API as functions of the state and a request. No I/O.

mod candidate;
mod config;
mod contracts;
mod delete;
mod register;
pub mod request;
mod rights;
mod schemas;
mod subjects;
#[cfg(test)]
mod tests;

use ottla_schema::Format;
use serde_json::{Value, json};

use crate::error::{Code, Error, Result};
use crate::model::record::Record;
use crate::model::state::{State, Version};
use request::Request;

/// The records to store, and the response once they are stored.
pub type Change = (Vec<Record>, Value);
/// A response that is a string is sent as it is.
pub type Query = fn(&State, &Request) -> Result<Value>;
pub type Command = fn(&State, &Request) -> Result<Change>;

#[derive(Clone)]
pub enum Route {
    Constant(Value),
    ClusterId,
    Read(Query),
    /// A read whose response would mislead if the state were out of date.
    Check(Query),
    Write(Command),
    /// A read, followed by a write if the read finds no schema.
    Ensure(Query, Command),
}

/// Refuses to store what the node could not load again.
fn require_room(bytes: usize) -> Result<()> {
    let full = |refusal| {
        Code::SchemaTooLarge.with(format!(
            "the registry is full: {refusal}, or delete schemas permanently"
        ))
    };
    ottla_budget::SCHEMAS.reserve(bytes).map(drop).map_err(full)
}

fn referenced(name: &str, (other, version): (&str, &Version)) -> Error {
    let remedy = match version.is_deleted {
        true => {
            ". That version is soft-deleted, and still decodes records: delete it permanently first"
        }
        false => "",
    };
    let number = version.number;
    Code::Referenced.with(format!(
        "version {number} of subject '{other}' references '{name}'{remedy}"
    ))
}

pub fn route(method: &str, request: &Request) -> Result<Route> {
    let path: Vec<&str> = request.path.iter().map(String::as_str).collect();
    find(if method == "HEAD" { "GET" } else { method }, &path).ok_or_else(|| {
        match ["GET", "POST"]
            .iter()
            .any(|other| find(other, &path).is_some())
        {
            true => Code::MethodNotAllowed.with("HTTP 405 Method Not Allowed"),
            false => Code::NoRoute.with("HTTP 404 Not Found"),
        }
    })
}

fn find(method: &str, path: &[&str]) -> Option<Route> {
    use Route::{Check, ClusterId, Constant, Ensure, Read, Write};
    Some(match (method, path) {
        ("GET" | "POST", []) => Constant(json!({})),
        ("GET", ["v1", "metadata", "id"]) => ClusterId,
        ("GET", ["v1", "metadata", "version"]) => {
            Constant(json!({"version": env!("CARGO_PKG_VERSION"), "commitId": "ottla"}))
        }
        ("GET", ["contexts"]) => Read(subjects::contexts),
        ("GET", ["schemas"]) => Read(schemas::list),
        ("GET", ["schemas", "types"]) => Constant(json!(Format::ALL.map(Format::as_str))),
        ("GET", ["schemas", "ids", _]) => Read(schemas::by_id),
        ("GET", ["schemas", "ids", _, "schema"]) => {
            Read(|s, r| Ok(schemas::by_id(s, r)?["schema"].take()))
        }
        ("GET", ["schemas", "ids", _, "subjects"]) => Read(schemas::subjects),
        ("GET", ["schemas", "ids", _, "versions"]) => Read(schemas::versions),
        ("GET", ["schemas", "guids", _]) => Read(schemas::by_guid),
        ("GET", ["schemas", "guids", _, "ids"]) => Read(schemas::ids),
        ("GET", ["subjects"]) => Read(subjects::list),
        ("POST", ["subjects", _]) => Read(register::look_up),
        ("DELETE", ["subjects", _]) => Write(delete::subject),
        ("GET", ["subjects", _, "metadata"]) => Read(subjects::by_metadata),
        ("GET", ["subjects", _, "versions"]) => Read(subjects::versions),
        ("POST", ["subjects", _, "versions"]) => Ensure(register::existing, register::register),
        ("GET", ["subjects", _, "versions", _]) => Read(subjects::version),
        ("DELETE", ["subjects", _, "versions", _]) => Write(delete::version),
        ("GET", ["subjects", _, "versions", _, "schema"]) => {
            Read(|s, r| Ok(subjects::version(s, r)?["schema"].take()))
        }
        ("GET", ["subjects", _, "versions", _, "referencedby"]) => Read(subjects::referenced_by),
        (
            "POST",
            ["compatibility", "subjects", _, "versions"]
            | ["compatibility", "subjects", _, "versions", _],
        ) => Check(register::check),
        ("GET", ["config"] | ["config", _]) => Read(config::get),
        ("PUT", ["config"] | ["config", _]) => Write(config::put),
        ("DELETE", ["config"] | ["config", _]) => Write(config::delete),
        ("GET", ["mode"] | ["mode", _]) => Read(config::get_mode),
        ("PUT", ["mode"] | ["mode", _]) => Write(config::put_mode),
        ("DELETE", ["mode"] | ["mode", _]) => Write(config::delete_mode),
        _ => return None,
    })
}
