"""`maintenance`, and the restore of a release from snapshots as docs/operate/recover.md describes it."""

import os
import signal
import subprocess

import kubernetes_validate
import pytest

from harness import FULL, chart
from harness.cluster import Cluster, run
from harness.pod import DATA, Pod, isolated
from harness.ports import wait_for


def maintenance_pods(objects):
    """By the claim that each mounts."""
    label = ("app.kubernetes.io/component", "maintenance")
    pods = [found for found in objects.values() if label in found["metadata"]["labels"].items()]
    return {pod["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"]: pod for pod in pods}


def test_maintenance_stops_the_nodes_and_keeps_their_volumes():
    controllers = {"separate": True, "nodeSelector": {"pool": "small"}, "podSecurityContext": {"runAsUser": 7}}
    values = {"replicas": 4, "controllers": controllers, "nodeSelector": {"pool": "large"}}
    values["persistence"] = {"whenScaled": "Delete"}
    running, stopped = chart.render(values), chart.render(values | {"maintenance": True})
    pods = maintenance_pods(stopped)
    assert len(pods) == 7 and not maintenance_pods(running)
    for name in ("ottla", "ottla-controller"):
        before, after = running["StatefulSet", name]["spec"], stopped["StatefulSet", name]["spec"]
        assert (after["replicas"], after["persistentVolumeClaimRetentionPolicy"]["whenScaled"]) == (0, "Retain")
        assert after["template"] == before["template"]
        for index in range(before["replicas"]):
            pod = pods[f"data-{name}-{index}"]
            kubernetes_validate.validate(pod, "1.37", strict=True)
            assert not before["selector"]["matchLabels"].items() <= pod["metadata"]["labels"].items()
            for key in ("securityContext", "nodeSelector"):
                assert pod["spec"][key] == before["template"]["spec"][key]


@pytest.mark.skipif(not (FULL and isolated()), reason="runs many pods, and hosts of their own need root")
def test_a_release_is_restored_from_snapshots_of_different_times(tmp_path):
    tmp_path.chmod(0o755)
    values = {"controllers": {"separate": True, "replicas": 1}}
    cluster = Cluster(chart.render(values), tmp_path)
    nodes = cluster.controllers + cluster.pods
    manifests = maintenance_pods(chart.render(values | {"maintenance": True}))

    def recover(node, words, data=None):
        """As `kubectl exec`: in the maintenance pod's container, which sees one volume."""
        spec = manifests[f"data-{node.name}"]["spec"]
        spec["containers"][0]["command"] = ["/usr/bin/ottla", "recover", *words.split()]
        pod = Pod("maintenance", {"spec": spec}, node.folder, config_maps={}, network=node.network, data=node.data)
        return subprocess.check_output(pod.isolated_command(), input=data, timeout=120)

    try:
        cluster.start()
        for node in nodes:
            node.process.send_signal(signal.SIGSTOP)
            os.waitpid(node.process.pid, os.WUNTRACED)
            run("cp", "-a", node.data, node.folder / "snapshot")
            node.process.send_signal(signal.SIGCONT)
            cluster.kcat("-P", "-t", "t", "-p", "0", "-X", "enable.idempotence=true", data=f"after {node.name}\n")
        for node in nodes:
            node.kill()
            node.data = node.folder / "snapshot"
        inventories = b"".join(recover(node, f"inventory {DATA}") for node in nodes)
        plan = recover(nodes[0], "plan - --output -", inventories)
        for node in nodes:
            recover(node, f"restore {DATA} --plan -", plan)
        cluster.start()
        wait_for("three replicas in sync", lambda: all(len(p["isrs"]) == 3 for p in cluster.partitions()))
        cluster.kcat("-P", "-t", "t", "-p", "0", data="restored\n")
        read = cluster.kcat("-C", "-t", "t", "-p", "0", "-e").splitlines()
        assert read[:2] == ["after ottla-controller-0", "after ottla-0"] and read[-1] == "restored"
        assert "after ottla-2" not in read
    finally:
        cluster.close()
