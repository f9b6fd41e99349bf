"""With `scaleGuard`, a real API server lets only the chart's values remove a node."""

import json

import pytest
from test_installed import kubernetes as kubernetes

from harness import chart
from harness.ports import wait_for

pytestmark = [pytest.mark.kubernetes, pytest.mark.xdist_group("installed")]

GUARDED = {"replicas": 5, "scaleGuard": {"enabled": True}}


def is_refused(kubernetes, name, replicas, *options):
    """None if the scale subresource and the StatefulSet itself get different answers."""
    patch = json.dumps({"spec": {"replicas": replicas}})
    answers = set()
    for command in (["scale", f"--replicas={replicas}"], ["patch", "-p", patch]):
        done = kubernetes.kubectl(*command, f"statefulset/{name}", "--dry-run=server", *options, check=False)
        assert done.returncode == 0 or "without draining them" in done.stderr, done.stderr
        answers.add(done.returncode != 0)
    return answers.pop() if len(answers) == 1 else None


def apply(kubernetes, name, values):
    return kubernetes.helm("upgrade", "--install", "--no-hooks", name, str(chart.CHART), values=values)


def size(kubernetes, name):
    return int(kubernetes.kubectl("get", f"statefulset/{name}", "-o=jsonpath={.spec.replicas}").stdout)


def test_only_the_values_remove_brokers(kubernetes):
    assert "kubectl scale" in apply(kubernetes, "ottla", {"replicas": 3})
    assert is_refused(kubernetes, "ottla", 2) is False
    assert "kubectl scale" not in apply(kubernetes, "ottla", GUARDED)
    wait_for("the policy", lambda: is_refused(kubernetes, "ottla", 4))
    for replicas in (6, 5, 0, 3, 5):
        kubernetes.kubectl("scale", "statefulset/ottla", f"--replicas={replicas}")

    apply(kubernetes, "ottla", GUARDED | {"replicas": 4})
    assert size(kubernetes, "ottla") == 4 and is_refused(kubernetes, "ottla", 3)
    kubernetes.helm("rollback", "--no-hooks", "ottla", "1")
    assert size(kubernetes, "ottla") == 3
    wait_for("no policy", lambda: is_refused(kubernetes, "ottla", 2) is False)


def test_stopping_all_nodes_is_refused_if_it_deletes_their_volumes(kubernetes):
    values = GUARDED | {"persistence": {"whenScaled": "Delete"}, "controllers": {"separate": True}}
    apply(kubernetes, "ottla-b", values)
    wait_for("the policy", lambda: is_refused(kubernetes, "ottla-b", 0))
    assert is_refused(kubernetes, "ottla-b-controller", 2)
    apply(kubernetes, "ottla-b", values | {"maintenance": True})
    assert size(kubernetes, "ottla-b") == size(kubernetes, "ottla-b-controller") == 0


def test_other_stateful_sets_are_not_affected(kubernetes):
    apply(kubernetes, "ottla-c", GUARDED)
    apply(kubernetes, "ottla-d", {"replicas": 5})
    namesake = chart.render(GUARDED, release="ottla-c")["StatefulSet", "ottla-c"]
    namesake["metadata"]["namespace"] = "default"
    kubernetes.create("/apis/apps/v1/namespaces/default/statefulsets", namesake)
    wait_for("the policy", lambda: is_refused(kubernetes, "ottla-c", 3))
    assert is_refused(kubernetes, "ottla-d", 3) is False
    assert is_refused(kubernetes, "ottla-c", 3, "--namespace=default") is False
