"""A broker's init container waits if `replicas` was lowered while all brokers were stopped.

test_same_values.py shows the same under a real kubelet.
"""

import subprocess
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from harness import chart
from ports import free_port


class Live(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()


@contextmanager
def running_broker(port):
    with HTTPServer(("127.0.0.1", port), Live) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield
        finally:
            server.shutdown()


@contextmanager
def init_container(values, folder, port):
    """`folder` is the data volume, and `port` the Service's port for any broker."""
    objects = chart.render(values)
    init = chart.pod_template(objects, "ottla")["spec"]["initContainers"][0]
    env = {variable["name"]: variable["value"] for variable in init["env"] if "value" in variable}
    for variable in init["env"]:
        if source := variable.get("valueFrom", {}).get("configMapKeyRef"):
            data = objects["ConfigMap", source["name"]]["data"]
            env |= {variable["name"]: data[source["key"]]} if source["key"] in data else {}
    command = [
        word.replace("/etc/ottla", str(folder)).replace("/var/lib/ottla", str(folder)) for word in init["command"]
    ]
    command[-2:] = ["127.0.0.1", str(port + 1)]
    env |= {"PATH": "/usr/bin:/bin", "POD_NAME": "ottla-0"}
    with subprocess.Popen(command, env=env, stderr=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.parametrize(
    ("recorded", "values"),
    [("3\n", {}), ("3\n", {"replicas": 5}), ("", {}), ("5\n", {"repair": True})],
    ids=["same", "more", "full-disk", "repair"],
)
def test_a_broker_starts_and_discards_the_record(tmp_path, recorded, values):
    record = tmp_path / "needed-replicas"
    record.write_text(recorded)
    with init_container(values, tmp_path, free_port()) as process:
        assert process.communicate(timeout=60) == (None, "")
    assert process.returncode == 0 and not record.exists()


def test_with_fewer_replicas_a_broker_waits_until_another_one_runs(tmp_path):
    record, port = tmp_path / "needed-replicas", free_port()
    record.write_text("5\n")
    with init_container({"replicas": 3}, tmp_path, port) as process:
        assert "the data of 5 brokers, but replicas is 3. Start them with replicas=5" in process.stderr.readline()
        assert process.poll() is None and record.exists()
        with running_broker(port):
            assert process.wait(60) == 0
    assert not record.exists()


def test_a_broker_that_restarts_during_a_drain_is_not_refused(tmp_path):
    port = free_port()
    (tmp_path / "needed-replicas").write_text("5\n")
    with running_broker(port), init_container({"replicas": 3}, tmp_path, port) as process:
        assert process.communicate(timeout=60) == (None, "")
    assert process.returncode == 0
