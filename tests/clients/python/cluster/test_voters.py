"""Kafka's own tool replaces the active controller."""

import pytest
from java_tools import kafka

from ports import free_ports

from .test_brokers import started

FIXTURES = (kafka, started)


@pytest.mark.parametrize("roles", ["controller", "broker,controller"])
def test_the_quorum_tool_replaces_the_leader(kafka, started, roles):
    cluster = started(controllers=(101,) if roles == "controller" else ())

    def quorum(*arguments, code=0):
        return kafka("metadata-quorum", "--bootstrap-server", cluster.bootstrap, *arguments, code=code)

    def voters():
        rows = map(str.split, quorum("describe", "--replication").splitlines()[1:])
        return {row[0]: row for row in rows if row[-1] != "Observer"}

    port = free_ports(1)[0]
    cluster.voters += f",9@127.0.0.1:{port}"
    new = cluster.controllers[9] = cluster._prepare(9, roles, port)
    new.start()
    before = set(voters())
    add = ("--command-config", new.state / "server.properties", "add-controller")
    assert "Added controller 9" in quorum(*add)
    assert "DuplicateVoterException" in quorum(*add, code=1)

    leader, directory = next(row[:2] for row in voters().values() if row[-1] == "Leader")
    remove = ("remove-controller", "--controller-id", leader, f"--controller-directory-id={directory}")
    quorum(*remove)
    assert "VoterNotFoundException" in quorum(*remove, code=1)
    assert set(voters()) == (before | {"9"}) - {leader}
