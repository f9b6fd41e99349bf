//! Fetches schemas for converters, without blocking their task.

mod confluent;
mod glue;
mod history;
pub mod keys;
mod login;
mod lookup;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use ottla_connect::config::{Props, Settings, with_prefix};
use ottla_connect::converter::registry::keys::SECONDARY;
use ottla_connect::converter::registry::{
    CACHE_BYTES, CACHE_ENTRIES, Registered, RegistryClass, SchemaId, SchemaSource,
};
use ottla_connect::error::ConnectError;
use tokio::runtime::Handle;

use super::egress_policy::{Guard, Refused, path_part};
use super::http::{Cluster, Connection, Retries, Signer, tls};
use super::proxy::Proxy;
use confluent::Confluent;
use glue::Glue;
use lookup::{Lookup, Retrier};

const UNKNOWN: &str = "The registry does not have this schema";
/// An unknown id is looked up again after this time for each cached miss, so that lookups take little of a task's time.
const RECHECK_PER_MISS: Duration = Duration::from_secs(1);
/// How long a miss is cached at most.
const MISS_TTL: Duration = Duration::from_secs(30);
/// A miss is confirmed after this time, because a replica may not have a new schema yet.
const CONFIRM_AFTER: Duration = Duration::from_secs(1);
/// The same while there are other misses. It limits the rate of requests, and with it the number of cached misses.
const CONFIRM_NEXT_AFTER: Duration = Duration::from_millis(100);

/// What a converter gets from its task.
#[derive(Clone)]
pub struct Context {
    /// The connector's name, for the log.
    pub owner: String,
    pub runtime: Handle,
    pub guard: Guard,
    /// Counts retried requests.
    pub retries: Arc<AtomicU64>,
}

/// What the connections of one converter share.
struct Http {
    settings: Settings,
    guard: Guard,
}

impl Http {
    fn millis(&self, key: &str) -> Duration {
        Duration::from_millis(self.settings.long(key) as u64)
    }

    /// `urls` is the value of `key`.
    fn cluster(
        &self,
        key: &str,
        urls: &str,
        signer: Option<Signer>,
    ) -> Result<Cluster, ConnectError> {
        let urls = urls.split(',').map(str::trim).filter(|url| !url.is_empty());
        let urls: Result<Vec<_>, _> = urls.map(|url| self.guard.check(url)).collect();
        let urls = urls.map_err(|refused| match refused {
            // The text may contain a password.
            Refused::Address(_) => {
                ConnectError::config(format!("{key} must have only http:// or https:// URLs"))
            }
            other => ConnectError::config(format!("{key}: {other}")),
        })?;
        if urls.is_empty() {
            return Err(ConnectError::config(format!(
                "Missing required configuration \"{key}\" which has no default value."
            )));
        }
        let proxy = match signer {
            Some(_) => Proxy::of_url(&self.settings, ["proxyUrl", "", ""]),
            None => Proxy::of_host(&self.settings, ["proxy.host", "proxy.port", "", ""]),
        };
        let mut builder = self
            .guard
            .through(proxy?)?
            .builder()
            .connect_timeout(self.millis("http.connect.timeout.ms"));
        // Beside AWS Glue, the stores are those of the secondary registry.
        if signer.is_none() {
            builder = tls::configure(builder, "", &self.settings)?;
        }
        Ok(Cluster::new(Connection {
            client: builder
                .build()
                .map_err(|error| ConnectError::config(format!("{key}: {error}")))?,
            urls,
            authorization: None,
            signer,
            gzip: false,
            read_timeout: self.millis("http.read.timeout.ms"),
        }))
    }
}

struct Registries {
    confluent: Option<Confluent>,
    glue: Option<Glue>,
}

impl Registries {
    async fn schema(
        &self,
        id: SchemaId,
        subject: Option<&str>,
        retrier: &Retrier,
    ) -> Result<Registered, String> {
        let path = match (id, subject) {
            (SchemaId::GlueVersion(id), _) => {
                return self.glue.as_ref().ok_or(UNKNOWN)?.schema(id, retrier).await;
            }
            (SchemaId::Guid(guid), _) => format!("{}{guid}", confluent::GUIDS),
            // Not every registry answers these with the error code of an unknown id.
            (SchemaId::Number(..0), _) => return Err(UNKNOWN.into()),
            (SchemaId::Number(id), None) => format!("/schemas/ids/{id}"),
            (SchemaId::Number(id), Some(subject)) => {
                format!("/schemas/ids/{id}?subject={}", path_part(subject))
            }
        };
        self.confluent
            .as_ref()
            .ok_or(UNKNOWN)?
            .schema(&path, retrier)
            .await
    }
}

type Wanted = (SchemaId, Option<String>);

pub struct SchemaClient {
    owner: String,
    registries: Arc<Registries>,
    schemas: Lookup<Wanted, Result<Registered, String>>,
    versions: Lookup<(String, Arc<Registered>), Option<i32>>,
    /// With their time and cause, oldest first.
    misses: VecDeque<(Wanted, Instant, String)>,
    has_evicted: bool,
    has_missed_version: bool,
}

impl SchemaClient {
    /// `props` are the converter's keys without their prefix. Sends no request.
    pub fn new(
        class: RegistryClass,
        props: &Props,
        context: &Context,
    ) -> Result<SchemaClient, ConnectError> {
        let mut all = props.clone();
        all.extend(with_prefix(props, keys::CLIENT_PREFIX));
        let http = Http {
            settings: Settings::read(&[keys::CONFLUENT, keys::TLS, keys::GLUE].concat(), &all)?,
            guard: context.guard.clone(),
        };
        let is_glue = class == RegistryClass::GlueAvro;
        let is_confluent = !is_glue || props.contains_key(SECONDARY);
        let retries = Retries {
            most: u32::MAX,
            first: http.millis("retries.wait.ms"),
            last: http.millis("retries.max.wait.ms"),
            count: context.retries.clone(),
            requests: Default::default(),
        };
        Ok(SchemaClient {
            owner: context.owner.clone(),
            registries: Arc::new(Registries {
                confluent: is_confluent
                    .then(|| Confluent::new(&http, props))
                    .transpose()?,
                glue: is_glue.then(|| Glue::new(&http)).transpose()?,
            }),
            schemas: Lookup::new(&context.runtime, &context.owner, &retries),
            versions: Lookup::new(&context.runtime, &context.owner, &retries),
            misses: VecDeque::new(),
            has_evicted: false,
            has_missed_version: false,
        })
    }
}

impl SchemaSource for SchemaClient {
    fn schema(&mut self, id: SchemaId, subject: Option<&str>) -> Result<Registered, ConnectError> {
        let wanted = (id, subject.map(str::to_owned));
        let expired = self
            .misses
            .partition_point(|(_, at, _)| at.elapsed() > MISS_TTL);
        self.misses.drain(..expired);
        if let Some((_, at, cause)) = self.misses.iter().rfind(|(missed, ..)| *missed == wanted)
            && at.elapsed() < RECHECK_PER_MISS * self.misses.len() as u32
        {
            return Err(ConnectError::data(cause));
        }
        let delay = if self.misses.is_empty() {
            CONFIRM_AFTER
        } else {
            CONFIRM_NEXT_AFTER
        };
        let (registries, subject) = (self.registries.clone(), wanted.1.clone());
        let answer = self.schemas.poll(wanted.clone(), |retrier| async move {
            if let Ok(schema) = registries.schema(id, subject.as_deref(), &retrier).await {
                return Ok(schema);
            }
            tokio::time::sleep(delay).await;
            // The records of a mirrored or renamed topic have schemas of another subject.
            registries.schema(id, None, &retrier).await
        })?;
        self.misses.retain(|(missed, ..)| *missed != wanted);
        answer.map_err(|cause| {
            self.misses
                .push_back((wanted, Instant::now(), cause.clone()));
            ConnectError::data(cause)
        })
    }

    fn version(
        &mut self,
        subject: &str,
        schema: &Arc<Registered>,
    ) -> Result<Option<i32>, ConnectError> {
        let (registries, wanted) = (
            self.registries.clone(),
            (subject.to_owned(), schema.clone()),
        );
        let delay = if self.has_missed_version {
            CONFIRM_NEXT_AFTER
        } else {
            CONFIRM_AFTER
        };
        let version = self.versions.poll(wanted.clone(), |retrier| async move {
            let registry = registries.confluent.as_ref()?;
            let find = || registry.version(&wanted.0, &wanted.1, &retrier);
            if let Some(version) = find().await {
                return Some(version);
            }
            tokio::time::sleep(delay).await;
            find().await
        })?;
        if version.is_none() && !std::mem::replace(&mut self.has_missed_version, true) {
            tracing::warn!(
                "{}: subject {subject:?} does not have the schema of a record, so the schema has no version. If the \
                 sink needs versions, check the converter's subject name strategy",
                self.owner
            );
        }
        Ok(version)
    }

    fn evicted(&mut self) {
        if !std::mem::replace(&mut self.has_evicted, true) {
            tracing::warn!(
                "{}: a converter's cache is at its limit of {CACHE_ENTRIES} schemas or {CACHE_BYTES} bytes, so schemas \
                 may be fetched repeatedly",
                self.owner
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use axum::http::StatusCode;
    use ottla_connect::error::ErrorKind;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn an_id_that_appears_later_is_found_before_its_miss_expires() {
        let requests = Arc::<AtomicU64>::default();
        let registry = axum::Router::new().fallback(move || {
            std::future::ready(match requests.fetch_add(1, Ordering::Relaxed) {
                0 | 1 => (StatusCode::NOT_FOUND, r#"{"error_code":40403}"#),
                _ => (StatusCode::OK, r#"{"schema":"[]"}"#),
            })
        });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async { axum::serve(listener, registry).await });
        let context = Context {
            owner: String::new(),
            runtime: Handle::current(),
            guard: Guard::default(),
            retries: Arc::default(),
        };
        let props = Props::from_iter([(keys::URL.into(), url)]);
        let mut client = SchemaClient::new(RegistryClass::Avro, &props, &context).unwrap();
        let fetch = |client: &mut SchemaClient| loop {
            match client.schema(SchemaId::Number(1), None) {
                Err(error) if error.kind == ErrorKind::Retriable => {}
                answer => return answer,
            }
        };
        assert_eq!(fetch(&mut client).unwrap_err().message, UNKNOWN);
        client.misses[0].1 -= RECHECK_PER_MISS;
        assert_eq!(fetch(&mut client).unwrap().text, "[]");
        assert!(client.misses.is_empty());
    }
}
