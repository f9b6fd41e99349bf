"""The chart's values for tiered storage."""

import subprocess
from pathlib import Path
from typing import Any

import pytest

from harness import chart, tools

TIERED = {"enabled": True, "bucket": "history"}
POD_IDENTITY = {
    "ports": [{"port": 80}],
    "to": [{"ipBlock": {"cidr": "169.254.170.23/32"}}, {"ipBlock": {"cidr": "fd00:ec2::23/128"}}],
}
STORE = [{"namespaceSelector": {"matchLabels": {"team": "storage"}}}]


def tiering_keys(properties: dict[str, str]) -> dict[str, str]:
    return {key: value for key, value in properties.items() if "remote." in key or key.startswith("rsm.")}


def secret_variables(objects: dict[Any, Any], name: str) -> dict[str, dict[str, str]]:
    sources = {variable["name"]: variable.get("valueFrom", {}) for variable in chart.container(objects, name)["env"]}
    return {name: source["secretKeyRef"] for name, source in sources.items() if "secretKeyRef" in source}


def test_brokers_get_the_bucket_and_controllers_only_the_switch(tmp_path: Path) -> None:
    values = TIERED | {
        "region": "eu-west-1",
        "endpoint": "http://minio.storage:9000",
        "prefix": "kafka/production/",
        "kmsKeyId": "alias/history",
        "existingSecret": "s3",
        "adoptedClusters": ["first-0123abcd", "second-4567abcd"],
    }
    objects = chart.render({"tieredStorage": values, "controllers": {"separate": True}})
    switch = {"remote.log.storage.system.enable": "true"}
    assert tiering_keys(chart.properties(objects, part="controller")) == switch
    assert secret_variables(objects, "ottla-controller") == {}
    assert tiering_keys(chart.properties(objects)) == switch | {
        "rsm.config.storage.s3.bucket.name": "history",
        "rsm.config.storage.s3.region": "eu-west-1",
        "rsm.config.storage.s3.endpoint.url": "http://minio.storage:9000",
        "rsm.config.storage.s3.sse.kms.key.id": "alias/history",
        "rsm.config.key.prefix": "kafka/production/",
        "ottla.remote.storage.adopted.clusters": "first-0123abcd,second-4567abcd",
    }
    variables = secret_variables(objects, "ottla")
    assert variables == {
        "KAFKA_RSM_CONFIG_STORAGE_AWS_ACCESS_KEY_ID": {"name": "s3", "key": "AWS_ACCESS_KEY_ID"},
        "KAFKA_RSM_CONFIG_STORAGE_AWS_SECRET_ACCESS_KEY": {"name": "s3", "key": "AWS_SECRET_ACCESS_KEY"},
    }

    file = tmp_path / "server.properties"
    file.write_text(objects["ConfigMap", "ottla"]["data"]["ottla-0.properties"])
    command = [tools.ottla(), "config", "check", "--strict", file]
    done = subprocess.run(command, env=dict.fromkeys(variables, "dummy"), capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize("node", ["ottla", "ottla-controller"])
def test_a_maintenance_pod_has_what_a_restore_from_the_bucket_needs(node: str) -> None:
    values = {
        "tieredStorage": TIERED | {"existingSecret": "s3"},
        "configFromSecrets": {"ottla.remote.backup.encryption.key": {"name": "backup", "key": "key"}},
        "controllers": {"separate": True},
        "security": {"enabled": True},
        "maintenance": True,
    }
    objects = chart.render(values)
    pod = objects["Pod", f"{node}-maintenance-1"]["spec"]
    (container,) = pod["containers"]
    original = chart.container(objects, node)
    original["env"].remove({"name": "OTTLA_PROFILE", "value": "node"})
    assert (container["env"], container["volumeMounts"]) == (original["env"], original["volumeMounts"])
    assert sorted(volume["name"] for volume in pod["volumes"]) == ["config", "data", "tls"]
    assert {"s3", "backup"} <= {secret["name"] for secret in secret_variables(objects, node).values()}
    assert "rsm.config.storage.s3.bucket.name=history" in objects["ConfigMap", "ottla"]["data"][f"{node}-1.properties"]


def test_nothing_changes_until_it_is_enabled() -> None:
    assert chart.render({"tieredStorage": {"bucket": "history", "existingSecret": "s3"}}) == chart.render()


@pytest.mark.parametrize(
    ("values", "rules"),
    [
        ({}, [POD_IDENTITY, {"ports": [{"port": 443}]}]),
        ({"endpoint": "http://[fd00::1]"}, [POD_IDENTITY, {"ports": [{"port": 80}, {"port": 443}]}]),
        (
            {"endpoint": "https://minio.storage:9000/", "existingSecret": "s3", "destinations": STORE},
            [{"ports": [{"port": 9000}], "to": STORE}],
        ),
    ],
)
def test_the_network_policy_opens_only_the_store_and_its_credentials(values: dict[str, Any], rules: list[Any]) -> None:
    before, after = (
        chart.render(given)["NetworkPolicy", "ottla"]["spec"]["egress"]
        for given in ({}, {"tieredStorage": TIERED | values})
    )
    assert after == before + rules
