"""A broker's init container fails if `replicas` was lowered while the cluster was stopped.

test_same_values.py shows the same under a real kubelet.
"""

import os
import subprocess
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from harness import chart
from ports import free_port


@contextmanager
def other_broker(probes):
    """Yields the port of a server that passes these probes."""

    class Health(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200 if self.path.removeprefix("/health/") in probes else 503)
            self.end_headers()

    with HTTPServer(("127.0.0.1", free_port()), Health) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()


def start(values, volume, recorded, probes=(), opened_since=False):
    """Runs the init container on a volume with this record, without its fixed delay."""
    (volume / "db").mkdir()
    (volume / "db" / "CURRENT").touch()
    (volume / "needed-replicas").write_text(recorded)
    os.utime(volume / ("needed-replicas" if opened_since else "db/CURRENT"), (1, 1))
    objects = chart.render(values)
    init = chart.pod_template(objects, "ottla")["spec"]["initContainers"][0]
    env = {"PATH": "/usr/bin:/bin", "POD_NAME": "ottla-0"}
    for variable in init["env"]:
        if "value" in variable:
            env[variable["name"]] = variable["value"]
        elif source := variable["valueFrom"].get("configMapKeyRef"):
            data = objects["ConfigMap", source["name"]]["data"]
            env |= {variable["name"]: data[source["key"]]} if source["key"] in data else {}
    command = init["command"][:-2]
    for old, new in {"/etc/ottla": str(volume), "/var/lib/ottla": str(volume), "sleep 30": "sleep 0"}.items():
        command = [word.replace(old, new) for word in command]
    with other_broker(probes) as port:
        return subprocess.run([*command, "127.0.0.1", str(port + 1)], env=env, capture_output=True, text=True)


@pytest.mark.parametrize(
    ("values", "recorded", "opened_since"),
    [
        ({}, "3\n", False),
        ({"replicas": 5}, "3\n", False),
        ({}, "", False),
        ({"repair": True}, "5\n", False),
        ({}, "5\n", True),
    ],
    ids=["same", "more", "full-disk", "repair", "stale"],
)
def test_a_broker_starts_without_a_check(tmp_path, values, recorded, opened_since):
    done = start(values, tmp_path, recorded, opened_since=opened_since)
    assert (done.returncode, done.stderr) == (0, "")


def test_with_fewer_replicas_a_broker_does_not_join_one_that_is_only_live(tmp_path):
    done = start({"replicas": 3}, tmp_path, "5\n", ["live"])
    assert done.returncode == 1 and "The volumes hold the data of 5 brokers, but replicas is 3" in done.stderr


def test_with_fewer_replicas_a_broker_joins_a_running_cluster(tmp_path):
    done = start({"replicas": 3}, tmp_path, "5\n", ["live", "ready"])
    assert done.returncode == 0 and "The volumes hold" not in done.stderr


@pytest.mark.parametrize("files", [[], ["meta.properties"]], ids=["new", "initialized"])
def test_a_stop_leaves_a_record_only_on_an_initialized_volume(tmp_path, files):
    (volume := tmp_path / "data").mkdir()
    for name in files:
        (volume / name).touch()
    (ottla := tmp_path / "ottla").write_text("#!/bin/sh\necho '0 a:1 - 7 2'; echo '3 b:1 - 5 0'; echo '4 c:1 - 0 0'\n")
    ottla.chmod(0o755)
    objects = chart.render({"shutdown": {"sleepSeconds": 0}})
    command = chart.container(objects)["lifecycle"]["preStop"]["exec"]["command"]
    for old, new in {"/var/lib/ottla": volume, "/usr/bin/ottla": ottla, "/proc/1/fd/2": os.devnull}.items():
        command = [word.replace(old, str(new)) for word in command]
    subprocess.run(command, env={"PATH": "/usr/bin:/bin", "POD_NAME": "ottla-0"}, check=True)
    written = {file.name: file.read_text() for file in volume.iterdir() if file.name not in files}
    assert written == ({"needed-replicas": "4\n"} if files else {})
