"""`ottla topic produce` and `ottla topic consume`."""

import contextlib
import os
import pty
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Producer, TopicPartition
from conftest import CODECS, LIBRDKAFKA, assert_one_producer, compressible, stored_codecs, wait_for

from .records import consume_json, read, write
from .support import CONFLICT, INVALID, NOT_FOUND, UNAVAILABLE


@contextlib.contextmanager
def running(ottla, *words):
    pipe = subprocess.PIPE
    with subprocess.Popen(
        ottla.argv("topic", *words), stdin=pipe, stdout=pipe, stderr=pipe, text=True, bufsize=1
    ) as child:
        try:
            yield child
        finally:
            child.kill()


def test_lines_of_a_windows_file_go_to_a_new_topic_and_come_back(ottla, name):
    assert "Produced 3 records" in ottla("topic", "produce", name, input="\ufeffa\r\n\r\n ü \r\nc")
    assert [(m.key(), m.value().decode()) for m in read(name)] == [(None, "a"), (None, " ü "), (None, "c")]
    assert ottla("topic", "consume", name) == "a\n ü \nc\n"


def test_keys_go_to_the_partitions_that_java_chooses(ottla, topic):
    keys = ["é" * (n % 3) + "k" * n for n in range(1, 30)]
    ottla("topic", "produce", topic, "-K", "\\t", input="".join(f"{key}\tv\tw\n" for key in keys))
    ours = {(m.key(), m.value(), m.partition()) for m in read(topic)}
    theirs = write(topic, [{"key": key, "value": "v\tw"} for key in keys], {"partitioner": "murmur2"})
    assert ours == {(m.key(), m.value(), m.partition()) for m in theirs}


def test_headers_tombstones_and_binary_values(ottla, topic):
    produce = ("topic", "produce", topic, "-p", 2)
    sent = ottla.json(*produce, "-K", "::", "-H", "a=b=c", "-H", "a=", input="k::\n::v\n")
    assert sent["partitions"] == [{"partition": 2, "records": 2, "offset": 1}]
    ottla(*produce, "--key", "k", "--tombstone", input="\n")
    ottla(*produce, "--whole", input=b"\xff\xfe\r\n")
    found = read(topic)
    assert [(m.key(), m.value()) for m in found] == [(b"k", b""), (None, b"v"), (b"k", None), (None, b"\xff\xfe\r\n")]
    assert found[0].headers() == [("a", b"b=c"), ("a", b"")]
    first, _, tombstone, binary = consume_json(ottla, topic)
    place = {"topic": topic, "partition": 2, "offset": 0, "timestamp": found[0].timestamp()[1]}
    assert first == place | {"key": "k", "value": "", "headers": [{"key": "a", "value": v} for v in ("b=c", "")]}
    assert (tombstone["value"], binary["value"], binary["value_format"]) == (None, "//4NCg==", {"encoding": "base64"})


def test_batches_shrink_to_the_limit_of_the_topic(ottla, name):
    ottla("topic", "create", name, "-p", 1, "-c", "max.message.bytes=2000")
    lines = "".join(f"{n:0100}\n" for n in range(200))
    error = ottla.fails(INVALID, "topic", "produce", name, input=lines + "x" * 3000)
    assert "max.message.bytes" in error
    assert "Produced 200 records" in error
    assert_one_producer(name, 0, 200)
    assert ottla("topic", "consume", name) == lines


def test_mistakes_are_explained(ottla, topic):
    assert "line 3" in ottla.fails(INVALID, "topic", "produce", topic, "-K", ":", input="a:1\n\nb\nc:3\n")
    assert b"UTF-16" in ottla.fails(INVALID, "topic", "produce", topic, input="a\n".encode("utf-16"))
    assert ottla("topic", "consume", topic, "-K", "=") == "a=1\n"
    for verb in ("produce", "consume"):
        assert "0 to 2" in ottla.fails(NOT_FOUND, "topic", verb, topic, "-p", 3)
    assert "does not exist" in ottla.fails(NOT_FOUND, "topic", "consume", f"{topic}-missing")
    assert "--last" in ottla.fails(INVALID, "topic", "consume", topic, "--offset", -5)
    assert "later than" in ottla.fails(INVALID, "topic", "consume", topic, "--since", "1h", "--until", "2h")


def test_all_codecs_and_a_record_larger_than_a_fetch(ottla, name):
    ottla("topic", "create", name, "-p", 1, "-c", "max.message.bytes=9000000")
    value = compressible(0, 3_000_000)
    for codec in CODECS:
        write(
            name,
            [{"value": value}],
            {"compression.type": codec, "message.max.bytes": 9_000_000, "enable.idempotence": False},
        )
    assert stored_codecs(name, 1) == set(CODECS)
    assert ottla("topic", "consume", name, input=b"").split() == value.split() * len(CODECS)
    with running(ottla, "consume", name, "--follow") as child:
        child.stdout.close()
        assert (child.wait(60), child.stderr.read()) == (0, "")


def test_offsets_times_and_counts_select_records(ottla, admin, topic):
    times = [int(time.time() - (9 - n) * 3600) * 1000 for n in range(9)]
    write(topic, [{"value": str(n), "partition": n % 3, "timestamp": at} for n, at in enumerate(times)])

    def selected(*words):
        return "".join(sorted(ottla("topic", "consume", topic, *words).split()))

    assert selected("--offset", 2) == "678"
    assert selected("-p", "0,2,2", "--offset", 1) == "3568"
    assert selected("-p", 1, "--limit", 2) == "14"
    assert selected("--last", 4) == "5678"
    assert selected("--since", "150m") == "78"
    assert selected("--since", times[2], "--until", times[5]) == "234"
    assert selected("--until", times[5], "--last", 2) == "34"
    assert selected("--offset", 99) == selected("--since", "2999-01-01") == selected("--last", 0) == ""
    (deleted,) = admin.delete_records([TopicPartition(topic, 0, 2)]).values()
    deleted.result(60)
    assert selected("--offset", 0) == selected("--last", 99) == "1245678"


def test_only_committed_records_are_printed(ottla, topic):
    producer = Producer(LIBRDKAFKA | {"transactional.id": topic})
    producer.init_transactions(60)
    commit, abort = producer.commit_transaction, producer.abort_transaction
    for value, end in [("a", commit), ("b", commit), ("aborted", abort), ("c", commit), ("open", producer.flush)]:
        producer.begin_transaction()
        producer.produce(topic, value, partition=0)
        producer.flush(60)
        end(60)
    done = ottla.run("topic", "consume", topic)
    assert done.stdout == "a\nb\nc\n"
    assert f'the open transaction "{topic}"' in done.stderr
    assert "from offset 8 of partition 0. Pass --uncommitted" in done.stderr
    assert ottla("topic", "consume", topic, "--last", 2) == "b\nc\n"
    assert ottla.run("topic", "consume", topic, "-p", 1).stderr == ""
    done = ottla.run("topic", "consume", topic, "--uncommitted")
    assert (done.stdout.split(), done.stderr) == (["a", "b", "aborted", "c", "open"], "")
    with running(ottla, "consume", topic, "--follow") as child:
        assert topic in child.stderr.readline()
    abort(60)


@pytest.mark.full
def test_a_compacted_topic_is_read_across_its_gaps(ottla, name):
    eager = ("cleanup.policy=compact", "segment.ms=100", "min.cleanable.dirty.ratio=0.01")
    ottla("topic", "create", name, "-p", 1, *(f"--config={each}" for each in eager))
    assert "key" in ottla.fails(INVALID, "topic", "produce", name, input="v")
    ottla("topic", "produce", name, "-K", ":", input="a:first\n" + "b:old\n" * 1000 + "b:new\n")

    def is_compacted():
        ottla("topic", "produce", name, "--key", time.time_ns(), input="later")
        return "old" not in ottla("topic", "consume", name)

    wait_for(is_compacted, "compaction", 120)
    offsets = [message.offset() for message in read(name)]
    assert [record["offset"] for record in consume_json(ottla, name, "--last", len(offsets))] == offsets
    assert ottla("topic", "consume", name, "--offset", 5, "-n", 1) == "new\n"


def test_a_pipe_gets_exact_bytes_and_a_terminal_escapes(ottla, topic):
    value = "ü\x1b[2J\n\x9b".encode() + b"\xff"
    ottla("topic", "produce", topic, "--whole", input=value)
    assert ottla("topic", "consume", topic, input=b"") == value + b"\n"
    screen, terminal = pty.openpty()
    ottla("topic", "consume", topic, stdout=terminal)
    with open(screen, encoding="utf-8") as shown:
        assert shown.readline() == "ü\\u{1b}[2J\\n\\u{9b}\\xff\n"
    os.close(terminal)


def test_each_line_is_sent_at_once_and_followed_until_the_topic_is_deleted(ottla, topic):
    with running(ottla, "produce", topic) as producer, running(ottla, "consume", topic, "-f") as consumer:
        for line in ("a\n", "b\n"):
            producer.stdin.write(line)
            assert consumer.stdout.readline() == line
        ottla("topic", "delete", topic, "--yes")
        assert consumer.wait(60) == NOT_FOUND


@pytest.mark.parametrize("words", [["-n", 2], pytest.param([], marks=pytest.mark.full)])
def test_a_recreated_topic_is_not_silently_read_from_the_old_offset(ottla, topic, words):
    ottla("topic", "produce", topic, "-p", 0, input="old")
    with running(ottla, "consume", topic, "-f", "-p", 0, *words) as consumer:
        assert consumer.stdout.readline() == "old\n"
        consumer.send_signal(signal.SIGSTOP)
        os.waitpid(consumer.pid, os.WUNTRACED)
        ottla("topic", "delete", topic, "--yes")
        ottla("topic", "produce", topic, "-p", 0, input="skipped\nnew")
        consumer.send_signal(signal.SIGCONT)
        # A request that was in flight may have seen the deletion.
        assert consumer.wait(60) in (CONFLICT, NOT_FOUND)


@pytest.mark.full
def test_follow_finds_new_partitions(ottla, topic):
    ottla("topic", "produce", topic, input="a\nb\n")
    with running(ottla, "consume", topic, "-f", "--last", 1) as consumer:
        assert consumer.stdout.readline() == "b\n"
        ottla("topic", "alter", topic, "-p", 4)
        ottla("topic", "produce", topic, "-p", 3, input="c")
        assert consumer.stdout.readline() == "c\n"


def test_a_killed_leader_causes_no_loss_and_no_duplicate(three_brokers):
    cluster, ottla = three_brokers
    leader = ottla.json("topic", "describe", "replicated")["partitions"][0]["leader"]
    killed = threading.Event()

    def feed(pipe):
        """Keeps a request in flight until the leader is dead."""
        count = 0
        while not killed.is_set():
            pipe.write(f"{count:0200}\n")
            count += 1
        pipe.write("end\n")
        pipe.close()
        return count

    with (
        ThreadPoolExecutor() as pool,
        running(ottla, "produce", "replicated", "-p", 0) as producer,
        running(ottla, "consume", "replicated", "-f") as consumer,
    ):
        fed = pool.submit(feed, producer.stdin)
        seen = [consumer.stdout.readline() for _ in range(5000)]
        cluster.nodes[leader].kill9()
        killed.set()
        assert producer.wait(150) == 0, producer.stderr.read()
        numbers = [*map(int, seen), *map(int, iter(consumer.stdout.readline, "end\n"))]
        assert numbers == list(range(fed.result()))
    assert len(read("replicated", {"bootstrap.servers": cluster.bootstrap})) == len(numbers) + 1


@pytest.mark.full
@pytest.mark.parametrize("words", [[], ["--last", 3]])
def test_an_offline_partition_fails_the_command_after_the_others_are_printed(three_brokers, words):
    cluster, ottla = three_brokers
    leaders = [partition["leader"] for partition in ottla.json("topic", "describe", "single")["partitions"]]
    for partition in range(3):
        ottla("topic", "produce", "single", "-p", partition, input=str(partition))
    cluster.nodes[leaders[0]].kill9()
    done = ottla.run("topic", "consume", "single", *words, code=UNAVAILABLE)
    assert sorted(map(int, done.stdout.split())) == [n for n in range(3) if leaders[n] != leaders[0]]
    assert "partition 0" in done.stderr
