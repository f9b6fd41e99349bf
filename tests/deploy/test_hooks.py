"""The rendered test pod, distributed workers and their connector job, run against a real broker."""

import json
import re
import subprocess

import pytest

from harness import FULL, chart
from harness.cluster import ADDRESS, DOMAIN, Hosts
from harness.pod import Pod, config_maps, isolated, node
from harness.ports import wait_for

pytestmark = pytest.mark.skipif(not isolated(), reason="a container of its own needs root")

# Nothing listens at the URL.
SINK = {"connector.class": "WebhookSinkConnector", "topics": "alerts", "http.url": "http://127.0.0.1:1/"}
BROKER = {"replicas": 1, "config": {"group.initial.rebalance.delay.ms": 0}}
SECRETS = {("hook", "token"): "hunter2"}


def rest(worker, method, path, body=None):
    """The parsed response of a worker's REST API. The request is repeated while the group rebalances."""
    command = ["curl", "--silent", "--noproxy", "*", "--max-time", "60", "--request", method]
    command += ["--json", json.dumps(body)] if body else []

    def attempt():
        done = subprocess.run(worker.within(*command, f"http://127.0.0.1:8083{path}"), capture_output=True, check=True)
        return b'"error_code":409' not in done.stdout and done.stdout

    return json.loads(wait_for("a stable group", attempt))


def create(worker, name, config):
    response = rest(worker, "PUT", f"/connectors/{name}/config", config)
    assert response.get("name") == name, response


class Release:
    """One broker, and further pods on hosts of their own."""

    def __init__(self, folder):
        broker, worker = ADDRESS.format(1), ADDRESS.format(2)
        names = {"ottla": broker, "ottla-0.ottla-headless": broker, "ottla-connect-distributed": worker}
        self.folder = folder
        self.hosts = Hosts(folder, {f"{name}.{DOMAIN}": address for name, address in names.items()})
        self.broker = node(chart.render(BROKER), folder / "broker", network=self.hosts.add("broker", broker))
        self.pods = [self.broker]

    def pod(self, name, connect=None):
        """The Service of the distributed workers leads to the first such pod."""
        objects = chart.render(BROKER | {"connect": connect or {}})
        host, address = f"{name}-{len(self.pods)}", ADDRESS.format(len(self.pods) + 1)
        options = {"config_maps": config_maps(objects), "secrets": SECRETS, "address": address}
        template = chart.pod_template(objects, name)
        self.pods.append(Pod(host, template, self.folder / host, network=self.hosts.add(host, address), **options))
        return self.pods[-1]


@pytest.fixture
def release(tmp_path):
    tmp_path.chmod(0o755)
    release = Release(tmp_path)
    try:
        release.broker.start()
        release.broker.wait()
        yield release
    finally:
        for pod in release.pods:
            pod.kill()
        release.hosts.close()


def test_the_test_pod_produces_and_consumes(release):
    pod = release.pod("ottla-test")
    assert pod.run() == 0, pod.tail()
    record, topic = re.search(r"Produced and consumed (\S+) in topic (\S+)\.", pod.log.read_text()).groups()
    assert f"connector-{record}" in release.broker.kcat("-C", "-t", topic, "-e", "-q", "-f", "%k\n").split()


@pytest.mark.skipif(not FULL, reason="takes long")
def test_the_test_pod_fails_without_a_broker(release):
    release.broker.kill()
    pod = release.pod("ottla-test")
    assert pod.run() == 1 and "The client has exited" in pod.tail()


def test_distributed_workers_keep_connectors_from_values_and_rest(release):
    text = "é $(exit 1) `exit 1` '\" %s \\"
    archive = SINK | {"http.authorization.type": "static", "http.headers.authorization": "${env:TOKEN}"}
    connect = {
        "enabled": True,
        "mode": "distributed",
        "config": {"heartbeat.interval.ms": 200, "ottla.connect.strict": True},
        "secretVariables": {name: {"name": "hook", "key": "token"} for name in ("TO", "TOKEN")},
        "secrets": ["hook"],
        "connectors": {"archive": archive | {"tasks.max": 2, "batch.prefix": text}, "old": SINK},
    }
    workers = [release.pod("ottla-connect", connect) for _ in range(2)]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.wait()
    job = release.pod("ottla-connectors", connect)
    assert job.run() == 0, job.tail()
    assert rest(workers[0], "GET", "/connectors/archive/config")["batch.prefix"] == text

    # One of the two is not the leader, and forwards the request.
    from_directory = archive | {"http.headers.authorization": "${directory:/etc/ottla-connect/secrets/hook:token}"}
    for index, worker in enumerate(workers):
        create(worker, f"rest-{index}", from_directory)
    undeclared = archive | {"http.headers.authorization": "${env:POD_IP}"}
    assert "allow list" in rest(workers[0], "PUT", "/connectors/undeclared/config", undeclared)["message"]

    def running_on():
        connectors = rest(workers[0], "GET", "/connectors?expand=status").values()
        tasks = [task for connector in connectors for task in connector["status"]["tasks"]]
        return all(task["state"] == "RUNNING" for task in tasks) and {task["worker_id"] for task in tasks}

    wait_for("tasks on both workers", lambda: running_on() == {f"{worker.address}:8083" for worker in workers})
    assert [worker.terminate() for worker in workers] == [0, 0]
    workers[0].start()
    workers[0].wait()
    assert sorted(rest(workers[0], "GET", "/connectors")) == ["archive", "old", "rest-0", "rest-1"]
    wait_for("all tasks on one worker", lambda: running_on() == {f"{workers[0].address}:8083"})

    invalid = {"applyTimeoutSeconds": 1, "connectors": {"archive": SINK | {"batch.max.size": "many"}}}
    job = release.pod("ottla-connectors", connect | invalid)
    assert job.run() == 1 and "batch.max.size" in job.tail()
    assert "old" in rest(workers[0], "GET", "/connectors")

    # A copy made through the REST API includes the marker of the original.
    create(workers[0], "arch", rest(workers[0], "GET", "/connectors/archive/config") | {"name": "arch"})
    job = release.pod("ottla-connectors", connect | {"connectors": {"archive": SINK}})
    assert job.run() == 0, job.tail()
    assert sorted(rest(workers[0], "GET", "/connectors")) == ["arch", "archive", "rest-0", "rest-1"]
    assert "batch.prefix" not in rest(workers[0], "GET", "/connectors/archive/config")

    before = rest(workers[0], "GET", "/connectors/rest-0/config")
    same_name = connect | {"connectors": {"rest-0": SINK}}
    job = release.pod("ottla-connectors", same_name)
    assert job.run() == 1 and '"_managed.by": "helm:rest-0"' in job.tail()
    assert rest(workers[0], "GET", "/connectors/rest-0/config") == before
    create(workers[0], "rest-0", before | {"_managed.by": "helm:rest-0"})
    job = release.pod("ottla-connectors", same_name)
    assert job.run() == 0, job.tail()
    assert "http.authorization.type" not in rest(workers[0], "GET", "/connectors/rest-0/config")
