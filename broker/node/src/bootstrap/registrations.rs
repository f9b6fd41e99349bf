//! What a data directory remembers of the broker registrations made from it.
//!
//! A registration of the same replica that the directory does not remember shows that it was restored from a copy
//! taken before that start.

use ottla_log::{Op, StateKey, Store, StoreError, Tag};
use ottla_proto::peer::KnownRegistration;
use ottla_raft::{RowReader, RowWriter};
use uuid::{Builder, Uuid, Version};

const VERSION: u8 = 1;
/// Starts that are remembered while none of them is known to have registered.
const PENDING: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registrations {
    /// Of the last registration that is known to have succeeded.
    broker_epoch: i64,
    /// Incarnation ids: of that registration, and of the starts since.
    incarnations: Vec<Uuid>,
}

impl Registrations {
    pub fn read(store: &dyn Store) -> Result<Registrations, StoreError> {
        let Some(row) = store.state(StateKey::node(Tag::Identity))? else {
            return Ok(Registrations {
                broker_epoch: -1,
                incarnations: Vec::new(),
            });
        };
        let mut row = RowReader::new("the broker's registrations", VERSION, &row)?;
        let broker_epoch = row.i64()?;
        let ids = (0..row.count(16)?).map(|_| Ok(Uuid::from_u64_pair(row.u64()?, row.u64()?)));
        Ok(Registrations {
            broker_epoch,
            incarnations: ids.collect::<Result<_, StoreError>>()?,
        })
    }

    /// Draws and stores the incarnation id of this start. Blocks on the disk.
    pub fn begin(&mut self, store: &dyn Store) -> Result<Uuid, StoreError> {
        // Release 0.1.0 stores no incarnation ids. Its own are version 4, which sets them apart.
        let id = Builder::from_custom_bytes(Uuid::new_v4().into_bytes()).into_uuid();
        if self.incarnations.len() >= PENDING {
            self.incarnations.remove(1);
        }
        self.incarnations.push(id);
        self.write(store).map(|()| id)
    }

    /// Stores a successful registration. Blocks on the disk.
    pub fn confirm(
        store: &dyn Store,
        incarnation: Uuid,
        broker_epoch: i64,
    ) -> Result<(), StoreError> {
        let confirmed = Registrations {
            broker_epoch,
            incarnations: vec![incarnation],
        };
        confirmed.write(store)
    }

    /// Whether `known` was made by a later state of this directory, whose replica id is `replica`.
    pub fn has_missed(&self, replica: u64, known: &KnownRegistration) -> bool {
        let incarnation = known.incarnation_id.map(Uuid::from).unwrap_or_default();
        known.replica == replica
            && known.broker_epoch > self.broker_epoch
            && incarnation.get_version() == Some(Version::Custom)
            && !self.incarnations.contains(&incarnation)
    }

    fn write(&self, store: &dyn Store) -> Result<(), StoreError> {
        let mut row = RowWriter::new(VERSION, 12 + 16 * self.incarnations.len());
        row.i64(self.broker_epoch)
            .u32(self.incarnations.len() as u32);
        for (high, low) in self.incarnations.iter().map(Uuid::as_u64_pair) {
            row.u64(high).u64(low);
        }
        store.write(vec![Op::PutState {
            key: StateKey::node(Tag::Identity),
            value: row.finish(),
        }])
    }
}

#[cfg(test)]
mod tests {
    use ottla_log::MemoryStore;

    use super::*;

    const REPLICA: u64 = 7;

    fn known(incarnation: Uuid, broker_epoch: i64) -> KnownRegistration {
        KnownRegistration {
            replica: REPLICA,
            broker_epoch,
            incarnation_id: Some(incarnation.into()),
        }
    }

    #[test]
    fn only_a_later_start_that_the_directory_does_not_remember_is_missed() {
        let store = MemoryStore::default();
        let read = || Registrations::read(&store).unwrap();
        let first = read().begin(&store).unwrap();
        Registrations::confirm(&store, first, 3).unwrap();
        let backup = read();

        // The process dies between its registration and the confirmation, and then fails to start many times.
        let second = read().begin(&store).unwrap();
        for _ in 0..100 {
            read().begin(&store).unwrap();
        }
        assert!(!read().has_missed(REPLICA, &known(second, 5)));
        assert!(backup.has_missed(REPLICA, &known(second, 5)));

        Registrations::confirm(&store, second, 5).unwrap();
        assert!(!read().has_missed(REPLICA, &known(first, 3)), "a peer lags");
        assert!(
            !backup.has_missed(REPLICA + 1, &known(second, 5)),
            "a new disk"
        );
        assert!(
            !backup.has_missed(REPLICA, &known(Uuid::new_v4(), 5)),
            "release 0.1.0"
        );
    }
}
