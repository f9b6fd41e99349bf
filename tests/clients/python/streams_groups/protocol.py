"""A member of a streams group on the wire (KIP-1071). No client library exposes this protocol.

A type is a format of `struct`, str, [element], a dict of fields, or Nullable(dict). The encoding is the flexible one.
"""

import dataclasses
import io
import struct
from typing import Any

from conftest import BOOTSTRAP, wait_for

from harness.wire import call as exchange

FIND_COORDINATOR, DESCRIBE_CONFIGS, HEARTBEAT, DESCRIBE = 10, 32, 88, 89
COORDINATOR_ERRORS = (14, 15, 16)


@dataclasses.dataclass
class Nullable:
    fields: dict[str, Any]


PAIRS = [{"key": str, "value": str}]
TASKS = [{"id": str, "partitions": ["i"]}]
ROLES = {"active": TASKS, "standby": TASKS, "warmup": TASKS}
OFFSETS = [{"id": str, "partition": "i", "offset": "q"}]
ENDPOINT = {"host": str, "port": "H"}
TOPICS = [{"name": str, "partitions": "i", "factor": "h", "configs": PAIRS}]
PARTITIONS = [{"topic": str, "partitions": ["i"]}]
SUBTOPOLOGY = {"id": str, "sources": [str], "patterns": [str], "changelogs": TOPICS, "sinks": [str]}
SUBTOPOLOGY |= {"repartitioned": TOPICS, "joined": [{"sources": ["h"], "patterns": ["h"], "repartitioned": ["h"]}]}
TOPOLOGY = {"epoch": "i", "subtopologies": [SUBTOPOLOGY]}
REQUEST = {"group": str, "member": str, "epoch": "i", "endpoints_epoch": "i", "instance": str, "rack": str}
REQUEST |= {"rebalance_ms": "i", "topology": Nullable(TOPOLOGY), **ROLES, "process": str}
REQUEST |= {"endpoint": Nullable(ENDPOINT), "tags": PAIRS, "offsets": OFFSETS, "end_offsets": OFFSETS, "shutdown": "?"}
RESPONSE = {"throttle": "i", "error": "h", "message": str, "member": str, "epoch": "i", "interval": "i"}
RESPONSE |= {"offset_interval": "i", "lag": "q", "status": [{"code": "b", "detail": str}], **ROLES, "describe": "?"}
RESPONSE |= {"endpoints_epoch": "i", "endpoints": [{"at": ENDPOINT, "active": PARTITIONS, "standby": PARTITIONS}]}
MEMBER = {"member": str, "epoch": "i", "instance": str, "rack": str, "client": str, "host": str, "topology_epoch": "i"}
MEMBER |= {"process": str, "endpoint": Nullable(ENDPOINT), "tags": PAIRS, "offsets": OFFSETS, "end_offsets": OFFSETS}
MEMBER |= {"assignment": ROLES, "target": ROLES, "classic": "?"}
DESCRIBED = {"id": str, "sources": [str], "sinks": [str], "changelogs": TOPICS, "repartitioned": TOPICS}
GROUP = {"error": "h", "message": str, "group": str, "state": str, "epoch": "i", "assignment_epoch": "i"}
GROUP |= {"topology": Nullable({"epoch": "i", "subtopologies": [DESCRIBED]}), "members": [MEMBER], "operations": "i"}
GROUP |= {"description": Nullable({}), "description_status": "b", "assignor": str}


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def read_varint(data: io.BytesIO) -> int:
    byte = data.read(1)[0]
    return byte if byte < 128 else byte & 127 | read_varint(data) << 7


def encode(kind: Any, value: Any) -> bytes:
    if isinstance(kind, Nullable):
        return b"\xff" if value is None else b"\1" + encode(kind.fields, value)
    if isinstance(kind, dict):
        return b"".join(encode(field, value.get(name)) for name, field in kind.items()) + b"\0"
    if isinstance(kind, str):
        return struct.pack(f">{kind}", value or 0)
    if value is None:
        return b"\0"
    if kind is str:
        return varint(len(value.encode()) + 1) + str(value).encode()
    return varint(len(value) + 1) + b"".join(encode(kind[0], element) for element in value)


def decode(kind: Any, data: io.BytesIO) -> Any:
    """The bytes of a tagged field are under its number."""
    if isinstance(kind, Nullable):
        return None if data.read(1) == b"\xff" else decode(kind.fields, data)
    if isinstance(kind, dict):
        fields = {name: decode(field, data) for name, field in kind.items()}
        return fields | {read_varint(data): data.read(read_varint(data)) for _ in range(read_varint(data))}
    if isinstance(kind, str):
        return struct.unpack(f">{kind}", data.read(struct.calcsize(kind)))[0]
    if (length := read_varint(data) - 1) < 0:
        return None
    return data.read(length).decode() if kind is str else [decode(kind[0], data) for _ in range(length)]


def call(group: str, key: int, request: bytes, response: dict[str, Any], version: int = 1) -> Any:
    """At the group's coordinator. None if there is none yet."""
    found = exchange(BOOTSTRAP, FIND_COORDINATOR, 0, struct.pack(">h", len(group)) + group.encode())
    if found[:2] != b"\0\0":
        return None
    address = f"{found[8:-4].decode()}:{int.from_bytes(found[-4:], 'big')}"
    data = io.BytesIO(exchange(address, key, version, b"\0" + request)[1:])
    decoded = decode(response, data)
    assert not data.read()
    return decoded


def describe(group: str) -> Any:
    request = encode({"groups": [str], "operations": "?", "description": "?"}, {"groups": [group], "description": True})
    response = {"throttle": "i", "groups": [GROUP]}
    return wait_for(lambda: call(group, DESCRIBE, request, response), "the coordinator")["groups"][0]


def coordinators_setting(group: str, key: str) -> str | None:
    """A setting of `__consumer_offsets` as the group's coordinator knows it. Brokers apply a change one by one."""
    fields = {"resources": [{"type": "b", "name": str, "keys": [str]}], "synonyms": "?", "documentation": "?"}
    request = encode(fields, {"resources": [{"type": 2, "name": "__consumer_offsets", "keys": [key]}]})
    config = {"name": str, "value": str, "read_only": "?", "source": "b", "sensitive": "?"}
    config |= {"synonyms": [{"name": str, "value": str, "source": "b"}], "type": "b", "documentation": str}
    result = {"error": "h", "message": str, "type": "b", "name": str, "configs": [config]}
    response = call(group, DESCRIBE_CONFIGS, request, {"throttle": "i", "results": [result]}, version=4)
    return response["results"][0]["configs"][0]["value"] if response else None


def topic(name: str, partitions: int = 0, **configs: str) -> dict[str, Any]:
    pairs = [{"key": key.replace("_", "."), "value": value} for key, value in configs.items()]
    return {"name": name, "partitions": partitions, "factor": 0, "configs": pairs}


def subtopology(number: int, **fields: Any) -> dict[str, Any]:
    return {name: [] for name in SUBTOPOLOGY} | {"id": str(number)} | fields


def counting(name: str) -> list[dict[str, Any]]:
    """Repartitions the topic `name`, and counts its keys in a store."""
    changelog = topic(f"{name}-changelog", cleanup_policy="compact")
    first = subtopology(0, sources=[name], sinks=[f"{name}-repartition"])
    return [first, subtopology(1, repartitioned=[topic(f"{name}-repartition")], changelogs=[changelog])]


class Member:
    """Takes up and gives up tasks at once, and reports them with its next heartbeat."""

    def __init__(self, group: str, member: str, subtopologies: list[dict[str, Any]], **joining: Any) -> None:
        self.fields: dict[str, Any] = {"group": group, "member": member, "instance": joining.pop("instance", None)}
        self.fields |= {role: [] for role in ROLES} | {"epoch": 0, "rebalance_ms": -1, "endpoints_epoch": -1}
        self.joining = {"topology": {"epoch": 0, "subtopologies": subtopologies}, "rebalance_ms": 60_000}
        self.joining |= {"process": member, "tags": []} | joining
        self.endpoints: Any = None

    def send(self, **changes: Any) -> Any:
        fields = self.fields | (self.joining if self.fields["epoch"] == 0 else {}) | changes

        def answered() -> Any:
            response = call(str(fields["group"]), HEARTBEAT, encode(REQUEST, fields), RESPONSE)
            return response and response["error"] not in COORDINATOR_ERRORS and response

        return wait_for(answered, "the coordinator")

    def beat(self, **changes: Any) -> dict[int, str]:
        """Returns the statuses."""
        response = self.send(**changes)
        assert response["error"] == 0, response
        known = ("epoch", "endpoints_epoch", *ROLES)
        self.fields |= {name: response[name] for name in known if response[name] is not None}
        if response["endpoints"] is not None:
            self.endpoints = response["endpoints"]
        return {status["code"]: status["detail"] for status in response["status"]}

    def tasks(self, role: str = "active") -> set[str]:
        return {f"{tasks['id']}_{index}" for tasks in self.fields[role] for index in tasks["partitions"]}


def settle(*members: Member) -> None:
    """Sends heartbeats until the group is stable. No task may ever be active twice."""

    def is_stable() -> Any:
        for member in members:
            member.beat()
            active = [task for one in members for task in one.tasks()]
            assert len(active) == len(set(active))
        return describe(members[0].fields["group"])["state"] == "Stable"

    wait_for(is_stable, "a stable group")
