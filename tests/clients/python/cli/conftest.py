"""Fixtures of the command-line tests. With `run --secure` they use TLS and SASL."""

import pytest
from confluent_kafka.admin import AdminClient
from conftest import BOOTSTRAP, LIBRDKAFKA, wait_for

from harness import security
from harness.cluster import Cluster

from .support import BINARY, Ottla, wait_for_problems


def pytest_itemcollected(item):
    """Tests that log in run only with `run --secure`."""
    if "ottla_as" in item.fixturenames:
        item.add_marker("secure")


@pytest.fixture(scope="session")
def ottla():
    return Ottla("--bootstrap-server", BOOTSTRAP, *security.java_options())


@pytest.fixture
def ottla_as(tmp_path):
    """Returns the program for a user and a SCRAM-SHA-256 password."""

    def log_in(user, password):
        path = tmp_path / f"client-{len(list(tmp_path.iterdir()))}.properties"
        path.write_text("".join(f"{key}={value}\n" for key, value in security.librdkafka(user, password).items()))
        return Ottla("--bootstrap-server", BOOTSTRAP, "--command-config", path)

    return log_in


@pytest.fixture(scope="session")
def admin():
    """An independent client: librdkafka."""
    return AdminClient(LIBRDKAFKA)


@pytest.fixture
def topic(ottla, name):
    """A new topic with three partitions."""
    ottla("topic", "create", name, "--partitions", 3)
    return name


@pytest.fixture
def three_brokers(request, tmp_path):
    """A cluster of the test's own, and the program for it. Topic `single` has one replica of each partition."""
    settings = {"broker.heartbeat.interval.ms": "300", "broker.session.timeout.ms": "3000"}
    cluster = Cluster.create(tmp_path, BINARY, settings | getattr(request, "param", {}))
    try:
        cluster.start()
        ottla = Ottla("--bootstrap-server", cluster.bootstrap, *security.java_options())
        for topic, replicas in [("replicated", 3), ("single", 1)]:
            words = ("topic", "create", topic, "-p", 3, "-r", replicas, "--if-not-exists")
            wait_for(lambda words=words: ottla.run(*words, code=None).returncode == 0, "three brokers", 90)
        wait_for_problems(ottla, set())
        yield cluster, ottla
    finally:
        cluster.kill9()
