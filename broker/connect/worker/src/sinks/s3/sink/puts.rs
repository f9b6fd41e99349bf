//! Objects and manifests on their way to the store.

use object_store::PutPayload;
use ottla_connect::audit::ObjectEntry;
use ottla_connect::error::{ConnectError, ErrorKind};
use ottla_connect::rotate::{ObjectId, Planned};
use ottla_connect::sink::{Report, SinkError, TopicPartition};

use super::{Gathered, S3Sink};
use crate::sinks::s3::audit::Place;
use crate::sinks::s3::buffer::Share;
use crate::sinks::s3::format::Compression;
use crate::sinks::s3::store::NewObject;

/// Objects of a task that are being put at a time; each is in memory as a whole.
const PUTS_MAX: usize = 4;

/// Work on a topic-partition that has ended.
pub(super) struct Done {
    partition: TopicPartition,
    epoch: u64,
    result: Result<What, ConnectError>,
}

enum What {
    /// Put, with this SHA-256 and so many bytes.
    Object {
        id: ObjectId,
        key: String,
        sha256: String,
        bytes: u64,
    },
    Manifest {
        hash: [u8; 32],
    },
    /// The chain goes on where the metadata says so.
    Place,
}

impl S3Sink {
    pub(super) fn collect_done(&mut self, report: &mut Report) -> Result<(), SinkError> {
        while let Ok(done) = self.done.1.try_recv() {
            self.putting -= 1;
            let Some(open) = self.open.get_mut(&done.partition) else {
                continue;
            };
            if open.epoch != done.epoch {
                continue;
            }
            open.putting -= 1;
            match done.result.map_err(SinkError::Fatal)? {
                What::Object {
                    id,
                    key,
                    sha256,
                    bytes,
                } => {
                    if let (Some(chain), Some(audit)) = (&mut open.chain, &self.config.audit) {
                        let planned = open.outputs.planned(id).expect("it was planned above");
                        chain.objects.push(ObjectEntry {
                            key: audit.name(&key).map_err(SinkError::Fatal)?.to_owned(),
                            sha256,
                            bytes,
                            records: planned.records,
                            first_offset: planned.first,
                            last_offset: planned.last,
                        });
                    }
                    open.outputs.written(id);
                }
                What::Manifest { hash } => {
                    let chain = open.chain.as_mut().expect("it has manifests");
                    chain.objects.clear();
                    chain.putting = false;
                    open.outputs.manifested(hash);
                    report.manifests += 1;
                }
                What::Place => {
                    let chain = open.chain.as_mut().expect("it has manifests");
                    chain.place = Place::Sure;
                }
            }
        }
        Ok(())
    }

    /// Does work whose end [`S3Sink::collect_done`] hears of.
    fn spawn(
        &mut self,
        partition: &TopicPartition,
        work: impl Future<Output = Result<What, ConnectError>> + Send + 'static,
    ) {
        let open = self.open.get_mut(partition).expect("it is open");
        open.putting += 1;
        self.putting += 1;
        let (sender, epoch, partition) = (self.done.0.clone(), open.epoch, partition.clone());
        self.around.runtime.spawn(async move {
            let result = work.await;
            // A task that has ended does not ask any more.
            let _ = sender.send(Done {
                partition,
                epoch,
                result,
            });
        });
    }

    /// Puts manifests whose objects are all there. Before the first objects, asks whether the chain goes on where
    /// it should.
    fn start_manifests(&mut self) {
        let Some(audit) = self.config.audit.clone() else {
            return;
        };
        let (mut ask, mut put) = (Vec::new(), Vec::new());
        for (partition, open) in &mut self.open {
            let (Some(chain), Some(segment)) = (&mut open.chain, open.outputs.segment()) else {
                continue;
            };
            match chain.place {
                Place::Unknown => {
                    chain.place = Place::Asked;
                    ask.push((partition.clone(), segment));
                }
                Place::Sure if segment.complete && !chain.putting => {
                    chain.putting = true;
                    let (object, hash) = audit.manifest(chain, partition, &segment);
                    put.push((partition.clone(), object, hash));
                }
                _ => {}
            }
        }
        for (partition, segment) in ask {
            let check = audit
                .clone()
                .check_place(self.bucket.clone(), partition.clone(), segment);
            self.spawn(&partition, async { check.await.map(|()| What::Place) });
        }
        for (partition, object, hash) in put {
            let bucket = self.bucket.clone();
            self.spawn(&partition, async move {
                bucket.put(object).await.map(|_| What::Manifest { hash })
            });
        }
    }

    /// Puts what is planned durably and not on its way yet.
    pub(super) fn start_puts(&mut self) -> Result<(), SinkError> {
        self.start_manifests();
        let mut ready = Vec::new();
        for (partition, open) in &self.open {
            if open.chain.as_ref().is_some_and(|c| c.place != Place::Sure) {
                continue;
            }
            for planned in open.outputs.writable() {
                // What is put is in memory as a whole: where there is little, one after the other.
                let most = if self.is_crowded() { 1 } else { PUTS_MAX };
                if self.putting + ready.len() >= most {
                    break;
                }
                if open.buffers.contains_key(&planned.id) {
                    ready.push((partition.clone(), planned.clone()));
                }
            }
        }
        for (partition, planned) in ready {
            self.start_put(partition, planned)
                .map_err(SinkError::Fatal)?;
        }
        Ok(())
    }

    fn start_put(
        &mut self,
        partition: TopicPartition,
        planned: Planned,
    ) -> Result<(), ConnectError> {
        let key = self.name(&partition, &planned.output, planned.first)?;
        let open = self
            .open
            .get_mut(&partition)
            .expect("the caller has seen it");
        let gathered = open.buffers.remove(&planned.id);
        let gathered = gathered.expect("the caller has seen it");
        let (compression, content_type) = (self.config.compression, self.config.content_type);
        let (bucket, source) = (self.bucket.clone(), partition.clone());
        let mut share = Share::new(self.around.held_bytes.clone(), planned.bytes as usize);
        self.spawn(&partition, async move {
            let body = gathered.body(compression).await?;
            let bytes = body.content_length();
            // It stays in memory until it is put, however long that takes.
            share.set(bytes);
            let object = NewObject {
                key: key.clone(),
                source,
                body,
                first: planned.first,
                last: planned.last,
                content_type,
            };
            let sha256 = bucket.put(object).await?;
            Ok(What::Object {
                id: planned.id,
                key,
                sha256,
                bytes: bytes as u64,
            })
        });
        Ok(())
    }
}

impl Gathered {
    /// The object as it is stored.
    async fn body(self, compression: Compression) -> Result<PutPayload, ConnectError> {
        let Gathered { buffer, table } = self;
        let made = tokio::task::spawn_blocking(move || match table {
            Some(table) => table.file(buffer.read()?).map(|file| vec![file]),
            None => buffer.pieces().and_then(|all| compression.compress(all)),
        });
        let wrong = |e: String| ConnectError::new(ErrorKind::Connect, e);
        let pieces = made.await.map_err(|e| wrong(e.to_string()))?;
        let pieces = pieces.map_err(|e| wrong(e.to_string()))?;
        Ok(pieces.into_iter().map(bytes::Bytes::from).collect())
    }
}
