//! What one seed draws, and the table and dead letters that must result.

use std::collections::{BTreeMap, BTreeSet};

use ottla_tests::random::Random;
use serde_json::{Value, json};

pub const PARTITIONS: usize = 2;
/// Each round adds a range of ids, and a partition of the table for it.
const IDS: u64 = 12;
const COLUMNS: [&str; 5] = ["id", "n", "status", "note", "added"];
/// Too long for its column until the owner widens that.
const LONG: &str = "under review";

pub const FUNCTIONS: &str = "
    CREATE FUNCTION broken() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO absent VALUES (1); RETURN NULL; END $$;
    CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS
      $$ BEGIN IF (SELECT count(*) FROM inserted) > 6 THEN PERFORM pg_sleep(60); END IF; RETURN NULL; END $$;";

#[derive(Clone)]
pub struct Sent {
    pub id: u64,
    /// `None` deletes the row.
    pub value: Option<Value>,
    is_dead: bool,
}

/// The owner's statements in one round.
#[derive(Default)]
pub struct Change {
    pub before: String,
    /// Runs once the connector has met the change.
    pub repair: String,
    /// Runs once it has caught up.
    pub after: String,
}

pub struct Seed {
    /// Of its connector, topic and table.
    pub name: String,
    random: Random,
    upserts: bool,
    rounds: u64,
    has_added: bool,
    is_wide: bool,
    sent: Vec<Sent>,
    rows: BTreeMap<u64, Value>,
    pub history: String,
}

impl Seed {
    pub fn new(seed: u64) -> Seed {
        Seed {
            name: format!("seed{seed}"),
            random: Random::new(seed),
            upserts: seed % 3 != 1,
            rounds: 0,
            has_added: false,
            is_wide: false,
            sent: Vec::new(),
            rows: BTreeMap::new(),
            history: String::new(),
        }
    }

    pub fn keys(&mut self) -> String {
        let mode = if self.upserts {
            super::super::UPSERT
        } else {
            ""
        };
        let size = ["", "", "batch.size=7\n"][self.random.below(3) as usize];
        format!("{mode}{size}")
    }

    /// Without a key, a repeated record is a second row.
    pub fn create(&self) -> String {
        let key = if self.upserts { "PRIMARY KEY" } else { "" };
        format!(
            "CREATE TABLE {} (id int {key}, n int CHECK (n > 0), status varchar(4) DEFAULT 'new', note text) PARTITION BY RANGE (id);",
            self.name
        )
    }

    pub fn change(&mut self) -> Change {
        let (table, round) = (&self.name, self.rounds);
        self.rounds += 1;
        let (from, to) = (round * IDS, (round + 1) * IDS);
        let mut change = Change {
            before: format!(
                "CREATE TABLE {table}_{round} PARTITION OF {table} FOR VALUES FROM ({from}) TO ({to});"
            ),
            ..Change::default()
        };
        let alter = |what: &str| format!("ALTER TABLE {table} {what};");
        let trigger = |what: &str| format!("CREATE TRIGGER owners AFTER INSERT ON {table} {what};");
        // By itself it locks the partitions first, and can deadlock with any insert.
        let no_trigger = format!("BEGIN; LOCK {table}; DROP TRIGGER owners ON {table}; COMMIT;");
        match self.random.below(7) {
            0 => change.repair = std::mem::take(&mut change.before),
            1 => {
                change.before += &alter("RENAME note TO remark");
                change.repair = alter("RENAME remark TO note");
            }
            2 => {
                change.before += &alter(&format!("ADD required{round} int NOT NULL DEFAULT 0"));
                change.before += &alter(&format!("ALTER required{round} DROP DEFAULT"));
                change.repair = alter(&format!("ALTER required{round} SET DEFAULT 0"));
            }
            3 => {
                change.before += &trigger("FOR EACH ROW EXECUTE FUNCTION broken()");
                change.repair = no_trigger;
            }
            4 => {
                change.before += &trigger("REFERENCING NEW TABLE inserted EXECUTE FUNCTION slow()");
                change.after = no_trigger;
            }
            5 => {
                change.before += &alter("DROP note");
                change.repair = alter("ADD note text");
                self.rows
                    .values_mut()
                    .for_each(|row| row["note"] = Value::Null);
            }
            _ => {
                change.before += &alter("ADD IF NOT EXISTS added int");
                self.has_added = true;
            }
        }
        self.history += &format!("{} ... {}\n", change.before, change.repair);
        change
    }

    /// One record or many, for the first `partitions` of the topic.
    pub fn records(&mut self, partitions: usize) -> Vec<Sent> {
        let first = self.sent.len();
        let count = if self.random.one_in(4) {
            1
        } else {
            10 + self.random.below(30)
        };
        for _ in 0..count {
            let (random, n) = (&mut self.random, self.sent.len() as i64 + 1);
            let range = if random.one_in(3) {
                random.below(self.rounds)
            } else {
                self.rounds - 1
            };
            let id = range * IDS
                + random.below(IDS / PARTITIONS as u64) * PARTITIONS as u64
                + random.below(partitions as u64);
            let mut value = json!({"id": id, "n": if random.one_in(15) { -n } else { n }});
            let status = if random.one_in(5) {
                LONG.to_owned()
            } else {
                format!("s{n}")
            };
            let fields = [
                ("status", json!(status)),
                ("note", json!(format!("n{n}"))),
                ("added", json!(n)),
            ];
            for (name, field) in fields.into_iter().take(2 + usize::from(self.has_added)) {
                match random.below(6) {
                    0 | 1 => {}
                    2 => value[name] = Value::Null,
                    _ => value[name] = field,
                }
            }
            let value = (!(self.upserts && random.one_in(8))).then_some(value);
            let is_dead = !self.apply(id, value.as_ref());
            self.sent.push(Sent { id, value, is_dead });
        }
        self.sent[first..].to_vec()
    }

    /// Returns false for a bad record.
    fn apply(&mut self, id: u64, value: Option<&Value>) -> bool {
        let Some(value) = value else {
            self.rows.remove(&id);
            return true;
        };
        let Some(n) = value["n"]
            .as_u64()
            .filter(|_| self.is_wide || value["status"] != LONG)
        else {
            return false;
        };
        let row = self
            .rows
            .entry(if self.upserts { id } else { n })
            .or_insert(json!({"status": "new"}));
        for (name, field) in value.as_object().expect("an object") {
            row[name] = field.clone();
        }
        true
    }

    /// Returns the statement that widens the column. A replay then writes the letters that nothing has superseded.
    pub fn widen_and_replay(&mut self) -> String {
        self.is_wide = true;
        let sent = self.sent.clone();
        for (index, letter) in sent.iter().enumerate().filter(|(_, record)| record.is_dead) {
            if !self.upserts
                || sent[index..]
                    .iter()
                    .all(|later| later.is_dead || later.id != letter.id)
            {
                self.apply(letter.id, letter.value.as_ref());
            }
        }
        format!("ALTER TABLE {} ALTER status TYPE text;", self.name)
    }

    pub fn end(&self, partition: usize) -> i64 {
        self.sent
            .iter()
            .filter(|record| record.id as usize % PARTITIONS == partition)
            .count() as i64
    }

    pub fn letters(&self) -> BTreeSet<String> {
        let dead = self.sent.iter().filter(|record| record.is_dead);
        dead.flat_map(|record| &record.value)
            .map(Value::to_string)
            .collect()
    }

    /// Gives one line, with the table in the form of [`Seed::table`].
    pub fn query(&self) -> String {
        let cells = COLUMNS
            .map(|name| format!("to_json(t) -> '{name}'"))
            .join(", ");
        let order = if self.upserts { "id" } else { "n" };
        format!(
            "SELECT coalesce(jsonb_agg(json_build_array({cells}) ORDER BY {order}), '[]') FROM {} t;",
            self.name
        )
    }

    pub fn table(&self) -> Value {
        self.rows
            .values()
            .map(|row| json!(COLUMNS.map(|name| &row[name])))
            .collect()
    }
}
