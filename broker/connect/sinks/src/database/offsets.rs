//! The offsets table: how far each partition's records are in the database. A transaction that writes rows also
//! advances their partitions, and only from the state that the task expects.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use super::config::KeyMode;
use super::ddl::{self, NewColumn};
use super::session::{Failure, Session, columns};
use super::sql::{Dialect, TableName, joined};
use super::table::Table;

/// The first four are the primary key.
const COLUMNS: [(&str, &str); 8] = [
    ("consumer_group", "varchar(4096)"),
    ("topic", "varchar(256)"),
    ("topic_id", "varchar(256)"),
    ("topic_partition", "int4"),
    ("run", "varchar(32)"),
    ("epoch", "int8"),
    ("next_offset", "int8"),
    ("last_record", "varchar(64)"),
];
const KEY_COLUMNS: usize = 4;
/// A session that holds a partition's row for longer than this is terminated by the partition's new owner.
const LOCK_WAIT: &str = "5s";

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Key {
    pub topic: Arc<str>,
    /// The cluster's id if the brokers have no topic ids.
    pub topic_id: String,
    pub partition: i32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Changes when an operator moves the connector's offset. Empty in a row that is not claimed yet.
    pub run: String,
    /// Grows with each owner of the partition.
    pub epoch: i64,
    pub offset: i64,
    /// `OFFSET:FINGERPRINT` of a record just below `offset`, or empty.
    pub last_record: String,
}

impl Progress {
    /// The offset and the fingerprint in `last_record`.
    pub fn last(&self) -> Option<(i64, &str)> {
        let (offset, fingerprint) = self.last_record.split_once(':')?;
        Some((offset.parse().ok()?, fingerprint))
    }
}

/// Asks to own a partition.
pub struct Claim {
    pub partition: u64,
    pub key: Key,
    /// The progress if the row is of another run.
    pub start: Progress,
    /// Whether the run has written anything, so that the row must exist.
    pub has_advanced: bool,
}

#[derive(Debug)]
pub enum Claimed {
    Granted(Progress),
    /// The row has this epoch, which is not lower.
    Superseded(i64),
    Missing,
    /// The offsets are primary keys, and rows have them from the topic with this id.
    Reused(String),
}

pub struct Advance {
    pub partition: u64,
    pub key: Key,
    pub from: i64,
    pub to: Progress,
}

pub enum Checked {
    Pending,
    /// The transaction was committed, and its response was lost.
    Applied,
    /// These partitions have another owner, or the database was restored.
    Lost(Vec<u64>),
}

pub struct Offsets<'a> {
    pub session: &'a Session,
    pub group: &'a str,
}

impl Offsets<'_> {
    fn table(&self) -> &TableName {
        &self.session.config.offsets_table
    }

    fn literal(&self, text: &str) -> String {
        self.session.config.dialect.literal(text)
    }

    fn is_postgres(&self) -> bool {
        self.session.config.dialect == Dialect::Postgres
    }

    /// Creating needs a privilege even if the table exists, so it is looked up first.
    pub async fn create_table(&self) -> Result<(), Failure> {
        self.session.begin().await?;
        if Table::describe(self.session, self.table()).await?.is_none() {
            let column = |(index, (name, definition)): (usize, &(&str, &str))| NewColumn {
                former_name: None,
                name: (*name).to_owned(),
                definition: (*definition).to_owned(),
                is_required: true,
                is_key: index < KEY_COLUMNS,
            };
            let columns: Vec<_> = COLUMNS.iter().enumerate().map(column).collect();
            let explain = |why| {
                format!(
                    "cannot create the offsets table {}. Grant CREATE on its schema, create it for the connector's user, \
                     or name another in ottla.offsets.table: {why}",
                    self.table()
                )
            };
            match ddl::create(self.session, self.table(), &columns).await {
                Err(Failure::Denied(why)) => return Err(Failure::Denied(explain(why))),
                Err(Failure::Fatal(why)) => return Err(Failure::Fatal(explain(why))),
                other => other?,
            }
        }
        self.session.execute("COMMIT").await
    }

    fn condition(&self, keys: &[&Key]) -> String {
        let mut by_topic: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for key in keys {
            by_topic
                .entry((&key.topic, &key.topic_id))
                .or_default()
                .push(key.partition.to_string());
        }
        let topics = by_topic.into_iter().map(|((topic, id), partitions)| {
            let (topic, id, partitions) =
                (self.literal(topic), self.literal(id), partitions.join(", "));
            format!("topic = {topic} AND topic_id = {id} AND topic_partition IN ({partitions})")
        });
        format!(
            "consumer_group = {} AND ({})",
            self.literal(self.group),
            joined(topics, " OR ")
        )
    }

    fn insert(&self, rows: &[(&Key, &Progress)]) -> String {
        let values = rows.iter().map(|(key, progress)| {
            let [group, topic, id, run, last] = [
                self.group,
                &key.topic,
                &key.topic_id,
                &progress.run,
                &progress.last_record,
            ]
            .map(|text| self.literal(text));
            let (partition, epoch, offset) = (key.partition, progress.epoch, progress.offset);
            format!("({group}, {topic}, {id}, {partition}, {run}, {epoch}, {offset}, {last})")
        });
        let names = COLUMNS.map(|(name, _)| name).join(", ");
        format!(
            "INSERT INTO {} ({names}) VALUES {}",
            self.table(),
            joined(values, ", ")
        )
    }

    /// Locks and reads the rows. Each key comes with the caller's epoch.
    async fn lock(&self, owned: &[(&Key, i64)]) -> Result<HashMap<Key, Progress>, Failure> {
        let keys: Vec<_> = owned.iter().map(|(key, _)| *key).collect();
        let (table, names) = (
            self.table(),
            joined(
                COLUMNS[1..].iter().map(|(name, _)| (*name).to_owned()),
                ", ",
            ),
        );
        let select = format!(
            "SELECT {names} FROM {table} WHERE {}",
            self.condition(&keys)
        );
        let statements = match self.is_postgres() {
            true => format!(
                "SET LOCAL lock_timeout = '{LOCK_WAIT}'; {select} ORDER BY 1, 2, 3 FOR UPDATE; SET LOCAL lock_timeout TO DEFAULT"
            ),
            // Locking first avoids Redshift's serialization failures.
            false => format!("LOCK {table}; {select}"),
        };
        let rows = self.session.query(&statements).await;
        if self.is_postgres() && matches!(rows, Err(Failure::Locked(_))) {
            self.terminate_former_owners(owned).await?;
        }
        let read = |row| {
            let [topic, topic_id, partition, run, epoch, offset, last_record] = columns(row);
            let key = Key {
                topic: topic.into(),
                topic_id: topic_id.to_owned(),
                partition: partition.parse().ok()?,
            };
            let (epoch, offset) = (epoch.parse().ok()?, offset.parse().ok()?);
            Some((
                key,
                Progress {
                    run: run.to_owned(),
                    epoch,
                    offset,
                    last_record: last_record.to_owned(),
                },
            ))
        };
        let rows = rows?;
        let stored: Option<_> = rows.iter().map(read).collect();
        stored.ok_or_else(|| {
            Failure::Fatal(format!("{table} has a row that the sink has not written"))
        })
    }

    /// A frozen or cut-off worker would keep its transaction, and its locks, for hours.
    async fn terminate_former_owners(&self, owned: &[(&Key, i64)]) -> Result<(), Failure> {
        let former = owned
            .iter()
            .map(|(key, epoch)| format!("{} AND epoch <= {epoch}", self.condition(&[key])));
        let statement = format!(
            "SELECT pg_terminate_backend(pid) FROM pg_catalog.pg_stat_activity WHERE usename = session_user \
             AND application_name = current_setting('application_name') \
             AND backend_xid::text IN (SELECT xmax::text FROM {} WHERE {}); COMMIT",
            self.table(),
            joined(former, " OR ")
        );
        self.session.execute("ROLLBACK").await?;
        self.session.begin().await?;
        self.session.execute(&statement).await
    }

    /// Stores the progress of locked rows, and commits.
    async fn commit(&self, rows: &[(&Key, &Progress)]) -> Result<(), Failure> {
        let statements = if rows.is_empty() {
            "COMMIT".to_owned()
        } else if self.is_postgres() {
            let (keys, others) = COLUMNS.split_at(KEY_COLUMNS);
            let keys = joined(keys.iter().map(|(name, _)| (*name).to_owned()), ", ");
            let changes = joined(
                others
                    .iter()
                    .map(|(name, _)| format!("{name} = EXCLUDED.{name}")),
                ", ",
            );
            format!(
                "{} ON CONFLICT ({keys}) DO UPDATE SET {changes}; COMMIT",
                self.insert(rows)
            )
        } else {
            let keys: Vec<_> = rows.iter().map(|(key, _)| *key).collect();
            format!(
                "DELETE FROM {} WHERE {}; {}; COMMIT",
                self.table(),
                self.condition(&keys),
                self.insert(rows)
            )
        };
        self.session.execute(&statements).await
    }

    /// If offsets are primary keys: how far the connector has written each topic that it has ever read.
    async fn used_keys(&self) -> Result<Vec<(Key, i64)>, Failure> {
        if self.session.config.key_mode != KeyMode::Kafka {
            return Ok(Vec::new());
        }
        let query = format!(
            "SELECT topic, topic_id, topic_partition, next_offset FROM {} WHERE consumer_group = {}",
            self.table(),
            self.literal(self.group)
        );
        let rows = self.session.query(&query).await?;
        let used = rows
            .iter()
            .map(columns)
            .filter_map(|[topic, topic_id, partition, offset]| {
                let key = Key {
                    topic: topic.into(),
                    topic_id: topic_id.to_owned(),
                    partition: partition.parse().ok()?,
                };
                Some((key, offset.parse().ok()?))
            });
        Ok(used.collect())
    }

    /// Fences earlier owners, in a transaction of its own. Repeating it gives the same result.
    pub async fn claim(&self, claims: &[Claim]) -> Result<Vec<Claimed>, Failure> {
        let unclaimed = Progress::default();
        self.session.begin().await?;
        if self.is_postgres() {
            // Only a row that exists can be locked.
            let rows: Vec<_> = claims
                .iter()
                .map(|claim| (&claim.key, &unclaimed))
                .collect();
            let insert = format!("{} ON CONFLICT DO NOTHING", self.insert(&rows));
            self.session.execute(&insert).await?;
        }
        let owned: Vec<_> = claims
            .iter()
            .map(|claim| (&claim.key, claim.start.epoch))
            .collect();
        let stored = self.lock(&owned).await?;
        let used = self.used_keys().await?;
        let decide = |claim: &Claim| {
            let overlaps = |(key, end): &&(Key, i64)| {
                (key.partition, &key.topic) == (claim.key.partition, &claim.key.topic)
                    && key.topic_id != claim.key.topic_id
                    && claim.start.offset < *end
            };
            let (row, start) = (stored.get(&claim.key).unwrap_or(&unclaimed), &claim.start);
            if row.run == start.run && row.epoch <= start.epoch {
                Claimed::Granted(Progress {
                    epoch: start.epoch,
                    ..row.clone()
                })
            } else if row.epoch >= start.epoch {
                Claimed::Superseded(row.epoch)
            } else if row.run.is_empty() && claim.has_advanced {
                Claimed::Missing
            } else if let Some((earlier, _)) = used.iter().find(overlaps) {
                Claimed::Reused(earlier.topic_id.clone())
            } else {
                Claimed::Granted(start.clone())
            }
        };
        let results: Vec<_> = claims.iter().map(decide).collect();
        let granted = claims
            .iter()
            .zip(&results)
            .filter_map(|(claim, result)| match result {
                Claimed::Granted(progress) => Some((&claim.key, progress)),
                _ => None,
            });
        let granted: Vec<_> = granted.collect();
        self.commit(&granted).await?;
        Ok(results)
    }

    /// Locks the partitions for the open transaction, and compares them with what the task expects.
    pub async fn check(&self, advances: &[Advance]) -> Result<Checked, Failure> {
        let owned: Vec<_> = advances
            .iter()
            .map(|advance| (&advance.key, advance.to.epoch))
            .collect();
        let stored = self.lock(&owned).await?;
        let (mut lost, mut is_applied) = (Vec::new(), false);
        for Advance {
            partition,
            key,
            from,
            to,
        } in advances
        {
            let own = stored
                .get(key)
                .filter(|row| (&row.run, row.epoch) == (&to.run, to.epoch));
            match own.map(|row| row.offset) {
                Some(offset) if offset == *from => {}
                Some(offset) if offset == to.offset => is_applied = true,
                _ => lost.push(*partition),
            }
        }
        Ok(match (lost.is_empty(), is_applied) {
            (false, _) => Checked::Lost(lost),
            (true, true) => Checked::Applied,
            (true, false) => Checked::Pending,
        })
    }

    /// Commits the open transaction.
    pub async fn advance(&self, advances: &[Advance]) -> Result<(), Failure> {
        let moved = advances
            .iter()
            .filter(|advance| advance.from != advance.to.offset);
        let rows: Vec<_> = moved.map(|advance| (&advance.key, &advance.to)).collect();
        self.commit(&rows).await
    }
}
