"""A link from Apache Kafka 3.9 with TLS, SCRAM and an authorizer, to a broker that has an authorizer too."""

import json
import shlex
import subprocess

import pytest
from confluent_kafka import KafkaError, KafkaException
from link.sites import BLOCKED, Link, Site, eventually, numbered, running, send
from link.workload import transact

from apache_kafka import Kafka
from harness.prometheus import Broker
from ports import free_port

pytestmark = [pytest.mark.full, pytest.mark.xdist_group("secure link")]

PASSWORD = "a password of this test"
SCRAM = "SCRAM-SHA-512"
# The tests administer both clusters through a plaintext listener.
SECURITY = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
    "sasl.enabled.mechanisms": SCRAM,
}
LOGIN_MODULE = "org.apache.kafka.common.security.scram.ScramLoginModule required"


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    directory = tmp_path_factory.mktemp("secure")
    request = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", "key.pem", "-out", "ca.pem"]
    names = ["-subj", "/CN=kafka", "-addext", "subjectAltName=IP:127.0.0.1"]
    subprocess.run([*request, *names, "-addext", "basicConstraints=CA:FALSE"], cwd=directory, check=True)
    (directory / "kafka.pem").write_text((directory / "key.pem").read_text() + (directory / "ca.pem").read_text())
    return directory


@pytest.fixture(scope="module")
def source(directory):
    tls = {"ssl.keystore.type": "PEM", "ssl.keystore.location": directory / "kafka.pem"}
    scram = {f"listener.name.sasl_ssl.{SCRAM.lower()}.sasl.jaas.config": f"{LOGIN_MODULE};"}
    kafka = Kafka("kafka-3.9", directory, SECURITY | tls | scram)
    secured = kafka.add_listener("SASL_SSL")
    with kafka:
        site = Site(kafka.address)
        site.secured = secured
        yield site


@pytest.fixture(scope="module")
def target(directory):
    broker, secured = Broker(directory), f"127.0.0.1:{free_port()}"
    broker.more = SECURITY | {"listeners": f"PLAINTEXT://127.0.0.1:{broker.kafka},SASL_PLAINTEXT://{secured}"}
    with running([broker]) as site:
        site.secured = secured
        yield site


def acl(site, verb, user, operation, *resource):
    confirmed = ["--yes"] if verb == "delete" else []
    site.run("acl", verb, "--principal", user, "--operation", operation, *resource, *confirmed)


def rights(name):
    """All that a link needs on the source."""
    topics = ("--topic", name, "--prefixed")
    return {
        "Read on the topic": ("read", *topics),
        "DescribeConfigs on the topic": ("describe-configs", *topics),
        "Describe on the group": ("describe", "--group", name, "--prefixed"),
        "Describe on the cluster": ("describe", "--cluster"),
        "DescribeConfigs on the cluster": ("describe-configs", "--cluster"),
    }


def secured_link(name, source, target, directory, without=None):
    """Returns the link, whose user has the same name, and the options that create it."""
    source.run("user", "create", name, given=PASSWORD)
    for right, words in rights(name).items():
        if right != without:
            acl(source, "create", name, *words)
    file = directory / f"{name}.properties"
    file.write_text(
        f"bootstrap.servers={source.secured}\nsecurity.protocol=SASL_SSL\nsasl.mechanism={SCRAM}\n"
        f'sasl.jaas.config={LOGIN_MODULE} username="{name}" password="{PASSWORD}";\n'
        f"ssl.truststore.type=PEM\nssl.truststore.location={directory / 'ca.pem'}\n"
    )
    link = Link(name, source, target)
    return link, ["--source-config", file, *link.selection]


def listed(site, kind, *words):
    return json.loads(site.run(kind, "list", *words, "--json").stdout)


def test_records_acls_and_quotas_follow_with_the_least_rights(source, target, directory):
    link, options = secured_link("shop", source, target, directory)
    source.create("shop-orders", partitions=2)
    ledger = source.transactional("shop")
    for turn in range(8):
        transact(ledger, {"shop-orders": 2}, turn)
    source.commit("shop-billing", "shop-orders", 4, metadata="kept")
    source.run("user", "create", "till", given=PASSWORD)
    acl(source, "create", "till", "read,write", "--topic", "shop-orders")
    acl(source, "create", "till", "delete", "--topic", "shop-", "--prefixed", "--deny")
    acl(source, "create", "till", "read", "--group", "shop-billing")
    source.run("quota", "alter", "--user", "till", "--config", "producer_byte_rate=1000000")
    source.run("quota", "alter", "--client-id", "report", "--config", "consumer_byte_rate=2000000")

    def has_the_same_access():
        assert listed(target, "acl", "--principal", "till") == listed(source, "acl", "--principal", "till")
        assert listed(target, "quota") == listed(source, "quota")

    link.run("create", *options)
    link.assert_equal("shop-orders")
    eventually(has_the_same_access)
    acl(source, "delete", "till", "read", "--topic", "shop-orders")
    source.run("quota", "alter", "--user", "till", "--config", "producer_byte_rate=3000000")
    source.run("quota", "alter", "--client-id", "report", "--unset", "consumer_byte_rate")
    eventually(lambda: "report" not in json.dumps(listed(source, "quota")))
    eventually(has_the_same_access)

    status = link.run("status").stdout
    assert link.status()["errors"] == [] and PASSWORD not in status + json.dumps(link.status())
    (command,) = (line for line in status.splitlines() if line.strip().startswith("ottla user") and "till" in line)
    target.run(*shlex.split(command)[1:], given=PASSWORD)
    eventually(lambda: "user till" not in link.run("status").stdout)
    link.promote()
    link.verify()
    assert target.offset_and_metadata("shop-billing", "shop-orders") == (4, "kept")

    login = {"bootstrap.servers": target.secured, "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": SCRAM}
    login |= {"sasl.username": "till", "sasl.password": PASSWORD}
    send(target.producer(**login), "shop-orders", ["moved"])
    with target.consumer("shop-billing", **login) as consumer:
        consumer.subscribe(["shop-orders"])
        assert consumer.poll(60).error().code() == KafkaError.TOPIC_AUTHORIZATION_FAILED, "the right was revoked"
    target.create("local")
    with pytest.raises(KafkaException, match="AUTHORIZATION_FAILED"):
        send(target.producer(**login), "local", ["denied"])


@pytest.mark.parametrize(("index", "missing"), list(enumerate(rights(""))))
def test_a_missing_right_is_named_and_can_be_granted_later(source, target, directory, index, missing):
    name = f"rights{index}"
    link, options = secured_link(name, source, target, directory, without=missing)
    source.create(name)
    send(source.producer(), name, numbered("value", 5))
    source.commit(name, name, 3)
    # Read implies Describe, without which Kafka hides the topic.
    acl(source, "create", name, "describe", "--topic", name)
    link.run("create", *options)

    def is_named():
        status = link.run("status").stdout
        assert f"lacks {missing}" in status, status
        print(status)

    eventually(is_named)
    # Quotas are optional.
    link.run("promote", "--dry-run", "--wait", 0, code=0 if missing == "DescribeConfigs on the cluster" else BLOCKED)
    acl(source, "create", name, *rights(name)[missing])
    link.promote()
    link.assert_equal(name)
    assert target.committed(name, name) == 3


@pytest.mark.parametrize(
    ("right", "wrong", "expected"),
    [(PASSWORD, "wrong", "authentication"), ("ssl.truststore.", "#", "certificate")],
    ids=["password", "trust"],
)
def test_a_link_that_cannot_log_in_is_not_created(source, target, directory, right, wrong, expected):
    link, options = secured_link(f"bad-{expected}", source, target, directory)
    file = options[1]
    file.write_text(file.read_text().replace(right, wrong))
    refusal = link.run("create", *options, code=None).stderr
    print(refusal)
    assert expected in refusal.lower()
    assert link.name not in target.run("link", "status").stdout
