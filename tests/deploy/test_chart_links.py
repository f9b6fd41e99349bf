"""The chart's `links` value: what it renders, and its job between two secured releases."""

import json
import re
import subprocess

import pytest
from test_security import SECURITY, access_job, secrets

from harness import chart, tools
from harness.cluster import ADDRESS, DOMAIN, Hosts
from harness.pod import Pod, config_maps, isolated, node
from harness.ports import wait_for

LINK = {"source": "a.example.com:9093,[::1]:9094,b.example.com:9093", "topics": ".*"}
# Kubernetes, a shell or a template would each change a part of it.
PATTERN = r"orders$$|\$(TIMEOUT_SECONDS)|`x` '\{\{ .Release.Name \}\}\" #"


def jobs(objects):
    return {name: found for (kind, name), found in objects.items() if kind == "Job" and "-link-" in name}


def test_each_link_has_a_job_and_an_egress_rule_and_restarts_nobody():
    peers = [{"ipBlock": {"cidr": "192.0.2.0/24"}}]
    long = "Site_B." * 30
    links = {
        "old": LINK | {"existingSecret": "old-kafka", "destinations": peers},
        long: LINK,
        f"{long}2": LINK,
        "removed": None,
    }
    objects, without = chart.render({"links": links}), chart.render()
    assert len(jobs(objects)) == 3
    for name, job in jobs(objects).items():
        assert job["metadata"]["annotations"]["helm.sh/hook"] == "post-install,post-upgrade,post-rollback"
        volumes = [{"name": "link", "secret": {"secretName": "old-kafka"}}] if name == "ottla-link-old" else None
        assert job["spec"]["template"]["spec"].get("volumes") == volumes
    ports = [{"port": 9093}, {"port": 9094}]
    assert objects["NetworkPolicy", "ottla"]["spec"]["egress"][-2:] == [{"ports": ports}, {"ports": ports, "to": peers}]
    changed = [key for key in without if without[key] != objects[key]]
    assert changed == [("NetworkPolicy", "ottla"), ("ConfigMap", "ottla")], "Argo CD needs a change outside hooks"
    assert set(objects) - set(without) == {("Job", name) for name in jobs(objects)}
    for name in jobs(chart.render({"links": links, "fullnameOverride": "x" * 40})):
        assert re.fullmatch(r"[a-z0-9][-a-z0-9]{0,61}[a-z0-9]", name)
    assert not jobs(chart.render({"links": links, "maintenance": True}))


@pytest.mark.parametrize(
    ("links", "message"),
    [
        ({"old": {"topics": ".*"}}, "source"),
        ({"old": LINK | {"source": "me:secret@kafka:9092"}}, "source"),
        ({"old": LINK | {"password": "x"}}, "password"),
        ({"--old": LINK}, "--old"),
    ],
)
def test_an_invalid_link_is_refused_by_name(links, message):
    with pytest.raises(chart.Refused, match=message):
        chart.render({"links": links})


@pytest.mark.full
@pytest.mark.skipif(not isolated(), reason="a container of its own needs root")
@pytest.mark.parametrize("security", [{}, SECURITY], ids=["plaintext", "secured"])
def test_the_job_applies_a_link_and_keeps_its_state(tmp_path, security):
    tmp_path.chmod(0o755)
    values = {"replicas": 1, "security": security}
    old, new = chart.render({"replicas": 1, "security": SECURITY}, release="old-ottla"), chart.render(values)
    addresses = {"old-ottla": ADDRESS.format(1), "ottla": ADDRESS.format(2)}
    names = {
        f"{host}.{DOMAIN}": address
        for name, address in addresses.items()
        for host in (name, f"{name}-0.{name}-headless")
    }
    hosts, pods, texts = Hosts(tmp_path, names), [], secrets(old) | secrets(new)

    def properties(release, store):
        password = texts[f"{release}-passwords", "admin-password"]
        login = f"sasl.mechanism=SCRAM-SHA-512\nsasl.username=admin\nsasl.password={password}\n"
        return f"security.protocol=SASL_SSL\n{login}ssl.truststore.type=PEM\nssl.truststore.location={store}\n"

    def ottla(release, *words, data=""):
        options = ["--bootstrap-server", f"{release}.{DOMAIN}:9092"]
        if (f"{release}-tls", "ca.crt") in texts:
            (tmp_path / "ca.crt").write_text(texts[f"{release}-tls", "ca.crt"])
            (tmp_path / "client").write_text(properties(release, tmp_path / "ca.crt"))
            options += ["--command-config", tmp_path / "client"]
        done = subprocess.run(
            hosts.clients.within(tools.ottla(), *words, *options), input=data, capture_output=True, text=True
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def start(objects, name):
        host, address = f"job-{len(pods)}", ADDRESS.format(len(pods) + 1)
        options = {"config_maps": config_maps(objects), "secrets": texts, "network": hosts.add(host, address)}
        pods.append(Pod(host, chart.pod_template(objects, name), tmp_path / host, **options))
        pods[-1].start()
        return pods[-1]

    def finish(job, code=0):
        assert job.process.wait(300) == code, job.tail()
        assert texts["old-ottla-passwords", "admin-password"] not in job.log.read_text()

    def apply(**more):
        link = {"source": f"old-ottla.{DOMAIN}:9092", "topics": "orders|" + PATTERN, "existingSecret": "source"}
        return start(chart.render(values | {"links": {"old": link | more}}), "ottla-link-old")

    def status():
        (link,) = json.loads(ottla("ottla", "link", "status", "--json"))["links"]
        return link

    texts["source", "client.properties"] = properties("old-ottla", "ca.crt")
    texts["source", "ca.crt"] = texts["old-ottla-tls", "ca.crt"]
    try:
        for objects, name in ((old, "old-ottla"), (new, "ottla")):
            pods.append(
                node(objects, tmp_path / name, name=name, network=hosts.add(name, addresses[name]), secrets=texts)
            )
        source, target = pods
        source.start()
        (users,) = [name for kind, name in old if kind == "Job"]
        finish(start(old, users))
        ottla("old-ottla", "topic", "create", "orders")
        ottla("old-ottla", "topic", "produce", "orders", data="a\nb\n")
        # Without --wait, Helm starts a hook before the brokers are ready.
        job = apply()
        wait_for("a failed attempt", job.log.read_text)
        target.start()
        finish(job)
        if security:
            finish(start(new, access_job(new)))
        wait_for("the records", lambda: status()["mirrors"][0]["partitions"][0]["end_offset"] == 2)
        expected = {"state": "active", "topics": "orders|" + PATTERN, "groups": ".*", "copies_access": True}
        assert expected.items() <= status().items()
        command = ["curl", "--silent", "--noproxy", "*", f"http://{addresses['ottla']}:9644/metrics"]
        exported = subprocess.run(hosts.clients.within(*command), capture_output=True, text=True).stdout
        shown = re.findall(r"ottla_link_\w+", (chart.CHART / "files/dashboards/replication.json").read_text())
        assert sorted(shown) == re.findall(r'^(ottla_link_\w+)\{link="old"\}', exported, re.M)

        ottla("ottla", "link", "pause", "old")
        changed = {"excludeTopics": "-x", "groups": "", "access": False, "throttle": "1Mi", "applyTimeoutSeconds": 1}
        finish(apply(**changed))
        expected = {
            "state": "paused",
            "excluded_topics": "-x",
            "groups": "",
            "copies_access": False,
            "throttle_bytes_per_s": 1 << 20,
        }
        assert expected.items() <= status().items()

        source.kill()
        finish(apply(**changed))
        job = apply(applyTimeoutSeconds=1)
        finish(job, code=1)
        assert "cannot use the source" in job.tail() and expected.items() <= status().items()
        ottla("ottla", "link", "failover", "old", "--yes")
        finish(apply(applyTimeoutSeconds=1))
        assert status()["state"] == "ended"
    finally:
        for pod in pods:
            pod.kill()
        hosts.close()
