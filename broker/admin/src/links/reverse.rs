//! Reverses a link between two Ottla clusters. Every step can be repeated, so an interrupted reversal is run again.
//!
//! 1. The old source gets a link of the same name, and its topics become read-only.
//! 2. The mirrors are promoted, unless they were failed over.
//! 3. What the old source has beyond the fork is exported.
//! 4. The old source follows. It copies a partition again if that had such records.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ottla_proto::links::{
    Aborted, Action, Fork, LinkDefinition, LinkStatus, MirrorState, Request, Response, Settings,
    TopicStatus,
};
use serde::Serialize;

use super::{ask_until_done, blocked, status};
use crate::offsets::{self, Position};
use crate::records::{Bound, Decoded, Event, FileFormat, Reader, Selection};
use crate::{Cluster, Error, Result};

pub struct Reversal<'a> {
    pub link: &'a str,
    /// The cluster that has the link now.
    pub mirror: &'a Cluster,
    pub old_source: &'a Cluster,
    /// How the old source's brokers reach the mirror.
    pub source: Vec<String>,
    pub settings: Settings,
    pub ignores_consumers: bool,
    pub wait: Duration,
}

/// The offsets of the old source that never reached the mirror.
#[derive(Clone, Debug, Serialize)]
pub struct Tail {
    pub topic: String,
    pub partition: i32,
    pub fork_offset: i64,
    pub end_offset: i64,
    /// The old source may have committed them, and their records before the fork belong to the tail.
    pub aborted: Vec<Aborted>,
    /// Set once its committed records are exported.
    pub file: Option<PathBuf>,
    pub records: Option<u64>,
}

impl Reversal<'_> {
    fn request(&self, action: Action, dry_run: bool) -> Request {
        let link = self.link.to_owned();
        Request {
            link,
            dry_run,
            action,
        }
    }

    async fn run(
        &self,
        cluster: &Cluster,
        step: &str,
        action: Action,
        report: &mut impl FnMut(&[String]),
    ) -> Result<Response> {
        let response =
            ask_until_done(cluster, &self.request(action, false), self.wait, report).await?;
        match response.obstacles.is_empty() {
            true => Ok(response),
            false => Err(blocked(
                &format!("cannot {step}. Resolve the following, and run the command again"),
                &response.obstacles,
            )),
        }
    }

    async fn mirror_status(&self) -> Result<LinkStatus> {
        let status = status(self.mirror, Some(self.link)).await?.pop();
        status.ok_or_else(|| Error::not_found(format!("There is no link {}.", self.link)))
    }

    fn fence(&self, status: &LinkStatus) -> Action {
        let topics = status.mirrors.iter();
        let topics = topics.map(|t| {
            (
                t.topic.clone(),
                u128::from_str_radix(&t.topic_id, 16).unwrap_or(0),
            )
        });
        Action::Fence {
            definition: LinkDefinition {
                source: self.source.clone(),
                ..status.definition.clone()
            },
            settings: self.settings.clone(),
            topics: topics.collect(),
        }
    }

    async fn check_promotion(&self) -> Result<Response> {
        let ignores_consumers = self.ignores_consumers;
        let request = self.request(Action::CheckReversal { ignores_consumers }, true);
        ask_until_done(self.mirror, &request, Duration::ZERO, &mut |_| ()).await
    }

    /// Changes nothing. Returns the topics that would become read-only, and the tails that a failover has left.
    pub async fn check(&self) -> Result<(Vec<String>, Vec<Tail>)> {
        let status = self.mirror_status().await?;
        let (own, old) = (
            self.mirror.metadata_of(&[]).await?,
            self.old_source.metadata_of(&[]).await?,
        );
        let (own, old) = (
            own.cluster_id.unwrap_or_default(),
            old.cluster_id.unwrap_or_default(),
        );
        if old != status.source_cluster_id {
            return Err(Error::invalid(format!(
                "link {} belongs to cluster {}, but the old source's address leads to cluster {}",
                self.link, status.source_cluster_id, old
            )));
        }
        let is_fenced = |topic: &TopicStatus| topic.state == MirrorState::ReadOnly;
        if status.mirrors.iter().any(is_fenced) {
            return Err(Error::conflict(format!(
                "this cluster is the old source of an unfinished reversal. Run the command on {}",
                status.definition.source.join(",")
            )));
        }
        let fence = self.request(self.fence(&status), true);
        let response = ask_until_done(self.old_source, &fence, Duration::ZERO, &mut |_| ()).await?;
        if response.source_cluster_id != own {
            return Err(Error::invalid(format!(
                "from the old source, {} leads to cluster {}, not to this one. Pass --source",
                self.source.join(","),
                response.source_cluster_id
            )));
        }
        let checked = self.check_promotion().await?;
        if !checked.obstacles.is_empty() {
            return Err(blocked("cannot reverse the link", &checked.obstacles));
        }
        let promoted = status
            .partitions()
            .filter(|(topic, _)| response.topics.binary_search(&topic.topic).is_ok());
        let forks = promoted.filter_map(|(topic, each)| {
            Some(((topic.topic.clone(), each.partition), each.common_end()?))
        });
        let mut forks = BTreeMap::from_iter(forks);
        // Partitions can have been added here since the failover.
        let counts = self
            .old_source
            .metadata_of(&Vec::from_iter(response.topics.iter().map(String::as_str)))
            .await?
            .topics;
        forks.retain(|(topic, index), _| {
            counts
                .get(topic)
                .is_some_and(|t| (*index as usize) < t.partitions.len())
        });
        let ends = offsets::require(
            self.old_source,
            &Vec::from_iter(forks.keys().cloned()),
            Position::End,
        )
        .await?;
        let forks = ends
            .into_iter()
            .map(|((topic, partition), end_offset)| Fork {
                fork_offset: forks[&(topic.clone(), partition)],
                topic,
                partition,
                end_offset,
            });
        Ok((
            response.topics.clone(),
            tails(&Vec::from_iter(forks), &status),
        ))
    }

    /// Steps 1 and 2. Afterwards the mirror is writable, and the ends of the old source are final.
    pub async fn switch(
        &self,
        report: &mut impl FnMut(&[String]),
    ) -> Result<(Vec<Fork>, Vec<Tail>)> {
        let fence = "make the old source read-only";
        let status = self.mirror_status().await?;
        self.run(self.old_source, fence, self.fence(&status), report)
            .await?;
        let promote = Action::Promote {
            topics: None,
            ignores_consumers: self.ignores_consumers,
        };
        let promoted = self.run(self.mirror, "promote the mirrors", promote, report);
        promoted.await.map_err(|mut error| {
            error.message += &format!(
                " The old source is read-only. To give up while no topic is writable here, run `ottla link failover {}` there.",
                self.link
            );
            error
        })?;
        // The promotion may have found more topics.
        let status = self.mirror_status().await?;
        let fenced = self
            .run(self.old_source, fence, self.fence(&status), report)
            .await?;
        let mut known = BTreeMap::new();
        for (topic, each) in status.partitions() {
            let unknown =
                || Error::unavailable(format!("{}-{} has no leader", topic.topic, each.partition));
            known.insert(
                (&topic.topic, each.partition),
                each.common_end().ok_or_else(unknown)?,
            );
        }
        let fenced = fenced.links.iter().flat_map(LinkStatus::partitions);
        let forks = fenced
            .filter(|(topic, _)| topic.state == MirrorState::ReadOnly)
            .map(|(topic, each)| Fork {
                topic: topic.topic.clone(),
                partition: each.partition,
                end_offset: each.end_offset,
                fork_offset: known
                    .get(&(&topic.topic, each.partition))
                    .copied()
                    .unwrap_or(0),
            });
        let forks = Vec::from_iter(forks);
        let tails = tails(&forks, &status);
        Ok((forks, tails))
    }

    /// Step 3. A file is complete and on disk before it has its name.
    pub async fn export(&self, tail: &mut Tail, directory: &Path) -> Result<()> {
        let name = format!(
            "{}-{}-{}-{}.jsonl",
            tail.topic, tail.partition, tail.fork_offset, tail.end_offset
        );
        // A topic's name can have 249 bytes, and a file's 255.
        let name = &name[name.len().saturating_sub(240)..];
        let (path, partial) = (
            directory.join(name),
            directory.join(format!("{name}.partial")),
        );
        let failed = |error: std::io::Error| {
            Error::invalid(format!("cannot write {}: {error}", path.display()))
        };
        fs::create_dir_all(directory).map_err(failed)?;
        let mut file = BufWriter::new(File::create(&partial).map_err(failed)?);
        let (fork, aborted) = (tail.fork_offset, tail.aborted.clone());
        let firsts = aborted.iter().map(|aborted| aborted.first_offset);
        let selection = Selection {
            partitions: vec![tail.partition],
            start: Bound::Offset(firsts.fold(fork, i64::min)),
            ..Selection::all(&tail.topic)
        };
        let (mut reader, mut count) = (Reader::open(self.old_source, selection).await?, 0);
        reader.keep(move |producer_id, offset| {
            let has_it = |t: &Aborted| t.producer_id == producer_id && t.first_offset <= offset;
            offset >= fork || aborted.iter().any(has_it)
        });
        while let Some(event) = reader.next().await? {
            match event {
                Event::Records(records) => {
                    for record in &records {
                        let line = FileFormat::Jsonl.line(&Decoded::stored(record));
                        file.write_all(line.as_bytes()).map_err(failed)?;
                        count += 1;
                    }
                }
                Event::Skipped(why) => {
                    return Err(Error::unavailable(format!(
                        "cannot export all of {}: {why}",
                        tail.topic
                    )));
                }
                Event::Failed(_, error) => return Err(error),
            }
        }
        let file = file
            .into_inner()
            .map_err(|error| failed(error.into_error()))?;
        file.sync_all()
            .and_then(|()| fs::rename(&partial, &path))
            .map_err(failed)?;
        File::open(directory)
            .and_then(|directory| directory.sync_all())
            .map_err(failed)?;
        (tail.file, tail.records) = (Some(path), Some(count));
        Ok(())
    }

    /// Step 4.
    pub async fn follow(
        &self,
        forks: Vec<Fork>,
        report: &mut impl FnMut(&[String]),
    ) -> Result<Response> {
        let acls = self.check_promotion().await?.acls;
        self.run(
            self.old_source,
            "make the old source follow",
            Action::Follow { forks, acls },
            report,
        )
        .await
    }
}

fn tails(forks: &[Fork], mirror: &LinkStatus) -> Vec<Tail> {
    let aborted = mirror.partitions();
    let aborted = aborted.map(|(topic, each)| ((&*topic.topic, each.partition), &each.aborted[..]));
    let aborted = BTreeMap::from_iter(aborted);
    let diverged = forks
        .iter()
        .filter(|fork| fork.fork_offset < fork.end_offset);
    let tail = |fork: &Fork| Tail {
        topic: fork.topic.clone(),
        partition: fork.partition,
        fork_offset: fork.fork_offset,
        end_offset: fork.end_offset,
        aborted: aborted
            .get(&(&*fork.topic, fork.partition))
            .map_or(Vec::new(), |all| all.to_vec()),
        file: None,
        records: None,
    };
    diverged.map(tail).collect()
}
