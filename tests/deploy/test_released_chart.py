"""A release of chart 0.1.0 upgrades with its values unchanged. test_installed.py repeats this with an API server."""

import re
import shutil
import tarfile

import pytest
import test_chart

from harness import chart

VALUES = {
    "defaults": {},
    # Chart 0.1.0 accepts these two only in quotes.
    "quoted": {"config": {"unclean.leader.election.enable": "false", "offsets.topic.compression.codec": "0"}},
    "customised": test_chart.merged(
        {name: test_chart.VALUES[name] for name in ("external-nodeport", "placement", "config", "names", "closed")}
    )
    | {
        "connect": test_chart.VALUES["connect"]["connect"] | {"autoscaling": {"enabled": False}},
        "controllers": {"separate": True},
        "nameOverride": "bus",
        "resources": {"limits": {"memory": "8Gi"}},
        "global": {"storageClass": "slow", "imageRegistry": "mirror.example.com"},
    },
}
NEW_VARIABLES = {"CONNECT_REST_ADVERTISED_HOST_NAME", "OTTLA_PROFILE", "XDG_CONFIG_HOME"}
# The fields of `spec` that Kubernetes does not let an upgrade change, or that clients depend on.
FIXED = {
    "StatefulSet": ("selector", "serviceName", "podManagementPolicy", "volumeClaimTemplates"),
    "Deployment": ("selector",),
    "Service": ("selector", "clusterIP", "type", "ports"),
}


@pytest.mark.parametrize("name", VALUES)
def test_an_upgrade_keeps_names_and_immutable_fields(name, tmp_path):
    # `helm upgrade --reuse-values` renders the new templates with the old defaults.
    reused = shutil.copytree(chart.CHART, tmp_path / "ottla")
    with tarfile.open(chart.RELEASED) as archive:
        (reused / "values.yaml").write_bytes(archive.extractfile("ottla/values.yaml").read())
    before = chart.render(VALUES[name], chart=chart.RELEASED)
    after = chart.render(VALUES[name])
    assert chart.render(VALUES[name], chart=reused) == after
    new_names = [object_name for _, object_name in after.keys() ^ before.keys()]
    assert [found for found in new_names if not re.search("-dashboard-|-members|-exceed-|-test$", found)] == []
    for (kind, object_name), old in before.items():
        new = after[kind, object_name]
        for field in FIXED.get(kind, ()):
            assert new["spec"].get(field) == old["spec"].get(field), (kind, object_name, field)
        if kind in ("StatefulSet", "Deployment"):
            pods = [found["spec"]["template"]["spec"] for found in (old, new)]
            for pod in pods:
                (container,) = pod["containers"]
                container["image"] = container["image"].split(":")[0]
                container["env"] = [v for v in container["env"] if v["name"] not in NEW_VARIABLES]
                # The configuration is in the pod template now.
                pod["volumes"] = [v for v in pod["volumes"] if v["name"] not in {"config", "release"}]
            assert [init["name"] for init in pods[1].pop("initContainers")] == ["ottla-config"]
            if kind == "Deployment":
                pods[1]["volumes"].remove({"name": "rule-state", "emptyDir": {"sizeLimit": "10Gi"}})
                container["volumeMounts"].remove({"name": "rule-state", "mountPath": "/var/lib/ottla-state"})
            else:
                del container["startupProbe"]["terminationGracePeriodSeconds"]
                container.get("lifecycle", {}).pop("postStart", None)
                if "exec" in (hook := container.get("lifecycle", {}).get("preStop", {})):
                    hook["sleep"] = {"seconds": int(hook.pop("exec")["command"][-1])}
                    pods[1]["terminationGracePeriodSeconds"] -= 6 * 3600
            assert pods[0] == pods[1]
