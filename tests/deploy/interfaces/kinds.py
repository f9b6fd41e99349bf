"""One function for each list in tests/fixtures/RELEASE/interfaces/.

Each takes the listed items and returns the items that exist. Where the program can enumerate a kind, the result
also has unlisted items. Otherwise each listed item is tried.
"""

import json
import re
import subprocess
from collections.abc import Callable, Iterator
from typing import Any

from confluent_kafka.admin import AdminClient, ConfigResource

from harness import chart, tools
from interfaces.servers import Servers

FIXTURES = tools.ROOT / "tests" / "fixtures"
UNKNOWN_KEY = "no.such.key"


def ottla(*arguments: str, status: int = 0) -> str:
    done = subprocess.run([tools.ottla(), *arguments], capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == status, done
    return done.stdout + done.stderr


def command_line(*command: str) -> Iterator[str]:
    """A command with its flags, their possible values, and its subcommands."""
    text, name = ottla(*command, "-h"), " ".join(["ottla", *command])
    yield name
    for entry in re.split(r"\n(?= {2,6}[-<\[])", text)[1:]:
        syntax = re.split(r"\s{2,}", entry.strip())[0]
        flags = re.findall(r"(?<!\S)--?[\w-]+", syntax)
        yield from (f"{name} {flag}" for flag in flags if flag not in ("-h", "--help"))
        for values in re.findall(r"\[possible\s+values:([^]]+)]", entry):
            yield from (" ".join([name, *flags[-1:], value.strip()]) for value in values.split(","))
    for subcommand in re.findall(r"^  (\S+)", text.partition("\nCommands:\n")[2].partition("\n\n")[0], re.MULTILINE):
        if subcommand != "help":
            yield from command_line(*command, subcommand)


def commands(_servers: Servers, _listed: set[str]) -> set[str]:
    return set(command_line())


def reference_keys(heading: str) -> set[str]:
    section = ottla("config").split(f"\n## {heading}\n")[1].partition("\n## ")[0]
    table, _, ignored = section.partition("### Ignored keys")
    return {*re.findall(r"^\| `([^`]+)` \|", table, re.MULTILINE), *re.findall(r"`([^`]+)` \(", ignored)}


def broker_keys(_servers: Servers, _listed: set[str]) -> set[str]:
    return reference_keys("Keys of server.properties")


def topic_keys(_servers: Servers, _listed: set[str]) -> set[str]:
    return reference_keys("Topic configs")


def group_keys(servers: Servers, _listed: set[str]) -> set[str]:
    admin = AdminClient({"bootstrap.servers": servers.addresses["kafka"]})
    (described,) = admin.describe_configs([ConfigResource("group", "any")]).values()
    return set(described.result(60))


def known_to_worker(servers: Servers, keys: set[str], settings: dict[str, str]) -> set[str]:
    """With --strict, a worker names all unknown keys and exits."""
    file = servers.properties("all-keys", dict.fromkeys(keys | {UNKNOWN_KEY}, "") | servers.worker_keys() | settings)
    errors = ottla("connect-distributed", "--strict", file, status=1)
    unknown = set(re.findall(r"not defined: ([\w.-]*\w)", errors))
    assert UNKNOWN_KEY in unknown, errors
    return keys - unknown


def worker_keys(servers: Servers, listed: set[str]) -> set[str]:
    provider = {"config.providers": "env", "config.providers.env.class": "EnvVarConfigProvider"}
    return known_to_worker(servers, listed, provider)


def converter_keys(servers: Servers, listed: set[str]) -> set[str]:
    """Items are `CLASS KEY`, for the converters that use a schema registry."""
    found = set()
    for name in {item.split()[0] for item in listed}:
        keys = {item.split()[1] for item in listed if item.startswith(f"{name} ")}
        found |= {f"{name} {key}" for key in known_to_worker(servers, keys, {"value.converter": name})}
    return found


def connector_keys(servers: Servers, listed: set[str]) -> set[str]:
    """Items are the `CLASS` of each plugin, and `CLASS KEY` for connectors, transforms and predicates."""

    def defined(connector: str, config: dict[str, str], prefix: str) -> set[str]:
        config = {"connector.class": connector} | config
        status, body = servers.request(
            "worker", "PUT", f"/connector-plugins/{connector}/config/validate", json.dumps(config)
        )
        entries = json.loads(body)["configs"] if status == 200 else []
        names = (entry["definition"]["name"] for entry in entries if entry.get("definition"))
        return {name.removeprefix(prefix) for name in names if name.startswith(prefix)}

    plugins = servers.connect_api("GET", "/connector-plugins?connectorsOnly=false")
    found = {plugin["class"] for plugin in plugins}
    # The worker accepts more connector class names than it lists.
    plugins += [{"class": name, "type": "sink"} for name in listed - found if " " not in name]
    for plugin in plugins:
        name = plugin["class"]
        if chain := {"transformation": "transforms", "predicate": "predicates"}.get(plugin["type"]):
            configs = ({chain: "x", f"{chain}.x.type": name + side} for side in ("", "$Value"))
            keys = {key for config in configs for key in defined("WebhookSinkConnector", config, f"{chain}.x.")}
        else:
            keys = defined(name, {}, "")
        if keys:
            found |= {name, *(f"{name} {key}" for key in keys)}
    return found


def routes(servers: Servers, listed: set[str]) -> set[str]:
    """Items are `SERVER METHOD PATH`. A route exists if its response differs from that of an unknown path."""

    def exists(server: str, method: str, path: str) -> bool:
        path = re.sub(r"\{\w+}", "1", path)
        response = servers.request(server, method, path)
        return response[0] != 405 and response != servers.request(server, method, f"{path.rstrip('/')}/no/such/route")

    return {route for route in sorted(listed) if exists(*route.split())}


def metrics(servers: Servers, _listed: set[str]) -> set[str]:
    """Items are `SERVER NAME TYPE`."""
    servers.fail_logins()
    return {
        f"{server} {family}"
        for server in ("broker", "worker")
        for family in re.findall(r"^# TYPE (.+)", servers.request(server, "GET", "/metrics")[1], re.MULTILINE)
    }


def chart_values(_servers: Servers, _listed: set[str]) -> set[str]:
    """The values in the schema that Helm enforces. `*` is any key or index, and `PATH=VALUE` is a choice."""
    schema = json.loads((chart.CHART / "values.schema.json").read_text())

    def walk(node: Any, path: tuple[str, ...]) -> Iterator[str]:
        if not isinstance(node, dict):
            return
        yield ".".join(path)
        yield from (f"{'.'.join(path)}={json.dumps(choice)}" for choice in node.get("enum", []))
        if "$ref" in node:
            yield from walk(schema["definitions"][node["$ref"].rpartition("/")[2]], path)
        for branch in (*node.get("allOf", []), *node.get("anyOf", []), *node.get("oneOf", [])):
            yield from walk(branch, path)
        for name, child in node.get("properties", {}).items():
            yield from walk(child, (*path, name))
        for child in (node.get("items"), node.get("additionalProperties")):
            yield from walk(child, (*path, "*"))

    return set(walk(schema, ())) - {""}


def make_targets(_servers: Servers, _listed: set[str]) -> set[str]:
    """The targets with a recipe or prerequisites. The goal `Makefile` is up to date, so nothing runs."""
    command = [
        "env",
        "LC_ALL=C",
        "MAKEFLAGS=",
        "make",
        "--silent",
        "--print-data-base",
        "--no-builtin-rules",
        "Makefile",
    ]
    database = subprocess.run(command, cwd=tools.ROOT, capture_output=True, text=True, check=True).stdout
    return set(re.findall(r"^([a-z][\w-]*):(?: [^=\n]+$|\n(?:#.*\n)*\t)", database, re.MULTILINE))


KINDS: dict[str, Callable[[Servers, set[str]], set[str]]] = {
    kind.__name__: kind
    for kind in (
        commands,
        broker_keys,
        topic_keys,
        group_keys,
        worker_keys,
        converter_keys,
        connector_keys,
        routes,
        metrics,
        chart_values,
        make_targets,
    )
}


def released(kind: str) -> set[str]:
    """The items of all releases."""
    return {item for path in FIXTURES.glob(f"*/interfaces/{kind}.txt") for item in path.read_text().splitlines()}
