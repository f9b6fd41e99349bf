"""The parts of sql.py that measure features and models.

backtest    CPU for window features of two million payments, from Parquet to Parquet, beside DuckDB
model       CPU per event of a model with 200 trees, and the latency of its alerts at 10,000 payments a second
"""

import argparse
import random
import resource
import subprocess

from local import Failed
from pipeline import Pipeline
from sql_harness import KEYED, Topic, run_backlog, run_live

import servers as installs

FEATURES = """
SELECT payment, ts, card, amount, COUNT(*) OVER recent AS payments_5m, SUM(amount) OVER hourly AS amount_1h,
  AVG(amount) OVER daily AS average_1d, MAX(amount) OVER daily AS largest_1d
FROM payments
WINDOW recent AS (PARTITION BY card ORDER BY ts RANGE BETWEEN INTERVAL '5' MINUTE PRECEDING AND CURRENT ROW),
  hourly AS (PARTITION BY card ORDER BY ts RANGE BETWEEN INTERVAL '1' HOUR PRECEDING AND CURRENT ROW),
  daily AS (PARTITION BY card ORDER BY ts RANGE BETWEEN INTERVAL '1' DAY PRECEDING AND CURRENT ROW)
"""
# Two million of them cover a week, with 40 payments for each card.
PAYMENTS = """
COPY (SELECT 'p' || n AS payment, TIMESTAMP '2026-01-01' + to_milliseconds(n * 300) AS ts,
  'card-' || hash(n) % ({rows} // 40) AS card, ((100 + hash(n, 1) % 20000) / 100)::DECIMAL(12, 2) AS amount
FROM range({rows}) AS t(n)) TO 'payments.parquet'
"""
DIFFERENCES = """
SELECT count(*) FROM 'ours.parquet' AS a FULL JOIN 'theirs.parquet' AS b USING (payment)
WHERE (a.payments_5m = b.payments_5m AND abs(a.amount_1h - b.amount_1h) < 1e-9
  AND abs(a.average_1d - b.average_1d) < 1e-5 AND abs(a.largest_1d - b.largest_1d) < 1e-9) IS NOT TRUE
"""
# Prints the CPU seconds of a statement, without those of Python's start, and its first value.
DUCKDB = """
import duckdb, sys, time
database = duckdb.connect(config={"autoinstall_known_extensions": False, "threads": 1})
database.execute("SET enable_progress_bar = false")
began = time.process_time()
value = database.execute(sys.argv[1]).fetchone()[0]
print(time.process_time() - began, value)
"""
# The labels are noisy, so that all trees reach the default depth of 6.
TRAINING = """
import numpy, xgboost
chance, rows = numpy.random.default_rng(1), 50_000
amount, count = chance.uniform(1, 98, rows), chance.integers(1, 10, rows)
inputs = numpy.column_stack([amount, count, count * chance.uniform(1, 98, rows), chance.uniform(amount, 98)])
labels = chance.random(rows) < numpy.where(count >= 5, 0.85, 0.1)
xgboost.train({"objective": "binary:logistic", "eta": 0.05}, xgboost.DMatrix(inputs, labels), 200).save_model("m.ubj")
"""
VIEW = """
CREATE VIEW features AS
SELECT payment, card, amount, COUNT(*) OVER recent AS payments, SUM(amount) OVER recent AS total,
  MAX(amount) OVER recent AS largest
FROM payments
WINDOW recent AS (PARTITION BY card ORDER BY ts RANGE BETWEEN INTERVAL '5' MINUTE PRECEDING AND CURRENT ROW);
"""
SCORED = f"""{VIEW}
CREATE MODEL fraud INPUT (amount DOUBLE, payments BIGINT, total DOUBLE, largest DOUBLE) OUTPUT (score DOUBLE)
WITH ('provider' = 'xgboost', 'uri' = 'm.ubj');
INSERT INTO alerts
SELECT payment, card FROM ML_PREDICT(TABLE features, MODEL fraud, DESCRIPTOR(amount, payments, total, largest))
"""
UNSCORED = f"{VIEW}INSERT INTO alerts SELECT payment, card FROM features"
# No score is above 1, so every event is scored, and the other condition decides which alerts the benchmark expects.
ALERTING = f"{SCORED} WHERE score > 1 OR payments >= 5"
ONLY_MARKERS = "(payments >= 5 AND amount = 0)"


def python(servers: Pipeline, environment: str, program: str, *arguments: str) -> str:
    command = [str(installs.installed(environment) / "bin" / "python"), "-c", program, *arguments]
    return subprocess.run(command, cwd=servers.folder, check=True, stdout=subprocess.PIPE, text=True).stdout


def duckdb(servers: Pipeline, statement: str) -> tuple[float, int]:
    cpu_s, value = python(servers, "duckdb", DUCKDB, statement).split()
    return float(cpu_s), int(value)


def children_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def backtest(servers: Pipeline, options: argparse.Namespace) -> None:
    rows = round(2_000_000 * options.scale)
    duckdb(servers, PAYMENTS.format(rows=rows))
    query = FEATURES.replace("FROM payments", "FROM 'payments.parquet'")
    theirs_s, _ = duckdb(servers, f"COPY ({query}) TO 'theirs.parquet'")
    (servers.folder / "features.sql").write_text(FEATURES)
    before_s = children_cpu_s()
    files = ["--input=payments.parquet", "--output=ours.parquet"]
    servers.run("sql", "backtest", "features.sql", *files, cwd=servers.folder)
    ours_s = children_cpu_s() - before_s
    if differences := duckdb(servers, DIFFERENCES)[1]:
        raise Failed(f"{differences} rows differ from DuckDB's")
    print(f"  {rows:,} payments, the same features; CPU: Ottla {ours_s:.1f} s,", end=" ")
    print(f"DuckDB on one thread {theirs_s:.1f} s, {ours_s / theirs_s:.2f}x")


def model(servers: Pipeline, options: argparse.Namespace) -> None:
    python(servers, "models", TRAINING)
    topic, chance = Topic(servers, "backlog"), random.Random(1)
    cards, events = round(100_000 * options.scale), round(600_000 * options.scale)
    topic.load(chance.randrange(cards) for _ in range(events))
    rules = [
        f"{UNSCORED} WHERE total < 0 OR largest < 0 OR {ONLY_MARKERS}",
        f"{SCORED} WHERE score > 1 OR {ONLY_MARKERS}",
    ]
    plain, scored = (run_backlog(servers, topic, rule, KEYED, events // 6).cpu_us_per_event for rule in rules)
    print(f"  CPU per event: {plain:.2f} µs for the features, {scored:.2f} µs with 200 trees of depth 6,", end=" ")
    print(f"{scored - plain:.2f} µs for the model")
    run_live(servers, "scored", ALERTING, KEYED, options.scale)


PARTS = {"backtest": backtest, "model": model}
