//! Requests that read, create and extend indexes, data streams and templates. What exists is never replaced.

use bytes::Bytes;
use ottla_connect_sdk::clients::egress_policy::path_part;
use ottla_connect_sdk::clients::http::{Answer, Cluster, RequestError, typed};
use reqwest::Method;
use serde_json::{Value, json};

use super::fields;
use super::layout::{Layout, Member, QUERY, Rollover};
use super::response::{Reply, Verdict, index_state, is_throttled, is_transient, passes};

const TYPE: &str = "application/json";
/// Of the sink's template for a data stream, so that a later template of the owner wins. At 0, the server would refuse
/// an overlapping template without a priority.
const PRIORITY: u32 = 1;
/// Of a template that the connector names and that must override another, and of those from earlier releases.
const OVERRIDING_PRIORITY: u32 = 300;

/// The layout, or the status with which the server declines to show it. `is_local`: as the receiving node knows it.
pub async fn layout(
    cluster: &Cluster,
    name: &str,
    is_local: bool,
) -> Result<Result<Layout, u16>, Reply> {
    let local = if is_local { "local=true&" } else { "" };
    let path = format!("/{}?{local}{QUERY}", path_part(name));
    let found = ask(cluster, Method::GET, &path, Bytes::new()).await?;
    if found.is_success() {
        let indexes = serde_json::from_slice(&found.body).unwrap_or_default();
        return Ok(Ok(Layout::parse(name, &indexes)));
    }
    if found.status == 401
        || is_transient(&found)
        || found.error().is_some_and(|(kind, _)| passes(&kind))
    {
        return Err(failure("index", name, &found));
    }
    Ok(Err(found.status))
}

fn is_created(answer: &Answer) -> bool {
    let reason = answer.reason();
    answer.is_success()
        || reason.contains("resource_already_exists_exception")
        || reason.contains("already exists as alias")
}

/// The request has no mapping, because that would override the index templates.
pub async fn create_index(cluster: &Cluster, name: &str) -> Result<(), Reply> {
    let path = format!("/{}", path_part(name));
    let mut answer = ask(cluster, Method::HEAD, &path, Bytes::new()).await?;
    // Only a response with a body says what is wrong with a name.
    if matches!(answer.status, 400 | 404) {
        answer = ask(cluster, Method::PUT, &path, Bytes::new()).await?;
    }
    match is_created(&answer) {
        true => Ok(()),
        false => Err(failure("index", name, &answer)),
    }
}

fn template_name(stream: &str, given: Option<&str>) -> String {
    given.map_or_else(|| format!("{stream}-template"), str::to_owned)
}

/// Creates a template only if the server has none for the data stream.
pub async fn create_stream(
    cluster: &Cluster,
    name: &str,
    time_field: &str,
    template: Option<&str>,
) -> Result<(), Reply> {
    let path = format!("/_data_stream/{}", path_part(name));
    let mut answer = ask(cluster, Method::GET, &path, Bytes::new()).await?;
    if answer.status == 404 {
        answer = ask(cluster, Method::PUT, &path, Bytes::new()).await?;
    }
    let (_, reason) = answer.error().unwrap_or_default();
    let overrides = template.is_some() && reason.contains("has no data stream template");
    if overrides || reason.contains("no matching index template") {
        let body = json!({
            "index_patterns": [name],
            "priority": if overrides { OVERRIDING_PRIORITY } else { PRIORITY },
            "data_stream": {"timestamp_field": {"name": time_field}},
            "template": {"mappings": {"properties": {time_field: {"type": "date"}}}},
        });
        create_template(cluster, &template_name(name, template), &body.to_string()).await?;
        answer = ask(cluster, Method::PUT, &path, Bytes::new()).await?;
    }
    match is_created(&answer) {
        true => Ok(()),
        false => Err(failure("data stream", name, &answer)),
    }
}

/// A template that the sink's own overrides for this data stream, as far as the login may see.
pub async fn hidden_template(cluster: &Cluster, stream: &str) -> Option<String> {
    let read = |method: Method, path: String| async move {
        let answer = ask(cluster, method, &path, Bytes::new()).await.ok()?;
        serde_json::from_slice::<Value>(&answer.body).ok()
    };
    let own = template_name(stream, None);
    let found = read(Method::GET, format!("/_data_stream/{}", path_part(stream))).await?;
    if found["data_streams"][0]["template"] != own {
        return None;
    }
    let simulated = read(
        Method::POST,
        format!("/_index_template/_simulate/{}", path_part(&own)),
    )
    .await?;
    simulated["overlapping"][0]["name"]
        .as_str()
        .map(str::to_owned)
}

/// One index behind a target.
pub struct Index<'a> {
    pub cluster: &'a Cluster,
    pub target: &'a str,
    pub layout: &'a Layout,
    /// `None` if the layout is unknown. The last name is then taken for the write index.
    pub member: Option<&'a Member>,
}

impl Index<'_> {
    fn path(&self) -> String {
        let direct = self
            .member
            .filter(|_| self.layout.rollover == Rollover::Alias);
        format!(
            "/{}/_mapping",
            path_part(direct.map_or(self.target, |member| &member.name))
        )
    }

    pub async fn mapping(&self) -> Result<Value, Reply> {
        let found = ask(self.cluster, Method::GET, &self.path(), Bytes::new()).await?;
        if !found.is_success() {
            return Err(failure("mapping of", self.target, &found));
        }
        let again = |why: String| {
            Reply::new(
                Verdict::Again,
                RequestError::new(format!("mapping of {}: {why}", self.target)),
            )
        };
        let indexes: serde_json::Map<String, Value> =
            serde_json::from_slice(&found.body).map_err(|e| again(e.to_string()))?;
        let name = match self.member {
            Some(_) if !indexes.keys().all(|index| self.layout.has(index)) => {
                return Err(again("its indexes have changed".into()));
            }
            Some(member) => Some(&member.name),
            None => indexes.keys().max_by_key(|index| (index.len(), *index)),
        };
        let index = name.and_then(|name| indexes.get(name));
        Ok(index.map_or(Value::Null, |index| index["mappings"].clone()))
    }

    /// Adds the fields that it lacks, and returns the resulting mapping.
    pub async fn extend(&self, wanted: &Value) -> Result<Value, Reply> {
        let path = format!("{}?write_index_only=true", self.path());
        let mut last: Option<(Value, Answer)> = None;
        loop {
            let existing = self.mapping().await?;
            let Some(missing) = fields::missing(wanted, &existing) else {
                return Ok(existing);
            };
            // After a conflict with another writer, fewer fields are missing.
            match last.filter(|(asked, _)| *asked == missing) {
                Some((_, put)) if put.is_success() => return Ok(existing),
                Some((_, put)) => return Err(failure("mapping of", self.target, &put)),
                None => {}
            }
            let put = ask(self.cluster, Method::PUT, &path, missing.to_string().into()).await?;
            last = Some((missing, put));
        }
    }
}

/// Adds fields to the template that the sink has created for a data stream, so that they survive a rollover. Returns
/// whether there is such a template.
pub async fn extend_template(
    cluster: &Cluster,
    stream: &str,
    template: Option<&str>,
    wanted: &Value,
) -> Result<bool, Reply> {
    let name = &template_name(stream, template);
    let path = format!("/_index_template/{}", path_part(name));
    // The server has no conditional update, and another task may write its own fields in between.
    for is_written in [false, true] {
        let found = ask(cluster, Method::GET, &path, Bytes::new()).await?;
        match found.status {
            _ if found.is_success() => {}
            // A login that may not read templates has not created this one.
            403 | 404 if !is_throttled(&found) => break,
            _ => return Err(failure("index template", name, &found)),
        }
        let found: Value = serde_json::from_slice(&found.body).unwrap_or_default();
        let mut body = found["index_templates"][0]["index_template"].clone();
        let is_own = body["index_patterns"] == json!([stream])
            && (body["priority"] == PRIORITY || body["priority"] == OVERRIDING_PRIORITY)
            && body["composed_of"].as_array().is_none_or(Vec::is_empty);
        let missing = fields::missing(wanted, &body["template"]["mappings"]);
        let Some(missing) = missing.filter(|_| is_own) else {
            return Ok(is_own);
        };
        if is_written {
            let why = format!("index template {name} was changed by another writer");
            return Err(Reply::new(Verdict::Again, RequestError::new(why)));
        }
        fields::add(&mut body["template"]["mappings"], &missing);
        let put = ask(cluster, Method::PUT, &path, body.to_string().into()).await?;
        if !put.is_success() {
            return Err(failure("index template", name, &put));
        }
    }
    Ok(false)
}

/// An index template, unless there is one of its name.
pub async fn create_template(cluster: &Cluster, name: &str, body: &str) -> Result<(), Reply> {
    let path = format!("/_index_template/{}", path_part(name));
    let mut answer = ask(cluster, Method::HEAD, &path, Bytes::new()).await?;
    if answer.status == 404 {
        let path = format!("{path}?create=true");
        answer = ask(cluster, Method::PUT, &path, body.to_owned().into()).await?;
    }
    if answer.is_success()
        || answer
            .error()
            .is_some_and(|(_, reason)| reason.ends_with("already exists"))
    {
        return Ok(());
    }
    // No record is at fault.
    Err(match failure("index template", name, &answer) {
        failed if failed.verdict == Verdict::Again => failed,
        failed => Reply::new(Verdict::Never, failed.error),
    })
}

async fn ask(cluster: &Cluster, method: Method, path: &str, body: Bytes) -> Result<Answer, Reply> {
    let answer = cluster.send(method, path, typed(TYPE), body).await;
    answer.map_err(|e| match e.permanent {
        true => Reply::new(Verdict::Never, e.into()),
        false => Reply::new(Verdict::Again, e.into()),
    })
}

fn failure(what: &str, name: &str, answer: &Answer) -> Reply {
    let (kind, reason) = answer.error().unwrap_or_default();
    let verdict = index_state(answer.status, &kind, &reason).unwrap_or(match answer.status {
        status if status == 404 || is_transient(answer) => Verdict::Again,
        400 | 403 if passes(&kind) => Verdict::Again,
        400 if is_of_the_records(&kind, &reason) => Verdict::Bad,
        _ => Verdict::Never,
    });
    Reply::new(
        verdict,
        RequestError::of(answer).at(format!("{what} {name}")),
    )
}

/// Whether there can be no such index, or none with the mapping that the records ask for. All else that is refused is
/// no reason to leave records out.
fn is_of_the_records(kind: &str, reason: &str) -> bool {
    let beginnings = ["data_stream [", "mapper ["];
    match kind {
        "invalid_index_name_exception"
        | "invalid_index_template_exception"
        | "mapper_parsing_exception" => true,
        "illegal_argument_exception" => beginnings.iter().any(|b| reason.starts_with(b)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_servers_trouble_is_not_the_records() {
        let failed = |status, kind: &str, reason: &str| {
            let body = json!({"error": {"type": kind, "reason": reason}, "status": status});
            let answer = Answer {
                status,
                headers: reqwest::header::HeaderMap::new(),
                body: body.to_string().into(),
            };
            failure("index", "i", &answer).verdict
        };
        let shards = "Validation Failed: 1: this action would add [2] total shards, but ...;";
        for (expected, status, kind, reason) in [
            (Verdict::Again, 400, "validation_exception", shards),
            (Verdict::Blocked, 400, "index_closed_exception", "closed"),
            (
                Verdict::IndexFault,
                400,
                "illegal_argument_exception",
                "Limit of total fields [4]",
            ),
            (
                Verdict::Again,
                403,
                "index_create_block_exception",
                "blocked",
            ),
            (Verdict::Again, 503, "", ""),
            (
                Verdict::Bad,
                400,
                "invalid_index_name_exception",
                "must be lowercase",
            ),
            (
                Verdict::Bad,
                400,
                "mapper_parsing_exception",
                "No type specified",
            ),
            (
                Verdict::Bad,
                400,
                "illegal_argument_exception",
                "mapper [a] cannot be changed",
            ),
            (
                Verdict::Never,
                400,
                "illegal_argument_exception",
                "unknown setting [index.x]",
            ),
            (Verdict::Never, 401, "security_exception", "Unauthorized"),
            (Verdict::Never, 403, "security_exception", "no permissions"),
        ] {
            assert_eq!(failed(status, kind, reason), expected, "{status} {kind}");
        }
    }
}
