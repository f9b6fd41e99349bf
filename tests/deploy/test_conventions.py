"""Values that users know from other charts work here too."""

import json
import shutil

import pytest
import test_chart
import yaml

from harness import chart

# Text that breaks a template or a shell command that does not quote it.
AWKWARD = "a: \"b\" # {{ .Release.Name }} $(touch x) `y` 'z'\n---\nyes"
NODE_AFFINITY = {
    "requiredDuringSchedulingIgnoredDuringExecution": {
        "nodeSelectorTerms": [{"matchExpressions": [{"key": "disk", "operator": "Exists"}]}]
    }
}
DISTRIBUTED = {"enabled": True, "mode": "distributed"}


def settings(word):
    """Every pod setting, with values that contain `word`."""
    helper = {"image": "busybox", "volumeMounts": [{"name": word, "mountPath": "/shared"}]}
    return {
        "commonLabels": {"owner": word, "app.kubernetes.io/instance": "other"},
        "commonAnnotations": {"note": word + AWKWARD},
        "podLabels": {word: 20261225, "app.kubernetes.io/name": "other"},
        "podAnnotations": {word: True},
        "podSecurityContext": {"supplementalGroups": [len(word)]},
        "securityContext": {"runAsUser": 1_000_000_000 + len(word)},
        "nodeSelector": {"pool": word},
        "tolerations": [{"key": word, "operator": "Exists"}],
        "priorityClassName": word,
        "schedulerName": word,
        "runtimeClassName": word,
        "dnsPolicy": "ClusterFirst",
        "dnsConfig": {"searches": [word]},
        "hostAliases": [{"ip": "192.0.2.1", "hostnames": [word]}],
        "affinity": {"nodeAffinity": NODE_AFFINITY},
        "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": word, "whenUnsatisfiable": "DoNotSchedule"}],
        "extraEnv": [{"name": word, "value": AWKWARD}, {"name": "NUMBER", "value": 100_000_000}],
        "extraEnvFrom": [{"secretRef": {"name": word}}],
        "extraVolumes": [{"name": word, "emptyDir": {}}],
        "extraVolumeMounts": [{"name": word, "mountPath": "/shared"}],
        "initContainers": [{"name": f"before-{word}", **helper}],
        "sidecars": [{"name": f"beside-{word}", **helper}],
        "startupProbe": {"enabled": False},
        "livenessProbe": {"tcpSocket": {"port": "metrics"}},
        "readinessProbe": {"periodSeconds": len(word)},
    }


EVERYTHING = settings("brokers") | {
    "controllers": {"separate": True} | settings("quorum"),
    "connect": DISTRIBUTED | settings("sinks"),
}


def test_every_workload_takes_every_pod_setting():
    objects = chart.render(EVERYTHING)
    for found in objects.values():
        test_chart.validate(json.dumps(found))
    for kind, name, word in [
        ("StatefulSet", "ottla", "brokers"),
        ("StatefulSet", "ottla-controller", "quorum"),
        ("Deployment", "ottla-connect", "sinks"),
    ]:
        given, workload = settings(word), objects[kind, name]
        metadata, pod = workload["spec"]["template"]["metadata"], workload["spec"]["template"]["spec"]
        selector = {"app.kubernetes.io/name": name, "app.kubernetes.io/instance": "ottla"}
        assert workload["spec"]["selector"] == {"matchLabels": selector}
        assert workload["metadata"]["labels"]["owner"] == word
        assert workload["metadata"]["annotations"]["note"] == word + AWKWARD
        labels = selector | {"owner": word, word: "20261225", "brokers": "20261225"}
        assert labels.items() <= metadata["labels"].items()
        assert metadata["annotations"][word] == "true"
        for key in given.keys() & {"nodeSelector", "tolerations", "hostAliases", "dnsConfig"}:
            assert pod[key] == given[key]
        assert pod["initContainers"][-1:] == given["initContainers"]
        assert pod["priorityClassName"] == pod["schedulerName"] == pod["runtimeClassName"] == word
        assert pod["affinity"]["nodeAffinity"] == NODE_AFFINITY and "podAntiAffinity" in pod["affinity"]
        (constraint,) = pod["topologySpreadConstraints"]
        assert constraint == given["topologySpreadConstraints"][0] | {"labelSelector": {"matchLabels": selector}}
        assert pod["securityContext"]["supplementalGroups"] == [len(word)] and pod["securityContext"]["runAsNonRoot"]
        assert pod["volumes"][-1:] == given["extraVolumes"]
        container, sidecar = pod["containers"]
        assert [sidecar] == given["sidecars"]
        assert container["securityContext"]["runAsUser"] == given["securityContext"]["runAsUser"]
        assert container["env"][-2:] == [{"name": word, "value": AWKWARD}, {"name": "NUMBER", "value": "100000000"}]
        assert container["envFrom"] == given["extraEnvFrom"]
        assert container["volumeMounts"][-1:] == given["extraVolumeMounts"]
        assert "startupProbe" not in container
        assert container["livenessProbe"].keys() & {"httpGet", "tcpSocket"} == {"tcpSocket"}
        assert container["readinessProbe"]["periodSeconds"] == len(word) and container["readinessProbe"]["httpGet"]


def test_what_other_pods_inherit_from_brokers():
    values = settings("brokers") | {
        "affinity": {"nodeAffinity": NODE_AFFINITY, "podAntiAffinity": {}},
        "controllers": {"separate": True},
        "connect": DISTRIBUTED | {"tolerations": []},
        "monitoring": test_chart.MONITORING,
        "externalAccess": test_chart.EXTERNAL,
    }
    objects = chart.render(values)
    for found in objects.values():
        assert found["metadata"]["labels"]["owner"] == "brokers"
        assert found["metadata"]["annotations"]["note"] == "brokers" + AWKWARD
    claims = objects["StatefulSet", "ottla"]["spec"]["volumeClaimTemplates"]
    assert claims == chart.render()["StatefulSet", "ottla"]["spec"]["volumeClaimTemplates"]
    controller = chart.pod_template(objects, "ottla-controller")["spec"]
    assert controller["containers"][1:] == values["sidecars"] and controller["affinity"] == values["affinity"]
    for name in ("ottla-connect", "ottla-connectors", "ottla-test"):
        pod = chart.pod_template(objects, name)["spec"]
        assert pod["nodeSelector"] == {"pool": "brokers"} and pod["affinity"]["nodeAffinity"] == NODE_AFFINITY
        assert ("tolerations" in pod) == (name != "ottla-connect")
        (container,) = pod["containers"]
        assert {init["name"] for init in pod.get("initContainers", [])} <= {
            "ottla-config"
        } and "envFrom" not in container


def test_as_a_dependency(tmp_path):
    shutil.copytree(chart.CHART, tmp_path / "charts" / "ottla")
    dependency = {"name": "ottla", "version": ">=0.0.0"}
    dependencies = [
        dependency | {"condition": "ottla.enabled"},
        dependency | {"alias": "Event_Bus", "condition": "Event_Bus.enabled"},
    ]
    parent = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": dependencies}
    (tmp_path / "Chart.yaml").write_text(yaml.safe_dump(parent))
    values = {
        "global": {"imageRegistry": "mirror.example.com", "imagePullSecrets": ["all", {"name": "own"}], "other": 1},
        "ottla": {
            "enabled": True,
            "image": {"registry": "own.example.com", "tag": 7},
            "imagePullSecrets": [{"name": "own"}],
        },
        "Event_Bus": {"enabled": True, "image": {"repository": "localhost:5000/ottla", "tag": "7"}},
    }
    objects = chart.render(values, chart=tmp_path, release="shop")
    assert chart.container(objects, "shop-ottla")["image"] == "own.example.com/ottla:7"
    assert chart.container(objects, "shop-event-bus")["image"] == "localhost:5000/ottla:7"
    assert chart.pod_template(objects, "shop-ottla")["spec"]["imagePullSecrets"] == [{"name": "own"}, {"name": "all"}]
    values["Event_Bus"]["enabled"] = False
    assert not [name for _, name in chart.render(values, chart=tmp_path, release="shop") if "event-bus" in name]


@pytest.mark.parametrize(
    "quantity, size",
    [("1.5Gi", 3 << 29), (".5Ti", 1 << 39), ("1.1G", 1_100_000_000), ("+2e9", 2_000_000_000), ("1.5E9", 1_500_000_000),
     (3e9, 3_000_000_000), ("800000k", 800_000_000), ("1288490188800m", 1_288_490_189)],
)  # fmt: skip
def test_quantities(quantity, size):
    resources = {"limits": {"memory": quantity, "cpu": 0.1}}
    connect = DISTRIBUTED | {"resources": resources, "spoolSize": quantity}
    objects = chart.render({"resources": resources, "persistence": {"size": quantity}, "connect": connect})
    assert chart.properties(objects)["ottla.memory.bytes"] == str(size * 75 // 100)
    requests = chart.container(objects)["resources"]["requests"]
    assert requests["cpu"] == 0.1 and requests["memory"] in ((quantity, size) if size < 2 << 30 else ("2Gi",))
    (claim,) = objects["StatefulSet", "ottla"]["spec"]["volumeClaimTemplates"]
    assert claim["spec"]["resources"]["requests"]["storage"] in (quantity, str(size))
    worker = objects["ConfigMap", "ottla-connect"]["data"]["worker.properties"].splitlines()
    assert {f"ottla.connect.memory.bytes={size // 2}", f"ottla.connect.spool.bytes={size * 9 // 10}"} <= set(worker)


@pytest.mark.parametrize("mode", ["standalone", "distributed"])
@pytest.mark.parametrize("persistent", [False, True])
def test_workers_have_a_volume_for_the_state_of_rules(mode, persistent):
    connect = {
        "enabled": True,
        "mode": mode,
        "connectors": {"archive": {"connector.class": "S3SinkConnector"}},
        "autoscaling": {"enabled": True},
        "state": {"size": "5Gi", "persistent": persistent, "storageClass": "fast"},
    }
    objects = chart.render({"connect": connect})
    kind = objects["ScaledObject", "ottla-connect"]["spec"]["scaleTargetRef"].get("kind", "Deployment")
    test_chart.validate(json.dumps(objects[kind, "ottla-connect"]))
    spec = objects[kind, "ottla-connect"]["spec"]
    lines = objects["ConfigMap", "ottla-connect"]["data"]["worker.properties"].splitlines()
    keys, pod = dict(line.split("=", 1) for line in lines), spec["template"]["spec"]
    assert {"name": "rule-state", "mountPath": keys["ottla.connect.state.dir"]} in pod["containers"][0]["volumeMounts"]
    local = [volume["emptyDir"] for volume in pod["volumes"] if volume["name"] == "rule-state"]
    if persistent:
        (claim,) = spec["volumeClaimTemplates"]
        assert (claim["metadata"]["name"], claim["spec"]["storageClassName"]) == ("rule-state", "fast")
        assert claim["spec"]["resources"]["requests"]["storage"] == "5Gi"
        assert not local and "ottla.connect.state.bytes" not in keys
    else:
        assert local == [{"sizeLimit": "5Gi"}] and keys["ottla.connect.state.bytes"] == str(4 << 30)


def test_numeric_tags():
    assert chart.container(chart.render(None, "--set=image.tag=20261225"))["image"] == "ottla:20261225"
    for tag in (20261225103000, 0):
        assert chart.container(chart.render({"image": {"tag": tag}}))["image"] == f"ottla:{tag}"


def test_release_names(tmp_path):
    with pytest.raises(chart.Refused, match=r'must start with a letter.*fullnameOverride.*"ottla-42-preview-ottla"'):
        chart.render(release="42-preview")
    assert ("Service", "v1-2-ottla") in chart.render(release="v1.2")
    for found in chart.render({"fullnameOverride": "no", "nameOverride": "1"}, release="42").values():
        test_chart.validate(json.dumps(found))
    for found in ("hasService", "hasKeptVolume"):
        installed = chart.beside(tmp_path, {found: True, "voters": ""})
        assert ("Service", "42-ottla") in chart.render(chart=installed, release="42")


def test_without_persistence():
    values = {"persistence": {"enabled": False, "size": "1.5Gi"}}
    objects = chart.render(values)
    assert "volumeClaimTemplates" not in objects["StatefulSet", "ottla"]["spec"]
    volumes = chart.pod_template(objects, "ottla")["spec"]["volumes"]
    assert {"name": "data", "emptyDir": {"sizeLimit": "1.5Gi"}} in volumes
    assert chart.properties(objects)["ottla.storage.accept.loss"] == "true"
    assert "ottla.storage.accept.loss" not in chart.properties(chart.render())
    assert "WARNING: Persistence is disabled" in chart.notes(values)


def test_extra_objects_and_text():
    literal = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "literal"}, "data": {"a": AWKWARD}}
    template = "apiVersion: v1\nkind: Secret\nmetadata:\n  name: {{ .Release.Name }}-templated"
    rule = {"ports": [{"port": 4317}]}
    objects = chart.render(
        {
            "extraObjects": [literal, template],
            "commonLabels": {"owner": "payments"},
            "networkPolicy": {"extraIngress": [rule], "extraEgress": [rule]},
            "monitoring": {"rules": {"enabled": True, "runbookBase": AWKWARD}},
        }
    )
    assert objects["ConfigMap", "literal"]["data"] == {"a": AWKWARD}
    assert objects["ConfigMap", "literal"]["metadata"]["labels"] == {"owner": "payments"}
    assert ("Secret", "ottla-templated") in objects
    policy = objects["NetworkPolicy", "ottla"]["spec"]
    assert rule in policy["ingress"] and rule in policy["egress"]
    alert = objects["PrometheusRule", "ottla"]["spec"]["groups"][0]["rules"][0]
    assert alert["annotations"]["runbook_url"].startswith(AWKWARD)


def test_strict_network_policies_admit_the_charts_own_pods():
    nobody = [{"podSelector": {"matchLabels": {"app": "shop"}}}]
    objects = chart.render({"networkPolicy": {"clients": nobody}, "connect": DISTRIBUTED | {"clients": nobody}})

    def admits(policy, port, source):
        labels = chart.pod_template(objects, source)["metadata"]["labels"]
        rules = [
            rule for rule in objects["NetworkPolicy", policy]["spec"]["ingress"] if {"port": port} in rule["ports"]
        ]
        return any(test_chart.selects(peer["podSelector"], labels) for rule in rules for peer in rule["from"])

    assert admits("ottla", "kafka", "ottla-test") and admits("ottla", "kafka", "ottla-connect")
    assert admits("ottla-connect", "rest", "ottla-connect") and admits("ottla-connect", "rest", "ottla-connectors")
    assert not admits("ottla-connect", "rest", "ottla")
