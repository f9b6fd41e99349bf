//! Volumes of a cluster whose only partition is pinned and moves from group 1, on nodes 1 and 2, to group 2, on node 3.

use super::*;

const TOPIC_ID: Uuid = Uuid::from_u128(7);
pub const ORIGINAL: PartitionId = PartitionId(1);
pub const COPY: Partition = Partition {
    id: PartitionId(2),
    group: GroupId(2),
    epoch_base: (1 << 16) + 1,
};

/// What a volume's metadata knows of the move.
#[derive(Clone, Copy)]
pub enum Move {
    None,
    Begun,
    Done,
}

fn metadata_log(stage: Move) -> Vec<Command> {
    let topic_id = Some(TOPIC_ID.into());
    let broker = |broker_id: i32| {
        MetadataRecord::RegisterBroker(records::RegisterBroker {
            broker_id,
            broker_epoch: broker_id.into(),
            incarnation_id: topic_id,
            ..Default::default()
        })
    };
    let group = |group_id, members| {
        MetadataRecord::Group(records::Group {
            group_id,
            members,
            ..Default::default()
        })
    };
    let log = [
        MetadataRecord::Cluster(records::Cluster {
            cluster_id: "c".into(),
        }),
        MetadataRecord::Feature(records::Feature {
            name: metadata::OTTLA_VERSION.into(),
            level: metadata::PINS_LEVEL.into(),
        }),
        broker(1),
        broker(2),
        broker(3),
        group(1, vec![1, 2]),
        group(2, vec![3]),
        MetadataRecord::Topic(records::Topic {
            name: "t".into(),
            topic_id,
        }),
        MetadataRecord::Partition(records::Partition {
            topic_id,
            partition_id: ORIGINAL.0,
            group_id: 1,
            ..Default::default()
        }),
        metadata::pin_records(records::PinState::Pinned, [ORIGINAL]).remove(0),
        metadata::partition_move(TOPIC_ID, 0, Some(&COPY)),
        MetadataRecord::PartitionChange(records::PartitionChange {
            topic_id,
            index: 0,
            group_id: 2,
            partition_id: COPY.id.0,
        }),
    ];
    let command = |record: &MetadataRecord| {
        let mut batch = BatchBuilder::new();
        batch.append(None, Some(&metadata::encode(record)), 0);
        append(PartitionId(0), &batch)
    };
    log[..log.len() - 2 + stage as usize]
        .iter()
        .map(command)
        .collect()
}

pub fn record() -> BatchBuilder {
    let mut batch = BatchBuilder::new();
    batch.append(None, Some(&b"value"[..]), 0);
    batch
}

pub fn append(partition: PartitionId, batch: &BatchBuilder) -> Command {
    let batch = batch.build();
    append_command(partition, &batch, &BatchHeader::parse(&batch).unwrap()).command
}

fn write(partition: PartitionId, sequence: i32) -> Command {
    append(partition, record().producer(5, 0, sequence))
}

pub fn writes(count: i32) -> Vec<Command> {
    let first = [Command::StoreProducers {
        partition: ORIGINAL,
    }];
    first
        .into_iter()
        .chain((0..count).map(|n| write(ORIGINAL, n)))
        .collect()
}

pub fn removed_after(count: i32) -> Vec<Command> {
    [
        writes(count),
        vec![Command::Remove {
            partition: ORIGINAL,
        }],
    ]
    .concat()
}

pub fn copy_of(batch: &BatchBuilder, offset: i64) -> Command {
    let mut command = append(COPY.id, batch);
    if let Command::Append { meta, .. } = &mut command {
        (meta.producer, meta.transaction) = (None, None);
        meta.copied = Some(Copied {
            after: offset,
            base_offset: offset,
            leader_epoch: 1,
        });
    }
    command
}

pub fn copies(count: i64) -> Vec<Command> {
    (0..count)
        .map(|offset| copy_of(&record(), offset))
        .collect()
}

pub fn adopted(end: i64) -> Vec<Command> {
    let mut state = PartitionState::new();
    state.log_end_offset = end;
    let adopt = Command::Adopt {
        partition: COPY.id,
        end,
        epoch_base: COPY.epoch_base,
        state: Arc::new(state),
    };
    [copies(end), vec![adopt]].concat()
}

pub struct Volume {
    pub identity: Identity,
    pub store: Arc<MemoryStore>,
}

/// Each command is one log entry, so a longer log is a newer replica.
pub async fn volume(node: NodeId, stage: Move, logs: Vec<(u32, Vec<Command>)>) -> Volume {
    let directory = tempfile::tempdir().unwrap();
    let Ok(Folder::Prepared(empty)) = Folder::open(directory.path(), node) else {
        panic!("the directory is empty");
    };
    let identity = empty
        .join("c".into(), Vec::new(), &[], false, String::new())
        .unwrap();
    let volume = Volume {
        identity,
        store: Arc::default(),
    };
    for (id, commands) in logs.into_iter().chain([(0, metadata_log(stage))]) {
        let (groups, group) = volume.start(GroupId(id)).await;
        for command in commands {
            group
                .append(vec![command], 0, None)
                .outcome()
                .await
                .unwrap();
        }
        groups.shutdown().await;
    }
    volume
}

impl Volume {
    async fn start(&self, id: GroupId) -> (Groups, Arc<ottla_raft::Group>) {
        let memory = MemoryShares::of(MIN_MEMORY_BYTES);
        let groups = Groups::new(self.store.clone(), Arc::new(|| 0), &memory);
        let group = groups
            .start_alone(id, self.identity.replica_id())
            .await
            .unwrap();
        group
            .wait_for_leadership(Duration::from_secs(60))
            .await
            .unwrap();
        (groups, group)
    }

    pub fn inventory(&self) -> Inventory {
        Inventory::of_store(&self.identity, &*self.store, (0..4).map(GroupId)).unwrap()
    }

    pub fn batches(&self, id: PartitionId) -> i64 {
        self.store
            .batches(id, 0, i64::MAX, usize::MAX)
            .unwrap()
            .len() as i64
    }
}

pub fn plan(volumes: &[Volume]) -> (Plan, Report) {
    let inventories: Vec<_> = volumes.iter().map(Volume::inventory).collect();
    Plan::new(&inventories, &[], None, Uuid::max(), 0).unwrap()
}

/// The partition as its new leader serves it.
pub struct Restored {
    pub report: String,
    pub image: Arc<Image>,
    pub node: NodeId,
    pub state: PartitionState,
    pub end: i64,
    pub epoch: i32,
    /// The answer to a retry of the third write.
    pub retry: Outcome,
}

pub async fn restore(volumes: &mut [Volume]) -> Restored {
    let (plan, report) = plan(volumes);
    finish(volumes, &plan, &report).await
}

/// Applies the plan, and checks that the partition has its pin and all its batches, and accepts another.
pub async fn finish(volumes: &mut [Volume], plan: &Plan, report: &Report) -> Restored {
    for volume in volumes.iter_mut() {
        plan.apply(&mut volume.identity, &*volume.store, 0, &mut |_| Ok(()))
            .unwrap();
    }
    let image = inventory::read_metadata(&*volumes[plan.quorum.node as usize - 1].store).unwrap();
    let place = *image.partition("t", 0).unwrap();
    assert!(image.is_pinned(&place) && image.group(place.group).unwrap().by_hand);
    let node = plan.groups[&place.group.0].node;
    let volume = &volumes[node as usize - 1];
    let (groups, group) = volume.start(place.group).await;
    let state = group.partition(place.id).with_state(PartitionState::clone);
    let end = state.log_end_offset;
    assert_eq!(
        (volume.batches(place.id), state.epoch_base()),
        (end, place.epoch_base)
    );
    assert!(report.end_offset("t", 0).unwrap() <= end);
    let commands = vec![append(place.id, &record()), write(place.id, 2)];
    let outcomes = group.append(commands, 0, None).outcome().await.unwrap();
    assert_eq!(outcomes[0], Outcome::Appended { base_offset: end });
    let epoch = place.epoch_base + group.leader_epoch().unwrap();
    groups.shutdown().await;
    Restored {
        report: report.to_string(),
        image,
        node,
        state,
        end,
        epoch,
        retry: outcomes[1],
    }
}

/// A store that fails after a number of writes.
pub struct Failing(pub Arc<MemoryStore>, pub AtomicI64);

macro_rules! delegate {
    ($($name:ident($($argument:ident: $kind:ty),*) -> $result:ty;)*) => {
        $(fn $name(&self, $($argument: $kind),*) -> Result<$result, StoreError> {
            self.0.$name($($argument),*)
        })*
    };
}

impl Store for Failing {
    fn submit(&self, write: Write) {
        match self.1.fetch_sub(1, Ordering::Relaxed) > 0 {
            true => self.0.submit(write),
            false => (write.done)(Err(StoreError::Closed)),
        }
    }

    delegate! {
        raft_rows(id: GroupId, from: u64, to: u64, bytes: usize) -> Vec<(u64, Bytes)>;
        last_raft_row(id: GroupId) -> Option<(u64, Bytes)>;
        batches(id: PartitionId, from: i64, to: i64, bytes: usize) -> Vec<Bytes>;
        index_at(id: PartitionId, offset: i64) -> Option<IndexRow>;
        index_rows(id: PartitionId, from: i64, rows: usize) -> Vec<IndexRow>;
        state(key: StateKey) -> Option<Bytes>;
        states(tag: Tag, id: GroupId) -> Vec<(u64, Bytes)>;
        row(table: Table, key: &[u8]) -> Option<Bytes>;
        rows(table: Table, from: &[u8], to: &[u8], bytes: usize) -> Vec<(Bytes, Bytes)>;
    }
}
