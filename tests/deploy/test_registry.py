"""The chart's `registry` value."""

import json
import subprocess

import pytest
from test_security import installed, needs_root, secrets

from harness import chart
from harness.cluster import ADDRESS, DOMAIN, Hosts
from harness.pod import node
from harness.ports import wait_for

ON = {"registry": {"enabled": True}}


def settings(objects):
    lines = objects["ConfigMap", "ottla"]["data"]["registry.properties"].splitlines()
    return dict(line.split("=", 1) for line in lines)


# None is what `helm upgrade --reuse-values` leaves of a release that did not have the value.
@pytest.mark.parametrize("registry", [{}, None])
def test_it_is_off_by_default(registry):
    # The init container's script is the same for all values.
    text = json.dumps(list(chart.render({"registry": registry}).values()))
    assert "registry" not in text.replace("> /etc/ottla/registry.properties", "")


def test_brokers_serve_it_to_kafka_clients_and_workers():
    clients = [{"ipBlock": {"cidr": "10.0.0.0/8"}}]
    objects = chart.render(ON | {"controllers": {"separate": True}, "networkPolicy": {"clients": clients}})
    assert chart.properties(objects)["process.roles"] == "broker,registry"
    assert chart.properties(objects, part="controller")["process.roles"] == "controller"
    assert settings(objects) == {"listeners": "http://0.0.0.0:8081"}
    assert objects["Service", "ottla"]["spec"]["ports"][1]["port"] == 8081
    rules = objects["NetworkPolicy", "ottla"]["spec"]["ingress"]
    first, second = (rule["from"] for rule in rules if {"port": "registry"} in rule["ports"])
    worker = chart.pod_template(chart.render({"connect": {"enabled": True, "mode": "distributed"}}), "ottla-connect")
    assert first == clients and second[0]["podSelector"]["matchLabels"].items() <= worker["metadata"]["labels"].items()


def test_a_changed_setting_restarts_the_brokers():
    changed = chart.render({"registry": {"enabled": True, "config": {"mode.mutability": False}}})
    assert settings(changed)["mode.mutability"] == "false"
    assert chart.pod_template(changed, "ottla") != chart.pod_template(chart.render(ON), "ottla")


@pytest.mark.parametrize(
    ("registry", "expected"),
    [({"port": 9644}, "registry.port: must differ"), ({"config": {"listeners": "x"}}, "the chart sets it")],
)
def test_conflicting_values_are_refused(registry, expected):
    with pytest.raises(chart.Refused, match=expected):
        chart.render({"registry": {"enabled": True} | registry})


def test_plaintext_clients_work_until_a_security_migration_is_done(tmp_path):
    for before, stage, scheme in [
        ("off", "prepare", "http"),
        ("prepare", "switch", "http"),
        ("switch", "done", "https"),
    ]:
        values = ON | {"security": {"enabled": True, "migration": stage}}
        found = settings(chart.render_upgrade(tmp_path, installed({}, before), values))
        assert found["listeners"] == f"{scheme}://0.0.0.0:8081"
        assert ("ottla.rest.allow.unauthenticated" in found) == (scheme == "http")


@needs_root
def test_a_secured_release_registers_a_schema_after_a_login(tmp_path):
    tmp_path.chmod(0o755)
    objects = chart.render(ON | {"replicas": 1, "security": {"enabled": True}})
    texts = secrets(objects)
    (tmp_path / "ca.crt").write_text(texts["ottla-tls", "ca.crt"])
    hosts = Hosts(tmp_path, {f"{name}.{DOMAIN}": ADDRESS.format(1) for name in ("ottla", "ottla-0.ottla-headless")})
    broker = node(objects, tmp_path / "broker", network=hosts.add("broker", ADDRESS.format(1)), secrets=texts)

    def register(password):
        login = "admin:" + texts["ottla-passwords", password]
        options = ["--silent", "--noproxy", "*", "--cacert", str(tmp_path / "ca.crt"), "--user", login]
        request = ["--json", json.dumps({"schema": '"int"'}), f"https://ottla.{DOMAIN}:8081/subjects/a/versions"]
        done = subprocess.run(hosts.clients.within("curl", *options, *request), capture_output=True, timeout=60)
        return json.loads(done.stdout or "{}")

    try:
        broker.start()
        broker.wait()
        wait_for("a registered schema", lambda: register("admin-password").get("id") == 1)
        assert register("node-password")["error_code"] == 401
    finally:
        broker.kill()
        hosts.close()
