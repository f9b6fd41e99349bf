//! `ottla audit link TARGET INDEX`: writes into documents of OpenSearch which object has their record, so that a
//! search hit leads to the evidence.
//!
//! Manifests say which offsets an object has. Documents are found by the ids that the OpenSearch sink gives:
//! `topic+partition+offset`. An object counts when as many documents of its range are there as it has records;
//! until then the sink is behind. Doing it again changes nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use ottla_connect::audit::{Manifest, ObjectEntry, manifest_name, parse_manifest_name};
use ottla_connect_sdk::clients::egress_policy::trace;
use reqwest::Client;
use serde_json::{Value, json};
use tokio::signal::unix::{SignalKind, signal};

use super::target::{File, Target};
use super::{Meter, S3Options};

/// Documents of one request.
const BATCH: i64 = 1000;
const REQUEST_WAIT: Duration = Duration::from_secs(60);
/// With `--follow`, between two looks for manifests.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

#[derive(Args)]
pub struct Link {
    /// The directory that contains `_manifests`: `s3://BUCKET/TOPICS.DIR`, or a local copy of it.
    target: String,
    /// URL of an OpenSearch index whose document ids are topic, partition and offset (`key.ignore=true`):
    /// `http://localhost:9200/audit`. It may include `user:password@`.
    index: String,
    #[command(flatten)]
    s3: S3Options,
    /// Keep processing new manifests until SIGTERM.
    #[arg(long)]
    follow: bool,
}

/// What one look has done.
#[derive(Default)]
pub struct Linked {
    pub documents: u64,
    /// Objects of which documents are missing yet.
    pub waiting: Vec<String>,
}

impl Link {
    pub async fn run(&self, meter: &dyn Meter) -> Result<Linked, String> {
        let target = Target::open(&self.target, &self.s3)?;
        let index = Index::open(&self.index)?;
        let mut next = BTreeMap::new();
        if !self.follow {
            return look(&target, &index, &mut next, meter).await;
        }
        let mut stop = signal(SignalKind::terminate())
            .map_err(|e| format!("failed to install signal handlers: {e}"))?;
        loop {
            // Servers come back.
            match look(&target, &index, &mut next, meter).await {
                Ok(linked) if linked.documents > 0 => {
                    println!("{} documents linked to their objects", linked.documents);
                }
                Ok(_) => {}
                Err(error) => eprintln!("ottla: {error}"),
            }
            tokio::select! {
                _ = stop.recv() => return Ok(Linked::default()),
                () = tokio::time::sleep(LOOK_AGAIN) => {}
            }
        }
    }
}

/// Handles the manifests that are there, each topic-partition's in their order.
async fn look(
    target: &Target,
    index: &Index,
    next: &mut BTreeMap<(String, i32), (u64, i64)>,
    meter: &dyn Meter,
) -> Result<Linked, String> {
    // The first manifest of each chain that has not expired.
    let mut chains = BTreeMap::new();
    let note = |name: &str, _| {
        if let Some((topic, partition, sequence)) = parse_manifest_name(name) {
            let first = chains.entry((topic.to_owned(), partition));
            let first = first.or_insert(sequence);
            *first = sequence.min(*first);
        }
    };
    target.list(note).await?;
    let mut linked = Linked::default();
    'chains: for ((topic, partition), first) in chains {
        let (sequence, covered) = next
            .entry((topic.clone(), partition))
            .or_insert((first, -1));
        loop {
            let name = manifest_name(&topic, partition, *sequence);
            let manifest = match target.manifest(&name, meter).await? {
                None => continue 'chains,
                Some(File::TooLarge) => return Err(format!("{target}/{name} is too large")),
                Some(File::Bytes(bytes)) => Manifest::from_bytes(&bytes),
            };
            let mut manifest = manifest.map_err(|e| format!("{target}/{name}: {e}"))?;
            // Companions with keys or headers repeat the offsets of the object that has the values.
            manifest.objects.retain(|object| object.records > 0);
            // After a rewind, the documents with these ids have the lost records.
            manifest
                .objects
                .retain(|object| object.first_offset > *covered);
            apart(&manifest.objects).map_err(|key| {
                format!("{target}/{name}: the offset range of {key} overlaps another object's; linking requires \
                    object paths by partition")
            })?;
            for object in &manifest.objects {
                let place = format!("{topic}+{partition}+");
                match index.link(target, &place, object).await? {
                    Some(documents) => linked.documents += documents,
                    None => {
                        linked.waiting.push(object.key.clone());
                        continue 'chains;
                    }
                }
            }
            *sequence += 1;
            *covered = manifest.last_offset.max(*covered);
        }
    }
    Ok(linked)
}

/// That no offset is in the ranges of two objects; else the key of one.
fn apart(objects: &[ObjectEntry]) -> Result<(), &str> {
    let shared = objects
        .windows(2)
        .find(|pair| pair[0].last_offset >= pair[1].first_offset);
    shared.map_or(Ok(()), |pair| Err(&pair[0].key))
}

struct Index {
    client: Client,
    url: String,
}

impl Index {
    fn open(url: &str) -> Result<Index, String> {
        let client = Client::builder().timeout(REQUEST_WAIT).build();
        Ok(Index {
            client: client.map_err(|e| trace(&e))?,
            url: url.trim_end_matches('/').to_owned(),
        })
    }

    async fn post(&self, path: &str, content_type: &str, body: String) -> Result<Value, String> {
        let asked = async {
            let request = self.client.post(format!("{}/{path}", self.url));
            let answer = request
                .header("content-type", content_type)
                .body(body)
                .send()
                .await?;
            Ok((answer.status(), answer.bytes().await?))
        };
        let asked: Result<_, reqwest::Error> = asked.await;
        // Without the address, which may have a password.
        let (status, body) =
            asked.map_err(|e| format!("OpenSearch: {}", trace(&e.without_url())))?;
        if !status.is_success() {
            return Err(format!(
                "OpenSearch: {status}: {:.300}",
                String::from_utf8_lossy(&body)
            ));
        }
        serde_json::from_slice(&body).map_err(|e| format!("OpenSearch: {e}"))
    }

    /// How many documents have been changed; `None` if some are not there yet.
    async fn link(
        &self,
        target: &Target,
        place: &str,
        object: &ObjectEntry,
    ) -> Result<Option<u64>, String> {
        let (first, last) = (object.first_offset, object.last_offset);
        let mut found = Vec::new();
        for from in (first..=last).step_by(BATCH as usize) {
            let offsets = from..=last.min(from + BATCH - 1);
            let ids: Vec<_> = offsets.map(|offset| format!("{place}{offset}")).collect();
            let answer = self.post(
                "_mget?_source=false",
                "application/json",
                json!({"ids": ids}).to_string(),
            );
            let answer = answer.await?;
            let documents = answer["docs"].as_array().cloned().unwrap_or_default();
            let there = documents.iter().filter(|d| d["found"] == true);
            found.extend(there.filter_map(|d| d["_id"].as_str().map(str::to_owned)));
        }
        if found.len() as u64 > object.records {
            return Err(format!(
                "{}: the object has {} records, but its offset range has {} documents: the two connectors \
                 filter differently",
                object.key,
                object.records,
                found.len()
            ));
        }
        if (found.len() as u64) < object.records {
            return Ok(None);
        }
        let evidence =
            json!({"object": format!("{target}/{}", object.key), "sha256": object.sha256});
        for ids in found.chunks(BATCH as usize) {
            let mut body = String::new();
            for id in ids {
                let offset: i64 = id[place.len()..].parse().unwrap_or_default();
                let mut evidence = evidence.clone();
                evidence["offset"] = json!(offset);
                body += &format!(
                    "{}\n",
                    json!({"update": {"_id": id, "retry_on_conflict": 3}})
                );
                body += &format!("{}\n", json!({"doc": {"evidence": evidence}}));
            }
            let answer = self.post("_bulk", "application/x-ndjson", body).await?;
            if answer["errors"] != false {
                let items = answer["items"].as_array().cloned().unwrap_or_default();
                let error = items
                    .iter()
                    .map(|i| &i["update"]["error"])
                    .find(|e| !e.is_null());
                return Err(format!(
                    "OpenSearch: {}: {}",
                    object.key,
                    error.unwrap_or(&Value::Null)
                ));
            }
        }
        Ok(Some(found.len() as u64))
    }
}
