//! What a task knows about its indexes, and when it reads that again.
//!
//! Everything expires with time, after a failed write and when partitions are assigned. A mapping also expires with its
//! index's UUID.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use ottla_connect::data::SchemaRef;
use ottla_connect_sdk::clients::http::{Cluster, RequestError};
use serde_json::Value;

use super::layout::{Layout, Rollover};
use super::response::{Reply, Verdict};
use super::{admin, fields, mapping, typed};

const LAYOUT_AGE: Duration = Duration::from_secs(5);
/// If documents depend on the layout. It is per index, because so is the server's work to describe it.
const URGENT_LAYOUT_AGE: Duration = Duration::from_millis(10);
const MAPPING_AGE: Duration = Duration::from_secs(30);
/// Schemas of one index, and warnings, that are remembered.
const REMEMBERED: usize = 1000;

/// Where documents go, and what they are like.
#[derive(Debug)]
pub struct Target {
    pub index: String,
    pub schema: Option<SchemaRef>,
}

/// What is created if a name does not exist.
#[derive(Clone, Debug)]
pub enum Kind {
    Index,
    /// With its time field, and the template's name if one is given.
    DataStream {
        time_field: String,
        template: Option<String>,
    },
    /// Nothing, and no field is added either.
    External,
}

pub struct Indices {
    connector: String,
    kind: Kind,
    compact_maps: bool,
    /// `ottla.index.template`
    template: Option<(String, String)>,
    /// By target, with the time of the request. Both locks are held while the server is asked.
    layouts: tokio::sync::Mutex<HashMap<String, (Arc<Layout>, Instant)>>,
    /// By the index's name and UUID.
    mappings: tokio::sync::Mutex<HashMap<(String, String), Mapped>>,
    expired_at: Mutex<Instant>,
    warnings: Mutex<HashSet<String>>,
}

struct Mapped {
    mapping: Arc<Value>,
    read_at: Instant,
    /// The schemas whose fields it has, by address. They are kept so that an address names one schema.
    schemas: HashMap<usize, SchemaRef>,
}

impl Indices {
    pub fn new(
        connector: String,
        kind: Kind,
        compact_maps: bool,
        template: Option<(String, String)>,
    ) -> Indices {
        Indices {
            connector,
            kind,
            compact_maps,
            template,
            layouts: Default::default(),
            mappings: Default::default(),
            expired_at: Mutex::new(Instant::now()),
            warnings: Mutex::default(),
        }
    }

    pub fn expire(&self) {
        *self
            .expired_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }

    fn is_fresh(&self, read_at: Instant, age: Duration, now: Instant) -> bool {
        read_at + age > now
            && read_at
                > *self
                    .expired_at
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
    }

    /// Logs each text once.
    pub fn warn(&self, text: String) {
        let mut warnings = self.warnings.lock().unwrap_or_else(PoisonError::into_inner);
        if !warnings.contains(&text) {
            tracing::warn!("{}: {text}", self.connector);
            if warnings.len() >= REMEMBERED {
                warnings.clear();
            }
            warnings.insert(text);
        }
    }

    /// Creates the index or data stream if the name does not exist.
    pub async fn layout(
        &self,
        cluster: &Cluster,
        name: &str,
        is_urgent: &(dyn Fn(&Layout) -> bool + Sync),
    ) -> Result<Arc<Layout>, Reply> {
        let now = Instant::now();
        let mut layouts = self.layouts.lock().await;
        let asked_at = Instant::now();
        if let Some((known, read_at)) = layouts.get_mut(name) {
            let age = match known.members.len() as u32 {
                0 => MAPPING_AGE,
                count if is_urgent(known) => LAYOUT_AGE.min(URGENT_LAYOUT_AGE * count),
                _ => LAYOUT_AGE,
            };
            if self.is_fresh(*read_at, age, now) {
                return Ok(known.clone());
            }
            // Any node can say that nothing has changed. It may lag, so a change is read from the cluster manager.
            let local = admin::layout(cluster, name, true).await?;
            if local.is_ok_and(|local| {
                local.members == known.members && local.rollover == known.rollover
            }) {
                *read_at = asked_at;
                return Ok(known.clone());
            }
        }
        let layout = Arc::new(self.read_layout(cluster, name).await?);
        layouts.retain(|_, (_, read_at)| *read_at + MAPPING_AGE > now);
        layouts.insert(name.to_owned(), (layout.clone(), asked_at));
        Ok(layout)
    }

    async fn read_layout(&self, cluster: &Cluster, name: &str) -> Result<Layout, Reply> {
        if let Some((template, body)) = &self.template {
            admin::create_template(cluster, template, body).await?;
        }
        let mut found = admin::layout(cluster, name, false).await?;
        if let Err(status) = found {
            match &self.kind {
                Kind::Index => admin::create_index(cluster, name).await?,
                Kind::DataStream {
                    time_field,
                    template,
                } => {
                    admin::create_stream(cluster, name, time_field, template.as_deref()).await?;
                }
                // A write would create a plain index in its place.
                Kind::External if status == 404 => {
                    let why = format!(
                        "{name} does not exist, and the connector writes only to existing resources"
                    );
                    return Err(Reply::new(Verdict::IndexFault, RequestError::new(why)));
                }
                Kind::External => {}
            }
            found = admin::layout(cluster, name, false).await?;
        }
        let warn = |index: &str, status: u16| {
            self.warn(format!(
                "GET /{index} returns status {status}, so documents may be duplicated if {name} rolls over. Allow the \
                 connector to read the index and its settings"
            ));
        };
        let mut layout = found
            .inspect_err(|status| warn(name, *status))
            .unwrap_or_default();
        if matches!(self.kind, Kind::DataStream { .. })
            && let Some(hidden) = admin::hidden_template(cluster, name).await
        {
            self.warn(format!("the index template {name}-template overrides {hidden}. To apply {hidden}, give it the higher priority"));
        }
        // A policy may cover the alias but not the names of its indexes.
        if layout.rollover == Rollover::Alias
            && let Some(write) = layout.members.last()
            && let Err(status) = admin::layout(cluster, &write.name, false).await?
        {
            warn(&write.name, status);
            layout.rollover = Rollover::None;
        }
        Ok(layout)
    }

    /// Adds the schema's missing fields to the member if it `is_written`. Returns its mapping if the notation of the
    /// target's documents depends on that.
    pub async fn mapping(
        &self,
        cluster: &Cluster,
        target: &Target,
        layout: &Layout,
        member: Option<usize>,
        is_written: bool,
    ) -> Result<Option<Arc<Value>>, Reply> {
        let has_index = member.is_some() || layout.members.is_empty();
        let Some(schema) = target.schema.as_ref().filter(|_| has_index) else {
            return Ok(None);
        };
        let is_rewritten = typed::is_rewritten(schema);
        let extends =
            is_written && mapping::is_mapped(schema) && !matches!(self.kind, Kind::External);
        if !extends && !is_rewritten {
            return Ok(None);
        }
        let member = member.map(|at| &layout.members[at]);
        let key = member.map_or((target.index.clone(), String::new()), |m| {
            (m.name.clone(), m.uuid.clone())
        });
        let index = admin::Index {
            cluster,
            target: &target.index,
            layout,
            member,
        };
        let mut mappings = self.mappings.lock().await;
        let now = Instant::now();
        let is_valid = |known: &Mapped| {
            self.is_fresh(known.read_at, MAPPING_AGE, now) && known.schemas.len() < REMEMBERED
        };
        if !mappings.get(&key).is_some_and(is_valid) {
            mappings.retain(|_, known| is_valid(known));
            let mapping = Arc::new(index.mapping().await?);
            mappings.insert(
                key.clone(),
                Mapped {
                    mapping,
                    read_at: now,
                    schemas: HashMap::new(),
                },
            );
        }
        let known = mappings.get_mut(&key).expect("it was inserted above");
        let address = Arc::as_ptr(schema) as usize;
        if extends
            && !known.schemas.contains_key(&address)
            && let Some(wanted) = mapping::of_document(schema, self.compact_maps)
        {
            self.extend(&index, &wanted, &mut known.mapping).await?;
            known.schemas.insert(address, schema.clone());
        }
        Ok(is_rewritten.then(|| known.mapping.clone()))
    }

    async fn extend(
        &self,
        index: &admin::Index<'_>,
        wanted: &Value,
        mapping: &mut Arc<Value>,
    ) -> Result<(), Reply> {
        let (name, layout) = (index.target, index.layout);
        let lacks_fields = fields::missing(wanted, mapping).is_some();
        if lacks_fields {
            *mapping = Arc::new(index.extend(wanted).await?);
        }
        let survives_rollover = match &self.kind {
            Kind::DataStream { template, .. } => {
                let wanted = fields::agreeing(wanted, mapping);
                admin::extend_template(index.cluster, name, template.as_deref(), &wanted).await?
            }
            _ => layout.rollover == Rollover::Alias || layout.has(name),
        };
        if lacks_fields && !survives_rollover {
            self.warn(format!(
                "added fields to the write index of {name}. Declare them in its index template too: the server guesses \
                 their types if it rolls over during a request"
            ));
        }
        Ok(())
    }
}
