"""Kafka Streams and Flink count records exactly once while the brokers and the application are killed.

Both applications (streams/Count.java and flink/Count.java) read "WORD INCREMENT" and write (word, count so far).
The increments of each word are 1, 2, 3, ..., so its committed output must be 1, 3, 6, ... An input or output record
that is lost or repeated breaks that series at once.
"""

import collections
import contextlib
import itertools
import os
import signal
import subprocess
import threading

import pytest
from cli.support import Ottla
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from conftest import BROKERS, REPLICAS, wait_for
from streams_groups.protocol import describe

SERVERS = ",".join(BROKERS)
CLIENT = {"bootstrap.servers": SERVERS, "log_level": 0}
PARTITIONS = 3
WORDS = [f"word-{i}" for i in range(20)]
WAIT_S = 180
IDS = ["streams-classic", "streams-protocol", "flink"]


class Application:
    """One JVM. Its log is kept if the suite fails."""

    def __init__(self, framework, source, target, directory, *arguments):
        (directory / "state").mkdir(parents=True)
        self.log = f"{framework}-{directory.name}.log"
        self.command = ["java", "-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
        self.command += [f"-Djava.io.tmpdir={directory}", "-Dorg.slf4j.simpleLogger.showDateTime=true"]
        self.command += ["-cp", os.environ[f"{framework.upper()}_CLASS_PATH"], "Count"]
        self.command += [SERVERS, source, target, directory / "state", *arguments]
        self.start()

    def start(self):
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(self.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def close(self):
        self.process.kill()
        self.process.wait()


class Input:
    """Sends 200 words a second until it is closed."""

    def __init__(self, topic):
        self.acknowledged = collections.Counter()
        self.errors = []
        self.producer = Producer(CLIENT | {"enable.idempotence": True})
        self.stop = threading.Event()
        self.thread = threading.Thread(target=self.send, args=[topic])
        self.thread.start()

    def send(self, topic):
        for sent in itertools.count():
            turn, index = divmod(sent, len(WORDS))
            value = f"{WORDS[index]} {turn + 1}"
            self.producer.produce(topic, value, partition=index % PARTITIONS, on_delivery=self.delivered)
            self.producer.poll(0)
            if self.stop.wait(0.005):
                return

    def delivered(self, error, message):
        if error:
            self.errors.append(error)
        else:
            self.acknowledged[message.value().decode().split()[0]] += 1

    def close(self):
        self.stop.set()
        self.thread.join()


class Output:
    """The counts of each word, in the order in which a consumer receives them."""

    def __init__(self, topic, level):
        self.counts = {word: [] for word in WORDS}
        self.consumer = Consumer(CLIENT | {"group.id": topic, "isolation.level": level, "enable.auto.commit": False})
        self.consumer.assign([TopicPartition(topic, partition, 0) for partition in range(PARTITIONS)])

    def poll(self):
        for message in self.consumer.consume(10_000, 0.1):
            if not message.error():  # the errors are lost connections
                self.counts[message.key().decode()].append(int(message.value()))
        return self.counts

    def has_duplicates(self):
        return any(len(counts) > len(set(counts)) for counts in self.poll().values())

    def close(self):
        self.consumer.close()


def has_standbys(group):
    described = describe(group)
    standbys = [tasks["partitions"] for member in described["members"] for tasks in member["assignment"]["standby"]]
    return described["state"] == "Stable" and sum(map(len, standbys)) == PARTITIONS


@pytest.mark.control
@pytest.mark.parametrize("framework, arguments", [("streams", []), ("streams", ["streams"]), ("flink", [])], ids=IDS)
def test_counts_are_exact(framework, arguments, broker, name, tmp_path):
    source, target = f"{name}-input", f"{name}-output"
    admin = AdminClient(CLIENT)
    for created in admin.create_topics([NewTopic(topic, PARTITIONS, REPLICAS) for topic in (source, target)]).values():
        created.result(WAIT_S)
    if arguments:
        configs = ["--config", "streams.num.standby.replicas=1", "--config", "streams.session.timeout.ms=6000"]
        Ottla("--bootstrap-server", SERVERS)("group", "alter", source, *configs)

    with (
        contextlib.closing(Input(source)) as words,
        contextlib.ExitStack() as stack,
        contextlib.closing(Output(target, "read_committed")) as committed,
        contextlib.closing(Output(target, "read_uncommitted")) as uncommitted,
    ):
        # With the streams protocol, a second instance has standby tasks and takes over from the one that is killed.
        applications = [
            stack.enter_context(contextlib.closing(Application(framework, source, target, tmp_path / part, *arguments)))
            for part in ("ab" if arguments else "a")
        ]
        victims = itertools.cycle(applications)

        def catch_up(ahead):
            """Waits until the committed output covers the input so far, and `ahead` more of each word."""
            goal = {word: words.acknowledged[word] + ahead for word in WORDS}

            def reached():
                for one in applications:
                    assert one.process.poll() in (None, -signal.SIGKILL), f"the application exited, see {one.log}"
                for word, counts in committed.poll().items():
                    expected = list(itertools.accumulate(range(1, len(counts) + 1)))
                    assert counts == expected, f"a lost or repeated record of {word}"
                return all(len(committed.counts[word]) >= goal[word] for word in WORDS)

            wait_for(reached, "the committed output to catch up", WAIT_S)

        def kill_application():
            if arguments:
                wait_for(lambda: has_standbys(source), "a standby of every stateful task", WAIT_S)
            application = next(victims)
            application.close()
            if arguments:
                catch_up(5)
            application.start()
            catch_up(5)

        catch_up(5)
        for node in range(1, len(BROKERS) + 1):
            broker.kill9(node)
            if len(BROKERS) > 1:
                catch_up(5)
            broker.start(node)
            catch_up(5)
            kill_application()
        applications[0].close()
        broker.crash()
        applications[0].start()
        catch_up(5)
        # The test proves little unless a kill interrupted a transaction, whose records were then written again.
        for _ in range(10):
            if uncommitted.has_duplicates():
                break
            kill_application()
        assert uncommitted.has_duplicates()

        words.close()
        assert words.producer.flush(WAIT_S) == 0
        assert not words.errors
        catch_up(0)
        assert {word: len(counts) for word, counts in committed.counts.items()} == words.acknowledged
        aborted = sum(map(len, uncommitted.poll().values())) - words.acknowledged.total()
        print(f"{framework}: {words.acknowledged.total()} records counted, {aborted} aborted")
