"""Pods carry their own configuration, and the values for topics, quotas, listeners and jobs render as documented."""

import base64
import json
import subprocess

import pytest
from test_chart import EXTERNAL
from test_hooks import SINK

from harness import chart, tools

SECURED = {"security": {"enabled": True}}
# Argo CD and Helm pass the cluster's resources.
WITH_CLUSTER = "--api-versions=batch/v1/Job"
AWKWARD = "@INDEX@ @ID@ $(POD_NAME) $$ `id` \\n & ${HOME}"


@pytest.mark.parametrize(
    "values",
    [
        {"replicas": 1},
        {"replicas": 5, "externalAccess": EXTERNAL, "config": {"ssl.principal.mapping.rules": AWKWARD}},
        {"replicas": 11, "controllers": {"replicas": 5}, "externalAccess": EXTERNAL | {"type": "LoadBalancer"}},
        SECURED | {"controllers": {"separate": True}, "registry": {"enabled": True}},
    ],
    ids=["alone", "node-ports", "load-balancers", "separate"],
)
def test_each_pod_writes_its_own_file_from_the_template(values):
    objects = chart.render(values)
    expected = objects["ConfigMap", "ottla"]["data"]
    pods = [name.removesuffix(".properties") for name in expected if name.startswith("ottla-")]
    assert len(pods) >= values.get("replicas", 6)
    for pod in pods:
        written = chart.configured(chart.pod_template(objects, pod.rsplit("-", 1)[0]), pod)
        assert written[f"{pod}.properties"] == expected[f"{pod}.properties"]
        if "registry.properties" in expected and "controller" not in pod:
            assert written["registry.properties"].strip() == expected["registry.properties"].strip()
        assert "@" not in written["profiles/node.properties"]


@pytest.mark.parametrize("key", ["node-password", "node-alternate-password"])
def test_a_node_password_that_jaas_would_change_is_refused(key, capfd):
    def configure(password):
        template = chart.pod_template(chart.render(SECURED), "ottla")
        variables = template["spec"]["initContainers"][0]["env"]
        (variable,) = [v for v in variables if v.get("valueFrom", {}).get("secretKeyRef", {}).get("key") == key]
        variable["value"] = password
        return chart.configured(template, "ottla-0")

    assert "ottla-0.properties" in configure("it's; a=$(secret) *")
    for character in '"\\\n\r':
        with pytest.raises(subprocess.CalledProcessError):
            configure(f"canary{character}")
        error = capfd.readouterr().err
        assert f"{key} " in error and "must not contain" in error and "canary" not in error
        assert "rotate the password (docs/secure/setup.md" in error
    if key == "node-password":
        with pytest.raises(subprocess.CalledProcessError):
            configure("")
        assert "node-password is empty" in capfd.readouterr().err


def test_no_long_running_pod_reads_a_config_map_that_an_upgrade_changes():
    connect = {"enabled": True, "connectors": {"alerts": SINK, "rule": SINK | {"sql": AWKWARD}}}
    objects = chart.render(SECURED | {"connect": connect, "console": {"enabled": True}, "registry": {"enabled": True}})
    for name in ("ottla", "ottla-connect", "ottla-console"):
        assert not [volume for volume in chart.pod_template(objects, name)["spec"]["volumes"] if "configMap" in volume]
    files = chart.configured(chart.pod_template(objects, "ottla-connect"))
    stored = objects["ConfigMap", "ottla-connect"]["data"]
    assert {name: text.strip() for name, text in files.items()} == {name: text.strip() for name, text in stored.items()}


def test_connectors_too_large_for_variables_still_install_and_restart_their_workers():
    def template(letter):
        connectors = {"alerts": SINK | {"http.headers": "a:" + letter * 300_000}}
        return chart.pod_template(
            chart.render({"connect": {"enabled": True, "connectors": connectors}}), "ottla-connect"
        )

    first = template("x")
    assert len(json.dumps(first)) < 10_000 and first != template("y")
    assert {"name": "release", "configMap": {"name": "ottla-connect"}} in first["spec"]["volumes"]


def test_the_number_of_brokers_changes_a_service_and_no_pod():
    three, five = (chart.render(SECURED | {"replicas": count, "externalAccess": EXTERNAL}) for count in (3, 5))
    assert chart.pod_template(three, "ottla") == chart.pod_template(five, "ottla")
    assert [port["port"] for port in five["Service", "ottla-members"]["spec"]["ports"]] == [*range(20000, 20005), 19999]
    stopped = chart.render({"replicas": 5, "maintenance": True})
    assert len(stopped["Service", "ottla-members"]["spec"]["ports"]) == 6, "maintenance drains nobody"


def jobs(objects):
    return [found["spec"] for (kind, _), found in objects.items() if kind == "Job"]


def test_jobs_for_kubectl_alone_delete_themselves_and_never_give_up():
    values = SECURED | {"connect": {"enabled": True, "mode": "distributed"}}
    values["links"] = {"old": {"source": "kafka:9092", "topics": ".*"}}
    piped, managed = jobs(chart.render(values)), jobs(chart.render(values, WITH_CLUSTER))
    assert [(job["ttlSecondsAfterFinished"], job["backoffLimit"]) for job in piped] == [(0, 2**31 - 1)] * 3
    assert sorted(job["backoffLimit"] for job in managed) == [0, 0, 2]
    assert all(job.get("ttlSecondsAfterFinished") != 0 for job in managed)


def test_jobs_have_every_limit_that_the_brokers_have():
    def resources(values):
        (job,) = jobs(chart.render(SECURED | values))
        return job["template"]["spec"]["containers"][0]["resources"]

    brokers = {"resources": {"limits": {"cpu": 2, "ephemeral-storage": "1Gi"}}}
    assert resources(brokers)["limits"] == {"cpu": 2, "ephemeral-storage": "1Gi", "memory": "256Mi"}
    own = resources(brokers | {"jobs": {"resources": {"limits": {"cpu": "20m"}}}})
    assert own["limits"]["cpu"] == own["requests"]["cpu"] == "20m"


def test_topics_and_quotas_need_no_security():
    topics = {"payments": {"config": {"retention.bytes": 1 << 40}}, "plain": {}, "removed": None}
    objects = chart.render({"topics": topics, "quotas": []})
    file = json.loads(objects["ConfigMap", "ottla-access"]["data"]["users.json"])
    expected = {"payments": {"config": {"retention.bytes": "1099511627776"}}, "plain": {"config": {}}}
    assert file == {"topics": expected, "quotas": []}
    assert jobs(chart.render()) == jobs(chart.render({"topics": topics, "maintenance": True})) == []


def test_a_topic_that_a_link_selects_is_left_to_it():
    link = {"source": "kafka:9092", "topics": r"shop\..*|hr", "excludeTopics": r".*\.tmp"}
    values = {"links": {"old": link}, "topics": {"shop.orders": {}, "shop.tmp": {}, "hr": {}, "hr2": {}}}
    file = json.loads(chart.render(values)["ConfigMap", "ottla-access"]["data"]["users.json"])
    assert [*file["topics"]] == ["hr2", "shop.tmp"]
    assert "topics.hr is not applied while the link old selects it." in chart.notes(values)


@pytest.mark.parametrize("login", ["scram", "oauth"])
def test_the_broker_accepts_a_login_for_the_external_listener_alone(login, tmp_path):
    config = {"sasl.oauthbearer.jwks.endpoint.url": "https://127.0.0.1:1/keys"}
    objects = chart.render(SECURED | {"config": config, "externalAccess": EXTERNAL | {"login": login}})
    found = chart.properties(objects)
    mechanism = {"scram": "SCRAM-SHA-512", "oauth": "OAUTHBEARER"}[login]
    assert found["listener.name.external.sasl.enabled.mechanisms"] == mechanism
    assert found["sasl.enabled.mechanisms"] == "SCRAM-SHA-512"

    for name, data in objects["Secret", "ottla-tls"]["data"].items():
        (tmp_path / name).write_bytes(base64.b64decode(data))
    text = "".join(f"{key}={value}\n" for key, value in found.items())
    (tmp_path / "server.properties").write_text(text.replace("/etc/ottla-tls/", ""))
    passwords = {"NODE_PASSWORD": "secret", "NODE_ALTERNATE_PASSWORD": "secret"}
    check = [tools.ottla(), "config", "check", "--strict", "server.properties"]
    done = subprocess.run(check, cwd=tmp_path, env=passwords, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def external(**more):
    return {"externalAccess": EXTERNAL | more}


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"topics": {"a": {"replicationFactor": 4}}}, r"topics\.a\.replicationFactor: 4 copies"),
        ({"topics": {"a b": {}}}, "a b"),
        ({"topics": {"a": {"replicas": 1}}}, "replicas"),
        ({"quotas": [{"config": {"producer_byte_rate": 1}}]}, "quotas"),
        ({"quotas": [{"user": "a", "config": {"producer_byte_rate": "10MB"}}]}, "producer_byte_rate"),
        (external(login="scram"), "login and tls need security.enabled"),
        (external(tls={"existingSecret": "public"}), "login and tls need security.enabled"),
        (SECURED | external(login="certificate"), "clientCaSecret"),
        (SECURED | external(login="oauth"), "oauth needs"),
        (external(bootstrap={"host": "kafka", "nodePort": 31092}), "31092 .* belongs to a broker"),
        (external(bootstrap={"host": "kafka"}, nodePort=30000), "29999 is below 30000"),
    ],
    ids=str,
)
def test_a_mistake_is_named(values, message):
    with pytest.raises(chart.Refused, match=message):
        chart.render(values)
