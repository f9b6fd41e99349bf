//! A failover to a mirror whose group offsets are old, and whose logs each end at another moment after them.

use ottla_tests::random::Random;

use super::*;

const FRAME: &str = "SELECT id, COUNT(*) OVER (PARTITION BY card ORDER BY ts RANGE INTERVAL '9' SECOND PRECEDING) AS n FROM t";
const WINDOW: &str =
    "SELECT MIN(id) AS id, COUNT(*) AS n FROM t GROUP BY card, TUMBLE(ts, INTERVAL '4' SECOND)";
const JOIN: &str = "SELECT a.id, b.id AS n FROM t a JOIN t b ON a.card = b.card AND b.ts BETWEEN a.ts AND a.ts + INTERVAL '3' SECOND";
const RULES: [(&str, &str); 8] = [
    ("SELECT id, 1 AS n FROM t", ""),
    (
        "SELECT id, 12 / MOD(id, 5) AS n FROM t",
        "errors.tolerance=all errors.deadletterqueue.topic.name=kept errors.deadletterqueue.context.headers.enable=true",
    ),
    (FRAME, "sql.key.field=card"),
    (FRAME, ""),
    (FRAME, "sql.emit=in-order"),
    (WINDOW, "sql.key.field=card"),
    (WINDOW, ""),
    (JOIN, ""),
];
const STEP_MS: i64 = 500;

fn pay(world: &mut World, ids: std::ops::Range<i64>) {
    for id in ids {
        let (card, time) = (format!("c{}", id % 5), START_MS + (id + 1) * STEP_MS);
        world.run_until(time);
        let value = json!({"id": id, "card": card, "ts": time}).to_string();
        let partition = ottla_client::murmur2_partition(card.as_bytes(), 2);
        world.produce(&json!({"do": "send", "topic": "t", "partition": partition, "key": card, "value": value}));
    }
}

fn ends(world: &World) -> Vec<i64> {
    Vec::from_iter(world.client.kafka.borrow().logs.iter().map(|log| log.end()))
}

/// Takes the payments up to 60.
fn fail_over(world: &mut World, random: &mut Random) {
    let copied = 20 + random.below(35) as i64;
    pay(world, 0..copied);
    let offsets = world.client.kafka.borrow().offsets.clone();
    // The last transaction's markers.
    world.run_until(world.client.now() + 60);
    let least = ends(world);
    pay(world, copied..60);
    world.connectors.get_mut("r").unwrap().restart();
    let kafka = &mut *world.client.kafka.borrow_mut();
    kafka.advance(kafka.now + 60);
    for (topic, logs) in &kafka.topics {
        for &index in logs {
            let log = &mut kafka.logs[index];
            let lost = random.below((log.end() - least[index] + 1) as u64) as i64;
            let is_complete = topic == "t" || random.one_in(3);
            // The mirror follows the rule's deletions of what it has processed.
            if topic.ends_with("repartition") && random.one_in(2) {
                log.start = kafka.offsets[&("connect-r".to_owned(), index)].0;
            }
            log.cut(log.end() - if is_complete { 0 } else { lost }, topic != "t");
        }
    }
    kafka.offsets = offsets;
}

/// The rows and dead letters, sorted.
fn results((select, keys): (&str, &str), seed: Option<u64>) -> Vec<String> {
    let mut world = World::of_rule(select, &format!("tasks.max=2 {keys}"));
    let mut random = Random::new(seed.unwrap_or(0));
    world.client.kafka.borrow_mut().random = random.fork();
    world.client.fetch_records = 8;
    match seed {
        Some(_) => fail_over(&mut world, &mut random),
        None => pay(&mut world, 0..60),
    }
    let restart = 61 + random.below(8) as i64;
    pay(&mut world, 60..restart);
    world.connectors.get_mut("r").unwrap().restart();
    pay(&mut world, restart..100);
    world.run_until(world.client.now() + 700_000);

    let kafka = world.client.kafka.borrow();
    for (_, mark) in kafka.offsets.values() {
        assert!(!mark.contains("overlap"), "{mark}");
    }
    let logs = ["out", "kept"]
        .iter()
        .flat_map(|topic| &kafka.topics[*topic]);
    let mut rows = Vec::from_iter(logs.flat_map(|log| kafka.logs[*log].committed()).map(
        |record| {
            let row: Value = serde_json::from_slice(record.value.as_ref().unwrap()).unwrap();
            format!("{} {}", row["id"], row["n"])
        },
    ));
    rows.sort();
    rows
}

#[test]
fn a_failover_neither_repeats_nor_loses_output() {
    let mut failures = Vec::new();
    for rule in RULES {
        let expected = results(rule, None);
        assert!(expected.len() > 50, "{rule:?}: {expected:?}");
        for seed in seeds("OTTLA_SQL_FAILOVER_SEEDS", 3) {
            let mut extra = results(rule, Some(seed));
            let mut missing = expected.clone();
            missing.retain(|row| extra.binary_search(row).map(|at| extra.remove(at)).is_err());
            if !missing.is_empty() || !extra.is_empty() {
                failures.push(format!(
                    "{rule:?}, seed {seed}: lacks {missing:?}, has {extra:?}"
                ));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
