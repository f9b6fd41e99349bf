//! Kafka Connect's REST API: its paths, answers and statuses.

mod archive;
mod archive_client;
pub mod audit_topic;
mod budget;
mod changes;
pub mod client;
mod forward;
pub mod listener;
mod loggers;
mod models;
mod offsets;
mod preview;
mod replay;
mod review;
mod rights;
mod routes;
pub mod settings;
#[cfg(test)]
mod tests;
mod topics;

use std::collections::HashMap;
use std::sync::Arc;

use axum::extract::{Path, Query, State as Held};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use ottla_connect::cluster::configs::Target;
use ottla_connect::config::classes::{JAVA_PLUGINS, PluginKind};
use ottla_connect::config::files::{self, InitialState};
use ottla_connect::config::validate::ConfigKeyInfo;
use ottla_connect::config::{HIDDEN, Props, tables::connector};
use ottla_connect::transform::{self, PREDICATES, TRANSFORMS};
use ottla_connect_sdk::base::error::WorkerError;
use ottla_connect_sdk::base::{masking, secrets};
use ottla_connect_sdk::clients::{converters, group_offsets};
use serde_json::{Value, json};

use crate::registry::{Class, unknown_class};
use crate::runtime::herder::{Herder, Info, Restart, TaskInfo};
use crate::runtime::metrics;
use crate::runtime::replay::Replays;
use rights::Caller;

/// Longest body of a request.
const BODY_BYTES_MAX: usize = files::MAX_FILE_BYTES;

type Answer = Result<Response, RestError>;
type Arguments = Query<HashMap<String, String>>;

/// As Kafka Connect says what is wrong.
pub struct RestError {
    status: StatusCode,
    message: String,
}

impl RestError {
    pub(super) fn new(status: StatusCode, message: impl Into<String>) -> RestError {
        RestError {
            status,
            message: message.into(),
        }
    }

    fn bad(message: impl Into<String>) -> RestError {
        RestError::new(StatusCode::BAD_REQUEST, message)
    }
}

impl IntoResponse for RestError {
    fn into_response(self) -> Response {
        ottla_security::http::error(self.status, &secrets::hide(&self.message))
    }
}

impl From<WorkerError> for RestError {
    fn from(error: WorkerError) -> RestError {
        let status = match &error {
            WorkerError::NotFound(_) | WorkerError::NoTask(..) => StatusCode::NOT_FOUND,
            WorkerError::Exists(_) | WorkerError::Rebalancing(_) => StatusCode::CONFLICT,
            WorkerError::Config(_) | WorkerError::NotStopped(_) | WorkerError::NoOffset(_) => {
                StatusCode::BAD_REQUEST
            }
            WorkerError::Client(_) | WorkerError::Other(_) => StatusCode::INTERNAL_SERVER_ERROR,
        };
        let message = match &error {
            WorkerError::Config(problems) => format!(
                "Connector configuration is invalid and contains the following {} error(s):\n{error}\n\
                 You can also find the above list of errors at the endpoint \
                 `/connector-plugins/{{connectorType}}/config/validate`",
                problems.len()
            ),
            _ => error.to_string(),
        };
        RestError { status, message }
    }
}

#[derive(Clone)]
pub struct Api {
    pub(super) herder: Arc<dyn Herder>,
    replays: Arc<Replays>,
    /// Callers log in, and answers mask secrets.
    is_secured: bool,
    /// Other workers are reached over HTTPS.
    uses_tls: bool,
}

impl Api {
    /// A connector as callers may see it.
    fn shown(&self, name: &str) -> Result<Info, WorkerError> {
        let mut info = self.herder.info(name)?;
        if self.is_secured {
            for task in &mut info.tasks {
                for text in task.trace.iter_mut().chain(&mut task.warnings) {
                    *text = masking::scrub(&info.config, text);
                }
            }
            let config = info.config.clone();
            for problem in info.problems_mut() {
                problem.cause = masking::scrub(&config, &problem.cause);
            }
            info.config = masking::mask(&config);
        }
        Ok(info)
    }

    /// A configuration from a caller, with the stored secrets in place of masked values.
    fn unmasked(&self, name: &str, given: Props) -> Result<Props, RestError> {
        if !self.is_secured {
            return Ok(given);
        }
        let stored = self.herder.info(name).map(|info| info.config);
        masking::restore(given, &stored.unwrap_or_default()).map_err(RestError::bad)
    }
}

async fn not_found() -> RestError {
    RestError::new(StatusCode::NOT_FOUND, "HTTP 404 Not Found")
}

/// Work that waits for threads or brokers does not hold up the others.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, RestError> + Send + 'static,
) -> Result<T, RestError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|e| {
        Err(RestError {
            status: StatusCode::INTERNAL_SERVER_ERROR,
            message: e.to_string(),
        })
    })
}

async fn root(Held(api): Held<Api>) -> Answer {
    let cluster =
        blocking(move || Ok(group_offsets::cluster_id(api.herder.worker().props()))).await?;
    let body = json!({
        "version": env!("CARGO_PKG_VERSION"),
        "commit": "unknown",
        "kafka_cluster_id": cluster,
    });
    Ok(Json(body).into_response())
}

async fn health() -> Answer {
    let body = json!({"status": "healthy", "message": "Worker has completed startup and is ready to handle requests."});
    Ok(Json(body).into_response())
}

async fn exposition(Held(api): Held<Api>) -> Answer {
    let text = blocking(move || {
        let names = api.herder.names().into_iter();
        // One that is removed meanwhile is left out.
        let connectors = names.filter_map(|name| api.herder.info(&name).ok());
        let mut text = metrics::text(&connectors.collect::<Vec<_>>());
        api.herder.worker().ingest_metrics().render(&mut text);
        Ok(text)
    });
    let text = text.await?;
    let kind = "text/plain; version=0.0.4; charset=utf-8";
    Ok(([(header::CONTENT_TYPE, kind)], text).into_response())
}

async fn list(
    Held(api): Held<Api>,
    Extension(caller): Extension<Caller>,
    Query(query): Arguments,
    raw: axum::extract::RawQuery,
) -> Answer {
    let mut names = api.herder.names();
    names.retain(|name| caller.sees(name));
    if !query.contains_key("expand") {
        return Ok(Json(names).into_response());
    }
    let all = blocking(move || Ok(expanded(&api, names, &raw.0.unwrap_or_default()))).await?;
    Ok(Json(all).into_response())
}

/// `expand` may be in the query several times.
fn expanded(api: &Api, names: Vec<String>, query: &str) -> Value {
    let wants = |what: &str| query.split('&').any(|p| p == format!("expand={what}"));
    let mut all = serde_json::Map::new();
    for name in names {
        let Ok(info) = api.shown(&name) else {
            continue;
        };
        let mut entry = serde_json::Map::new();
        if wants("info") {
            entry.insert("info".into(), info_json(&info));
        }
        if wants("status") {
            entry.insert("status".into(), status_json(&info));
        }
        if wants("flow")
            && let Some((config, _)) = api.herder.configured(&name)
        {
            entry.insert(
                "flow".into(),
                json!(api.herder.worker().flow(&name, &config)),
            );
        }
        all.insert(name, entry.into());
    }
    all.into()
}

pub fn config_json(config: &Props) -> Value {
    let entries = config
        .iter()
        .map(|(k, v)| (k.clone(), Value::from(v.as_str())));
    Value::Object(entries.collect())
}

fn kind(config: &Props) -> PluginKind {
    let class = config.get("connector.class").and_then(|c| Class::named(c));
    class.map_or(PluginKind::Sink, Class::kind)
}

fn info_json(info: &Info) -> Value {
    let tasks = info.tasks.iter();
    let tasks = tasks.map(|task| json!({"connector": info.name, "task": task.id}));
    json!({
        "name": info.name,
        "config": config_json(&info.config),
        "tasks": tasks.collect::<Vec<_>>(),
        "type": kind(&info.config).name(),
    })
}

fn status_json(info: &Info) -> Value {
    let mut body = json!({
        "name": info.name,
        "connector": {
            "state": info.state,
            "worker_id": info.worker_id,
            "version": env!("CARGO_PKG_VERSION"),
        },
        "tasks": info.tasks.iter().map(task_json).collect::<Vec<_>>(),
        "type": kind(&info.config).name(),
    });
    if !info.problems.is_empty() {
        body["connector"]["problems"] = json!(info.problems);
    }
    body
}

fn task_json(task: &TaskInfo) -> Value {
    let mut body = json!({
        "id": task.id,
        "state": task.state,
        "worker_id": task.worker_id,
        "version": env!("CARGO_PKG_VERSION"),
    });
    if let Some(trace) = &task.trace {
        body["trace"] = json!(trace);
    }
    if !task.warnings.is_empty() {
        body["warnings"] = json!(task.warnings);
    }
    if !task.problems.is_empty() {
        body["problems"] = json!(task.problems);
    }
    body
}

/// A body is often a file as an editor saved it, with a byte order mark or in UTF-16.
fn decoded(body: &[u8]) -> Result<String, RestError> {
    ottla_base::properties::decode(body).map_err(|e| RestError::bad(e.to_string()))
}

fn flat(body: &[u8]) -> Result<Value, RestError> {
    serde_json::from_str(&decoded(body)?).map_err(|e| RestError::bad(format!("not JSON: {e}")))
}

async fn create(
    Held(api): Held<Api>,
    Extension(caller): Extension<Caller>,
    body: axum::body::Bytes,
) -> Answer {
    blocking(move || {
        let text = decoded(&body)?;
        let file = files::parse("request", &text).map_err(|e| RestError::bad(e.to_string()))?;
        let (name, state) = (file.name.clone(), Some(file.initial_state));
        caller.may_alter(&name)?;
        let config = caller.admit(&api, &name, api.unmasked(&name, file.config)?)?;
        api.herder.put(&name, config, state, false)?;
        let info = api.shown(&name)?;
        // As bytes, because a header from a string must be ASCII.
        let place = [(header::LOCATION, format!("/connectors/{name}").into_bytes())];
        Ok((StatusCode::CREATED, place, Json(info_json(&info))).into_response())
    })
    .await
}

fn props(name: &str, body: &[u8]) -> Result<Props, RestError> {
    if !flat(body)?.is_object() {
        return Err(RestError::bad("the body must be an object"));
    }
    let file = files::parse_named("request", &decoded(body)?, Some(name));
    let file = file.map_err(|e| RestError::bad(e.to_string()))?;
    if file.name != name {
        return Err(RestError::bad(format!(
            "Connector name configuration ({}) doesn't match connector name in the URL ({name})",
            file.name
        )));
    }
    Ok(file.config)
}

async fn put_config(
    Held(api): Held<Api>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    body: axum::body::Bytes,
) -> Answer {
    blocking(move || {
        let config = api.unmasked(&name, props(&name, &body)?)?;
        let config = caller.admit(&api, &name, config)?;
        let new = api.herder.put(&name, config, None::<InitialState>, true)?;
        let status = if new {
            StatusCode::CREATED
        } else {
            StatusCode::OK
        };
        Ok((status, Json(info_json(&api.shown(&name)?))).into_response())
    })
    .await
}

/// KIP-477: what is null goes, the rest is put over what is there.
async fn patch_config(
    Held(api): Held<Api>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    body: axum::body::Bytes,
) -> Answer {
    blocking(move || {
        // Secrets that the patch leaves alone are subject to the same rules as masked values.
        let mut config = api.shown(&name)?.config;
        let Value::Object(map) = flat(&body)? else {
            return Err(RestError::bad("the body must be an object"));
        };
        for (key, value) in &map {
            if value.is_null() {
                config.shift_remove(key);
            }
        }
        let patch = props(&name, &body)?;
        config.extend(patch);
        let config = caller.admit(&api, &name, api.unmasked(&name, config)?)?;
        api.herder.put(&name, config, None, true)?;
        Ok(Json(info_json(&api.shown(&name)?)).into_response())
    })
    .await
}

async fn one(Held(api): Held<Api>, Path(name): Path<String>) -> Answer {
    Ok(Json(info_json(&api.shown(&name)?)).into_response())
}

async fn config(Held(api): Held<Api>, Path(name): Path<String>) -> Answer {
    Ok(Json(config_json(&api.shown(&name)?.config)).into_response())
}

async fn remove(Held(api): Held<Api>, Path(name): Path<String>) -> Answer {
    blocking(move || Ok(api.herder.remove(&name)?)).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

async fn status(Held(api): Held<Api>, Path(name): Path<String>) -> Answer {
    Ok(Json(status_json(&api.shown(&name)?)).into_response())
}

async fn tasks(Held(api): Held<Api>, Path(name): Path<String>) -> Answer {
    let info = api.shown(&name)?;
    let tasks = info.tasks.iter().map(|task| {
        json!({"id": {"connector": name, "task": task.id}, "config": config_json(&info.config)})
    });
    Ok(Json(tasks.collect::<Vec<_>>()).into_response())
}

async fn task_status(Held(api): Held<Api>, Path((name, task)): Path<(String, u32)>) -> Answer {
    let info = api.shown(&name)?;
    let found = info.tasks.iter().find(|t| t.id == task);
    let found = found.ok_or(WorkerError::NoTask(name, task))?;
    Ok(Json(task_json(found)).into_response())
}

async fn restart_task(Held(api): Held<Api>, Path((name, task)): Path<(String, u32)>) -> Answer {
    blocking(move || Ok(api.herder.restart(&name, Restart::Task(task))?)).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// In any letter case, as in Kafka Connect: Python's HTTP clients send `True`.
fn flag(query: &HashMap<String, String>, key: &str) -> Option<bool> {
    query.get(key)?.to_ascii_lowercase().parse().ok()
}

/// KIP-745: alone it restarts the connector, which has nothing of its own to restart here.
async fn restart(
    Held(api): Held<Api>,
    Path(name): Path<String>,
    Query(query): Arguments,
) -> Answer {
    let is_on = |key: &str| flag(&query, key) == Some(true);
    let (tasks, failed) = (is_on("includeTasks"), is_on("onlyFailed"));
    let info = blocking(move || {
        let what = Restart::Connector {
            include_tasks: tasks,
            only_failed: failed,
        };
        api.herder.restart(&name, what)?;
        Ok(api.shown(&name)?)
    })
    .await?;
    if tasks || failed {
        return Ok((StatusCode::ACCEPTED, Json(status_json(&info))).into_response());
    }
    Ok(StatusCode::NO_CONTENT.into_response())
}

async fn set(api: Api, name: String, target: Target, status: StatusCode) -> Answer {
    blocking(move || Ok(api.herder.set_target(&name, target)?)).await?;
    Ok(status.into_response())
}

async fn pause(Held(api): Held<Api>, Path(name): Path<String>) -> Answer {
    set(api, name, Target::Paused, StatusCode::ACCEPTED).await
}

async fn resume(Held(api): Held<Api>, Path(name): Path<String>) -> Answer {
    set(api, name, Target::Running, StatusCode::ACCEPTED).await
}

async fn stop(Held(api): Held<Api>, Path(name): Path<String>) -> Answer {
    set(api, name, Target::Stopped, StatusCode::NO_CONTENT).await
}

async fn plugins(Query(query): Arguments) -> Answer {
    let version = env!("CARGO_PKG_VERSION");
    let plugin = |class: &str, kind: PluginKind| json!({"class": class, "type": kind.name(), "version": version});
    let mut all: Vec<Value> = Class::all().map(|c| plugin(c.name(), c.kind())).collect();
    if flag(&query, "connectorsOnly") == Some(false) {
        let groups = [
            (connector::CONVERTERS, PluginKind::Converter),
            (connector::HEADER_CONVERTERS, PluginKind::HeaderConverter),
        ];
        for (classes, kind) in groups {
            all.extend(classes.iter().map(|c| plugin(c, kind)));
        }
        all.extend(
            TRANSFORMS
                .iter()
                .map(|t| plugin(t.class, PluginKind::Transformation)),
        );
        all.extend(
            PREDICATES
                .iter()
                .map(|p| plugin(p.class, PluginKind::Predicate)),
        );
    }
    Ok(Json(all).into_response())
}

/// The keys of a transform, predicate or converter.
fn other_keys(class: &str) -> Answer {
    let keys = transform::keys(class).map(Vec::from_iter);
    let Some(keys) = keys.or_else(|| converters::keys(class)) else {
        let message = format!("Unknown plugin {class}. {JAVA_PLUGINS}");
        return Err(RestError::new(StatusCode::NOT_FOUND, message));
    };
    Ok(Json(Vec::from_iter(keys.into_iter().map(ConfigKeyInfo::of))).into_response())
}

/// KIP-769: the keys of a plugin.
async fn keys(Held(api): Held<Api>, Path(class): Path<String>) -> Answer {
    let Some(class) = Class::named(&class) else {
        return other_keys(&class);
    };
    blocking(move || {
        let props = Props::from_iter([("connector.class".to_owned(), class.name().to_owned())]);
        let infos = api.herder.worker().validate(&props)?;
        let keys = infos
            .configs
            .into_iter()
            .filter_map(|config| config.definition);
        Ok(Json(keys.collect::<Vec<_>>()).into_response())
    })
    .await
}

async fn validate(
    Held(api): Held<Api>,
    Extension(caller): Extension<Caller>,
    Path(class): Path<String>,
    body: axum::body::Bytes,
) -> Answer {
    blocking(move || {
        let name = flat(&body)?
            .get("name")
            .and_then(Value::as_str)
            .unwrap_or("unnamed")
            .to_owned();
        let props = props(&name, &body)?;
        let given = props.get("connector.class").cloned().unwrap_or_default();
        let of = |name: &str| Class::named(name).map(Class::name);
        if of(&class).is_none() {
            return Err(RestError::bad(unknown_class(&class).to_string()));
        }
        if of(&given) != of(&class) {
            return Err(RestError::bad(format!(
                "Included connector type {given} does not match request type {class}"
            )));
        }
        if props.values().any(|value| value.trim() == HIDDEN) {
            caller.may_alter(&name)?;
        }
        let props = caller.admit(&api, &name, api.unmasked(&name, props)?)?;
        let mut infos = api.herder.worker().validate(&props)?;
        let values = infos.configs.iter_mut().map(|config| &mut config.value);
        for value in values.filter(|_| api.is_secured) {
            let given = props.get(&value.name);
            if given.is_some_and(|given| masking::is_secret(&value.name, given)) {
                value.value = Some(HIDDEN.to_owned());
            }
        }
        Ok(Json(infos).into_response())
    })
    .await
}
