"""The fixtures of the tests that run under a kubelet."""

import pytest

from harness import chart
from harness.node import Node, obstacle
from harness.ports import running, wait_for
from harness.release import WAIT_S, Release


@pytest.fixture(scope="session")
def kubelet():
    """Each pytest worker has a node of its own."""
    if reason := obstacle():
        pytest.skip(reason)
    with running(Node()) as node:
        yield node


@pytest.fixture
def release(kubelet):
    """A release that is yet to be installed, in a new namespace that enforces the restricted Pod Security Standard."""
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    kubelet.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": chart.NAMESPACE, "labels": labels}})
    made = Release(kubelet)
    yield made
    print(made.describe())
    kubelet.kubectl("delete", "statefulsets,deployments,jobs", "--all", "--cascade=orphan")
    kubelet.kubectl("delete", "pods", "--all", "--grace-period=1")
    kubelet.kubectl("delete", "namespace", chart.NAMESPACE)
    wait_for("no volume", lambda: not kubelet.get("pv")["items"], WAIT_S)
