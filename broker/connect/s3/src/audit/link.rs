//! `ottla audit link TARGET INDEX`: writes into documents of OpenSearch which object has their record, so that a
//! search hit leads to the evidence.
//!
//! Manifests say which offsets an object has. Documents are found by the ids that the OpenSearch sink gives:
//! `topic+partition+offset`. An object counts when as many documents of its range are there as it has records;
//! until then the sink is behind. Doing it again changes nothing.
//!
//! An offset that was used twice does not identify a record, so its documents get `evidence.ambiguous`. Either sink may
//! be the only one that saw both records: the chain then goes back, or a document's id ends in a fingerprint.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use clap::Args;
use ottla_connect::audit::{Manifest, ObjectEntry, manifest_name, parse_manifest_name};
use ottla_connect_sdk::clients::egress_policy::trace;
use reqwest::Client;
use serde_json::{Value, json};
use tokio::signal::unix::{SignalKind, signal};

use super::target::{File, Target};
use super::{Meter, S3Options};
use crate::connector::rewinds;

/// Documents of one request.
const BATCH: i64 = 1000;
const REQUEST_WAIT: Duration = Duration::from_secs(60);
/// With `--follow`, between two looks for manifests.
const LOOK_AGAIN: Duration = Duration::from_secs(1);
/// With `--follow`, the least time between two searches for fingerprints.
const SEARCH_AGAIN: Duration = Duration::from_secs(10);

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
            let linked = look(&target, &index, &mut next, meter).await;
            print!("{}", index.note_fingerprints(&next).await);
            return linked;
        }
        let (mut search_at, mut last_note) = (Instant::now(), String::new());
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
            let began = Instant::now();
            if began >= search_at {
                let note = index.note_fingerprints(&next).await;
                if note != last_note {
                    print!("{note}");
                }
                (search_at, last_note) = (began + SEARCH_AGAIN + 10 * began.elapsed(), note);
            }
            tokio::select! {
                _ = stop.recv() => return Ok(Linked::default()),
                () = tokio::time::sleep(LOOK_AGAIN) => {}
            }
        }
    }
}

/// For each chain: the next manifest, and the highest offset of the earlier ones.
type Positions = BTreeMap<(String, i32), (u64, i64)>;

async fn read_manifest(
    target: &Target,
    name: &str,
    meter: &dyn Meter,
) -> Result<Option<Manifest>, String> {
    match target.manifest(name, meter).await? {
        None => Ok(None),
        Some(File::TooLarge) => Err(format!("{target}/{name} is too large")),
        Some(File::Bytes(bytes)) => Manifest::from_bytes(&bytes)
            .map(Some)
            .map_err(|e| format!("{target}/{name}: {e}")),
    }
}

/// Handles the manifests that are there, each topic-partition's in their order.
async fn look(
    target: &Target,
    index: &Index,
    next: &mut Positions,
    meter: &dyn Meter,
) -> Result<Linked, String> {
    // The first manifest of each chain that has not expired.
    let mut chains = BTreeMap::new();
    let mut entries = Vec::new();
    let note = |name: &str, _| {
        entries.extend(rewinds::parse_entry_name(name).map(|number| (name.to_owned(), number)));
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
        let mut later_rewinds = Vec::new();
        for (entry, number) in &entries {
            let name = manifest_name(&topic, partition, *number);
            if *number > *sequence && *entry == rewinds::entry_name(&name) {
                let manifest = read_manifest(target, &name, meter).await?;
                later_rewinds.extend(manifest.map(|manifest| (*number, manifest.first_offset)));
            }
        }
        loop {
            let name = manifest_name(&topic, partition, *sequence);
            let Some(mut manifest) = read_manifest(target, &name, meter).await? else {
                continue 'chains;
            };
            later_rewinds.retain(|(number, _)| *number > *sequence);
            let lost_from = later_rewinds.iter().map(|(_, offset)| *offset).min();
            let unique = covered.saturating_add(1)..lost_from.unwrap_or(i64::MAX);
            // Companions with keys or headers repeat the offsets of the object that has the values.
            manifest.objects.retain(|object| object.records > 0);
            apart(&manifest.objects).map_err(|key| {
                format!("{target}/{name}: the offset range of {key} overlaps another object's; linking requires \
                    object paths by partition")
            })?;
            for object in &manifest.objects {
                let place = format!("{topic}+{partition}+");
                match index.link(target, &place, object, &unique).await? {
                    Some(documents) => linked.documents += documents,
                    None => {
                        linked.waiting.push(object.key.clone());
                        continue 'chains;
                    }
                }
            }
            if manifest.is_rewind() {
                println!(
                    "NOTE: {topic}-{partition}: the chain goes back to offset {}. Documents at offsets that it covers twice \
                     have evidence.ambiguous",
                    manifest.first_offset
                );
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

    /// How many documents have been changed; `None` if some are not there yet. Only the `unique` offsets are in no other
    /// manifest.
    async fn link(
        &self,
        target: &Target,
        place: &str,
        object: &ObjectEntry,
        unique: &Range<i64>,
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
        if found.len() as u64 > object.records && unique.contains(&first) && unique.contains(&last)
        {
            return Err(format!(
                "{}: the object has {} records, but its offset range has {} documents: the two connectors \
                 filter differently",
                object.key,
                object.records,
                found.len()
            ));
        }
        // Lost records may never be indexed.
        if (found.len() as u64) < object.records && last < unique.end {
            return Ok(None);
        }
        let evidence =
            json!({"object": format!("{target}/{}", object.key), "sha256": object.sha256});
        for ids in found.chunks(BATCH as usize) {
            let updates = ids.iter().map(|id| {
                let offset: i64 = id[place.len()..].parse().unwrap_or_default();
                let mut evidence = evidence.clone();
                evidence["offset"] = json!(offset);
                if !unique.contains(&offset) {
                    evidence["ambiguous"] = json!(true);
                }
                update(id, &evidence)
            });
            self.bulk(updates.collect())
                .await
                .map_err(|error| format!("{}: {error}", object.key))?;
        }
        Ok(Some(found.len() as u64))
    }

    /// Ignores documents that were deleted.
    async fn bulk(&self, body: String) -> Result<(), String> {
        let answer = self.post("_bulk", "application/x-ndjson", body).await?;
        let items = answer["items"]
            .as_array()
            .ok_or("OpenSearch: a bulk response has no items")?;
        let mut errors = items.iter().map(|item| &item["update"]["error"]);
        match errors.find(|error| !error.is_null() && error["type"] != "document_missing_exception")
        {
            Some(error) => Err(format!("OpenSearch: {error}")),
            None => Ok(()),
        }
    }

    /// The line to print, if any. A failure is no error, because linking needs no right to search.
    async fn note_fingerprints(&self, chains: &Positions) -> String {
        match self.mark_fingerprints(chains).await {
            Ok(0) => String::new(),
            Ok(count) => format!(
                "NOTE: {count} documents have the offset of an earlier one, and are not linked. Both have evidence.ambiguous\n"
            ),
            Err(error) => format!(
                "NOTE: failed to search for reused offsets, at which links can be wrong: {error}\n"
            ),
        }
    }

    /// Ids cannot be searched by prefix, so this reads those of all documents that are not linked.
    async fn mark_fingerprints(&self, chains: &Positions) -> Result<u64, String> {
        let query = json!({"size": BATCH, "_source": false, "sort": "_doc",
            "query": {"bool": {"must_not": {"exists": {"field": "evidence.offset"}}}}});
        let mut page = self
            .post("_search?scroll=1m", "application/json", query.to_string())
            .await?;
        let (mut count, evidence) = (0, json!({"ambiguous": true}));
        while let Some(hits) = page["hits"]["hits"]
            .as_array()
            .filter(|hits| !hits.is_empty())
        {
            let mut body = String::new();
            for id in hits.iter().filter_map(|hit| hit["_id"].as_str()) {
                if let [topic, partition, offset, _] = Vec::from_iter(id.split('+'))[..]
                    && partition
                        .parse()
                        .is_ok_and(|index| chains.contains_key(&(topic.to_owned(), index)))
                {
                    body += &update(id, &evidence);
                    body += &update(&format!("{topic}+{partition}+{offset}"), &evidence);
                    count += 1;
                }
            }
            if !body.is_empty() {
                self.bulk(body).await?;
            }
            let next = json!({"scroll": "1m", "scroll_id": page["_scroll_id"]});
            page = self
                .post("../_search/scroll", "application/json", next.to_string())
                .await?;
        }
        // If this fails, the scroll expires.
        let clear = self
            .client
            .delete(format!("{}/../_search/scroll", self.url));
        let body = json!({"scroll_id": page["_scroll_id"]}).to_string();
        let _ = clear
            .header("content-type", "application/json")
            .body(body)
            .send()
            .await;
        Ok(count)
    }
}

/// The lines of a bulk request that add these fields to a document's evidence.
fn update(id: &str, evidence: &Value) -> String {
    let action = json!({"update": {"_id": id, "retry_on_conflict": 3}});
    format!("{action}\n{}\n", json!({"doc": {"evidence": evidence}}))
}
