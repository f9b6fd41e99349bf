//! Indexes, data streams and their templates: created when they are first written to, and extended for each new
//! schema.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use ottla_connect::data::SchemaRef;
use ottla_connect_sdk::clients::egress_policy::path_part;
use ottla_connect_sdk::clients::http::{Answer, Cluster, RequestError, typed};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use super::{fields, mapping};

const TYPE: &str = "application/json";
/// Pairs of an index and a schema that are remembered.
const REMEMBERED: usize = 10_000;
/// Above templates that match all, and those that come with the server.
const PRIORITY: u32 = 300;

/// Where documents go, and what they are like.
#[derive(Debug)]
pub struct Target {
    pub index: String,
    pub schema: Option<SchemaRef>,
}

/// What is to be made.
#[derive(Clone, Debug)]
pub enum Kind {
    Index,
    /// With its time field, and the template's name if one is given.
    DataStream {
        time_field: String,
        template: Option<String>,
    },
    /// Nothing: it is there, or the user sees to it.
    External,
}

pub enum Prepared {
    Ready,
    /// There can be no such index: its records are bad.
    Refused(RequestError),
    Later(RequestError),
    Never(RequestError),
}

pub struct Indices {
    kind: Kind,
    compact_maps: bool,
    /// `ottla.index.template`
    template: Option<(String, String)>,
    /// What is known to be there: an index, and the schemas of which it has the mapping. One at a time
    /// asks the server.
    ready: Mutex<Ready>,
}

#[derive(Default)]
struct Ready {
    template: bool,
    indexes: HashMap<String, Schemas>,
    pairs: usize,
}

/// Addresses of schemas, which are kept so that an address names one schema.
#[derive(Default)]
struct Schemas {
    addresses: HashSet<usize>,
    kept: Vec<SchemaRef>,
}

/// Why a request did not do what it should.
pub enum Failed {
    Later(RequestError),
    Refused(RequestError),
    Never(RequestError),
}

impl Indices {
    pub fn new(kind: Kind, compact_maps: bool, template: Option<(String, String)>) -> Indices {
        Indices {
            kind,
            compact_maps,
            template,
            ready: Mutex::default(),
        }
    }

    pub async fn prepare(&self, cluster: &Cluster, target: &Target) -> Prepared {
        let mut ready = self.ready.lock().await;
        if let Some((name, body)) = self.template.as_ref().filter(|_| !ready.template) {
            if let Err(failed) = template(cluster, name, body).await {
                // Without it, no index is as it was meant.
                return match failed {
                    Failed::Later(why) => Prepared::Later(why),
                    Failed::Refused(why) | Failed::Never(why) => Prepared::Never(why),
                };
            }
            ready.template = true;
        }
        let address = target
            .schema
            .as_ref()
            .map_or(0, |s| Arc::as_ptr(s) as usize);
        let known = ready.indexes.get(&target.index);
        if known.is_some_and(|s| s.addresses.contains(&address)) {
            return Prepared::Ready;
        }
        let made = match &self.kind {
            Kind::External => Ok(()),
            Kind::Index => self.index(cluster, target).await,
            Kind::DataStream {
                time_field,
                template,
            } => {
                let template = template.as_deref();
                self.data_stream(cluster, target, time_field, template)
                    .await
            }
        };
        match made {
            Ok(()) => {
                if ready.pairs >= REMEMBERED {
                    ready.indexes.clear();
                    ready.pairs = 0;
                }
                ready.pairs += 1;
                let schemas = ready.indexes.entry(target.index.clone()).or_default();
                schemas.addresses.insert(address);
                schemas.kept.extend(target.schema.clone());
                Prepared::Ready
            }
            Err(Failed::Later(why)) => Prepared::Later(why),
            Err(Failed::Refused(why)) => Prepared::Refused(why),
            Err(Failed::Never(why)) => Prepared::Never(why),
        }
    }

    /// It has gone since.
    pub fn forget(&self, target: &Target) {
        // Held over a request: whoever asks then finds out by itself.
        if let Ok(mut ready) = self.ready.try_lock() {
            ready.indexes.remove(&target.index);
        }
    }

    fn mapping(&self, target: &Target) -> Option<Value> {
        let schema = target.schema.as_ref()?;
        mapping::of_document(schema, self.compact_maps)
    }

    /// An index, unless there is an index, an alias or a data stream of its name.
    async fn index(&self, cluster: &Cluster, target: &Target) -> Result<(), Failed> {
        let path = format!("/{}", path_part(&target.index));
        let found = ask(cluster, Method::HEAD, &path, Bytes::new()).await?;
        if found.is_success() {
            return self.extend(cluster, target).await.map(|_| ());
        }
        // What is wrong with a name, only an answer with a body says.
        if !matches!(found.status, 400 | 404) {
            return Err(failure("index", &target.index, &found));
        }
        // Dynamic templates in this request would replace those of an index template, so they are added afterwards.
        let mut wanted = self.mapping(target);
        let templates = wanted
            .as_mut()
            .and_then(|all| all.as_object_mut()?.remove(mapping::TEMPLATES));
        let body = match wanted {
            Some(mapping) => json!({"mappings": mapping}).to_string(),
            None => String::new(),
        };
        let made = ask(cluster, Method::PUT, &path, body.into()).await?;
        if made.is_success() && templates.is_none() {
            return Ok(());
        }
        // Another task may have been faster, perhaps with another schema.
        if made.is_success() || made.reason().contains("resource_already_exists_exception") {
            return self.extend(cluster, target).await.map(|_| ());
        }
        Err(failure("index", &target.index, &made))
    }

    /// Adds the schema's fields that the write index lacks. Returns the mapping that it had, if there is a schema.
    async fn extend(&self, cluster: &Cluster, target: &Target) -> Result<Option<Value>, Failed> {
        let Some(wanted) = self.mapping(target) else {
            return Ok(None);
        };
        let name = &target.index;
        let path = format!("/{}/_mapping?write_index_only=true", path_part(name));
        let mut refused: Option<(Value, Answer)> = None;
        loop {
            let Some(existing) = write_mapping(cluster, name).await? else {
                return Ok(None);
            };
            let Some(missing) = fields::missing(&wanted, &existing) else {
                return Ok(Some(existing));
            };
            // After a conflict with another writer, fewer fields are missing.
            if let Some((_, answer)) = refused.filter(|(asked, _)| *asked == missing) {
                return Err(failure("mapping of", name, &answer));
            }
            let put = ask(cluster, Method::PUT, &path, missing.to_string().into()).await?;
            match put.status {
                _ if put.is_success() => return Ok(Some(existing)),
                400 => refused = Some((missing, put)),
                _ => return Err(failure("mapping of", name, &put)),
            }
        }
    }

    async fn data_stream(
        &self,
        cluster: &Cluster,
        target: &Target,
        time_field: &str,
        template_name: Option<&str>,
    ) -> Result<(), Failed> {
        let path = format!("/_data_stream/{}", path_part(&target.index));
        let own = format!("{}-template", target.index);
        let template_name = template_name.unwrap_or(&own);
        let found = ask(cluster, Method::GET, &path, Bytes::new()).await?;
        if !found.is_success() && found.status != 404 {
            return Err(failure("data stream", &target.index, &found));
        }
        let mut mapping = self.mapping(target).unwrap_or_else(|| json!({}));
        mapping["properties"][time_field] = json!({"type": "date"});
        if !found.is_success() {
            let body = json!({
                "index_patterns": [target.index],
                "priority": PRIORITY,
                "data_stream": {"timestamp_field": {"name": time_field}},
                "template": {"mappings": mapping},
            });
            // With a template of the user's own name, its patterns are the user's matter.
            template(cluster, template_name, &body.to_string()).await?;
            let made = ask(cluster, Method::PUT, &path, Bytes::new()).await?;
            if !made.is_success() && !made.reason().contains("resource_already_exists_exception") {
                return Err(failure("data stream", &target.index, &made));
            }
        }
        let Some(existing) = self.extend(cluster, target).await? else {
            return Ok(());
        };
        let wanted = fields::agreeing(&mapping, &existing);
        extend_template(cluster, template_name, &target.index, &wanted).await
    }
}

/// The mapping of the index that receives what is written to this index, alias or data stream. `None` if an alias has
/// no write index.
pub async fn write_mapping(cluster: &Cluster, name: &str) -> Result<Option<Value>, Failed> {
    let path = format!("/{}/_mapping", path_part(name));
    let mut indexes = get(cluster, "mapping of", name, &path).await?;
    let names: Vec<_> = indexes
        .as_object()
        .into_iter()
        .flat_map(|all| all.keys())
        .collect();
    let backing = format!(".ds-{name}-");
    let chosen = if names.len() == 1 || names.iter().all(|index| index.starts_with(&backing)) {
        names.into_iter().max_by_key(|index| (index.len(), *index))
    } else {
        let path = format!("/{0}/_alias/{0}", path_part(name));
        let aliases = get(cluster, "alias", name, &path).await?;
        let is_written =
            |index: &&String| aliases[*index]["aliases"][name]["is_write_index"] == true;
        names.into_iter().find(is_written)
    };
    Ok(chosen
        .cloned()
        .and_then(|index| Some(indexes[index].get_mut("mappings")?.take())))
}

/// Adds fields to the template that the sink has created for a data stream, so that they survive a rollover.
async fn extend_template(
    cluster: &Cluster,
    name: &str,
    stream: &str,
    wanted: &Value,
) -> Result<(), Failed> {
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
            && body["priority"] == PRIORITY
            && body["composed_of"].as_array().is_none_or(Vec::is_empty);
        let missing = fields::missing(wanted, &body["template"]["mappings"]);
        let Some(missing) = missing.filter(|_| is_own) else {
            break;
        };
        if is_written {
            let why = format!("index template {name} was changed by another writer");
            return Err(Failed::Later(RequestError::new(why)));
        }
        fields::add(&mut body["template"]["mappings"], &missing);
        let put = ask(cluster, Method::PUT, &path, body.to_string().into()).await?;
        if !put.is_success() {
            return Err(failure("index template", name, &put));
        }
    }
    Ok(())
}

async fn get(cluster: &Cluster, what: &str, name: &str, path: &str) -> Result<Value, Failed> {
    let found = ask(cluster, Method::GET, path, Bytes::new()).await?;
    if !found.is_success() {
        return Err(failure(what, name, &found));
    }
    serde_json::from_slice(&found.body)
        .map_err(|e| Failed::Later(RequestError::new(format!("{what} {name}: {e}"))))
}

/// An index template, unless there is one of its name.
async fn template(cluster: &Cluster, name: &str, body: &str) -> Result<(), Failed> {
    let path = format!("/_index_template/{}", path_part(name));
    let found = ask(cluster, Method::HEAD, &path, Bytes::new()).await?;
    if found.is_success() {
        return Ok(());
    }
    if found.status != 404 {
        return Err(failure("index template", name, &found));
    }
    let put = ask(cluster, Method::PUT, &path, body.to_owned().into()).await?;
    match put.is_success() {
        true => Ok(()),
        false => Err(failure("index template", name, &put)),
    }
}

async fn ask(cluster: &Cluster, method: Method, path: &str, body: Bytes) -> Result<Answer, Failed> {
    let answer = cluster.send(method, path, typed(TYPE), body).await;
    answer.map_err(|e| match e.permanent {
        true => Failed::Never(e.into()),
        false => Failed::Later(e.into()),
    })
}

fn failure(what: &str, name: &str, answer: &Answer) -> Failed {
    let why = RequestError::of(answer).at(format!("{what} {name}"));
    let (kind, reason) = answer.error().unwrap_or_default();
    match answer.status {
        404 | 408 | 409 | 429 | 500.. => Failed::Later(why),
        400 | 403 if passes(&kind) || is_throttled(answer) => Failed::Later(why),
        400 if is_of_the_records(&kind, &reason) => Failed::Refused(why),
        _ => Failed::Never(why),
    }
}

/// Whether a refusal (400, 403) is the server's trouble, which somebody sees to: the index is blocked or closed, or
/// the cluster has as many shards as it may, which is a `validation_exception`.
pub fn passes(kind: &str) -> bool {
    [
        "cluster_block_exception",
        "index_closed_exception",
        "index_create_block_exception",
        "validation_exception",
    ]
    .contains(&kind)
}

/// Amazon OpenSearch Service throttles with 403 as well as with 429.
pub fn is_throttled(answer: &Answer) -> bool {
    answer.status == 403 && String::from_utf8_lossy(&answer.body).contains("Request throttled")
}

/// Whether there can be no such index, or none with the mapping that the records ask for. All else that is refused is
/// no reason to leave records out.
fn is_of_the_records(kind: &str, reason: &str) -> bool {
    let beginnings = ["data_stream [", "mapper [", "Limit of total fields"];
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
            match failure("index", "i", &answer) {
                Failed::Later(_) => "later",
                Failed::Refused(_) => "refused",
                Failed::Never(_) => "never",
            }
        };
        let shards = "Validation Failed: 1: this action would add [2] total shards, but ...;";
        for (expected, status, kind, reason) in [
            ("later", 400, "validation_exception", shards),
            ("later", 400, "index_closed_exception", "closed"),
            ("later", 403, "index_create_block_exception", "blocked"),
            ("later", 503, "", ""),
            (
                "refused",
                400,
                "invalid_index_name_exception",
                "must be lowercase",
            ),
            (
                "refused",
                400,
                "mapper_parsing_exception",
                "No type specified",
            ),
            (
                "refused",
                400,
                "illegal_argument_exception",
                "mapper [a] cannot be changed",
            ),
            (
                "never",
                400,
                "illegal_argument_exception",
                "unknown setting [index.x]",
            ),
            ("never", 401, "security_exception", "Unauthorized"),
            ("never", 403, "security_exception", "no permissions"),
        ] {
            assert_eq!(failed(status, kind, reason), expected, "{status} {kind}");
        }
    }
}
