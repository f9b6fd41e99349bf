"""The chart's `console` value."""

import json
import subprocess

import pytest
from test_security import access_job, installed, needs_root, secrets

from harness import chart
from harness.cluster import ADDRESS, DOMAIN, Hosts
from harness.pod import Pod, config_maps, node
from harness.ports import wait_for

NAME = "ottla-console"
ON = {"console": {"enabled": True}}


def arguments(objects):
    return chart.pod_template(objects, NAME)["spec"]["containers"][0]["args"]


# None is what `helm upgrade --reuse-values` leaves of a release that did not have the value.
@pytest.mark.parametrize("console", [{}, None])
def test_it_is_off_by_default(console):
    assert NAME not in json.dumps(list(chart.render({"console": console}).values()))


def test_without_security_it_listens_on_loopback_unless_told_otherwise():
    objects = chart.render(ON)
    assert "--listen=127.0.0.1:8080" in arguments(objects) and ("Service", NAME) not in objects
    assert chart.pod_template(objects, "ottla") == chart.pod_template(chart.render({}), "ottla")
    public = {"enabled": True, "publicUrls": ["https://a.example"]}
    with pytest.raises(chart.Refused, match="listens on loopback only"):
        chart.render({"console": public})
    objects = chart.render({"console": public | {"allowUnauthenticated": True}})
    expected = {"--listen=0.0.0.0:8080", "--allow-unauthenticated", "--public-url=https://a.example"}
    assert expected <= set(arguments(objects)) and ("Service", NAME) in objects


def test_network_policies_admit_it_to_every_server():
    objects = chart.render(ON | {"registry": {"enabled": True}, "connect": {"enabled": True, "mode": "distributed"}})
    for policy, ports in [("ottla", ["kafka", "metrics", "registry"]), ("ottla-connect", ["rest"])]:
        peer = {"podSelector": objects["Deployment", NAME]["spec"]["selector"]}
        rule = {"ports": [{"port": port} for port in ports], "from": [peer]}
        assert rule in objects["NetworkPolicy", policy]["spec"]["ingress"]
    assert f"--connect-url=http://ottla-connect.{DOMAIN}:8083" in arguments(objects)


def test_a_security_migration_exposes_it_only_once_users_sign_in(tmp_path):
    for before, stage, is_exposed in [("off", "prepare", False), ("prepare", "switch", True)]:
        values = ON | {"security": {"enabled": True, "migration": stage}}
        objects = chart.render_upgrade(tmp_path, installed({}, before), values)
        assert (("Service", NAME) in objects) == is_exposed
        assert ("SASL_SSL" in chart.configured(chart.pod_template(objects, NAME))["client.properties"]) == is_exposed


@needs_root
def test_a_user_of_a_secured_release_signs_in(tmp_path):
    tmp_path.chmod(0o755)
    objects = chart.render(ON | {"replicas": 1, "security": {"enabled": True}})
    texts = secrets(objects)
    (tmp_path / "ca.crt").write_text(texts["ottla-tls", "ca.crt"])
    names = ("ottla", "ottla-0.ottla-headless", NAME)
    hosts = Hosts(tmp_path, {f"{name}.{DOMAIN}": ADDRESS.format(1) for name in names})
    shared = {"network": hosts.add("broker", ADDRESS.format(1)), "secrets": texts}
    broker = node(objects, tmp_path / "broker", **shared)

    def pod(kind, name):
        return Pod(
            name, objects[kind, name]["spec"]["template"], tmp_path / name, config_maps=config_maps(objects), **shared
        )

    def call(path, *more):
        options = ["--silent", "--noproxy", "*", "--cacert", tmp_path / "ca.crt", "--header", "x-ottla-console: 1"]
        options += ["--cookie", tmp_path / "cookies", "--cookie-jar", tmp_path / "cookies"]
        command = hosts.clients.within("curl", *options, *more, f"https://{NAME}.{DOMAIN}:8080/api/{path}")
        return json.loads(subprocess.run(command, capture_output=True, timeout=60, check=True).stdout)

    console = pod("Deployment", NAME)
    try:
        for server in (console, broker):
            server.start()
            server.wait()
        assert pod("Job", access_job(objects)).run() == 0
        assert call("topics")["kind"] == "unauthenticated"
        login = json.dumps({"username": "admin", "password": texts["ottla-passwords", "admin-password"]})
        assert "kind" not in call("session", "--json", login)
        wait_for("the broker's metrics", lambda: any(one["disk_free_bytes"] for one in call("metrics")["samples"]))
        assert console.terminate() == 0
    finally:
        console.kill()
        broker.kill()
        hosts.close()
