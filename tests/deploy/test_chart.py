"""The chart renders objects that Kubernetes takes, and that fit together, over a matrix of values."""

import functools
import itertools
import json
import subprocess

import kubernetes_validate
import pytest

from harness import FULL, chart, tools

# One process, so that the tests share the cache of `validate`.
pytestmark = pytest.mark.xdist_group("chart")

EXTERNAL = {"enabled": True, "host": "kafka-{index}.example.com", "sourceRanges": ["10.0.0.0/8"]}
MONITORING = {"serviceMonitor": {"enabled": True}, "rules": {"enabled": True}, "dashboards": {"enabled": True}}
# Of Kubernetes' own schemas there are none for these: test_operators_take_their_objects.
OPERATOR_KINDS = {"ServiceMonitor", "PrometheusRule", "ScaledObject"}

# Each is tried alone and with the next one; in a full run, with every other one.
VALUES = {
    "external-nodeport": {"externalAccess": EXTERNAL},
    "external-loadbalancer": {
        "externalAccess": EXTERNAL
        | {
            "type": "LoadBalancer",
            "annotations": {"external-dns.alpha.kubernetes.io/hostname": "{host}"},
            "loadBalancerClass": "service.k8s.aws/nlb",
            "bootstrap": {"host": "kafka.example.com"},
        }
    },
    "declared": {
        "topics": {"payments": {"partitions": 6, "config": {"retention.ms": 604_800_000}}},
        "quotas": [{"defaultUser": True, "config": {"producer_byte_rate": 10_000_000}}],
    },
    "monitoring": {"monitoring": MONITORING},
    "placement": {
        "spread": {"nodes": "required", "zones": "DoNotSchedule"},
        "nodeSelector": {"disk": "nvme"},
        "tolerations": [{"key": "events", "operator": "Exists", "effect": "NoSchedule"}],
        "priorityClassName": "high",
    },
    "config": {
        "config": {"num.partitions": 6, "log.retention.bytes": 1 << 40, "log.cleanup.policy": "compact,delete"},
        "configFromSecrets": {"log.retention.hours": {"name": "s", "key": "k"}},
        "logLevels": "info,ottla_log=debug",
    },
    "names": {
        "fullnameOverride": "events-of-our-department-in-the-north",
        "podLabels": {"team": "payments"},
        "podAnnotations": {"a": "b"},
        "imagePullSecrets": ["registry"],
        "image": {"repository": "registry.example.com/ottla", "digest": "sha256:" + "0" * 64},
        "serviceAccount": {"annotations": {"eks.amazonaws.com/role-arn": "arn:aws:iam::1:role/ottla"}},
    },
    "little": {
        "networkPolicy": {"enabled": False},
        "serviceAccount": {"create": False},
        "rack": {"podLabel": ""},
        "spread": {"nodes": "none", "zones": "none"},
        "shutdown": {"sleepSeconds": 0, "waitSeconds": 0},
    },
    "connect": {
        "connect": {
            "enabled": True,
            "replicas": 2,
            "connectors": {"archive": {"connector.class": "S3SinkConnector", "topics": "payments", "flush.size": 1000}},
            "connectorFiles": [{"name": "theirs", "key": "audit.json"}],
            "secrets": ["s3"],
            "secretVariables": {"S3_SECRET": {"name": "s3", "key": "secret"}},
            "clients": [{"podSelector": {"matchLabels": {"app": "prometheus"}}}],
            "logLevels": "debug",
            "autoscaling": {"enabled": True, "groups": ["connect-audit"]},
            "serviceAccount": {"annotations": {"eks.amazonaws.com/role-arn": "arn:aws:iam::1:role/archive"}},
        }
    },
    "distributed": {
        "connect": {"enabled": True, "mode": "distributed", "connectors": {"archive": {"connector.class": "S3SinkConnector"}}},
        "persistence": {"enabled": False, "size": "1.5Gi"},
        "commonLabels": {"team": "payments", "build": 20261225},
        "commonAnnotations": {"scrape": True},
    },
    "tiered": {"tieredStorage": {"enabled": True, "bucket": "history", "existingSecret": "s3"}},
    "links": {"links": {"Old_Site": {"source": "kafka:9093", "topics": ".*", "existingSecret": "old"}}},
    "separate": {"controllers": {"separate": True, "replicas": 5, "size": "1Gi"}},
    "closed": {
        "networkPolicy": {
            "clients": [{"namespaceSelector": {"matchLabels": {"team": "payments"}}}],
            "metrics": [{"podSelector": {"matchLabels": {"app": "prometheus"}}}],
        },
        "persistence": {"size": "1Ti", "storageClass": "fast", "whenScaled": "Delete", "annotations": {"backup": "daily"}},
    },
}
ALONE = [{}] + [{a: VALUES[a]} for a in VALUES]
PAIRS = [{a: VALUES[a], b: VALUES[b]} for a, b in (itertools.combinations(VALUES, 2) if FULL else itertools.pairwise(VALUES))]


def merged(parts):
    values = {}
    for part in parts.values():
        values |= part
    return values


@pytest.mark.parametrize("parts", ALONE, ids=lambda parts: "+".join(parts) or "default")
def test_kubernetes_takes_one_broker(parts):
    check(chart.render(merged(parts)))


@pytest.mark.parametrize("parts", ALONE + PAIRS, ids=lambda parts: "+".join(parts) or "default")
def test_kubernetes_takes_three_brokers(parts):
    check(chart.render(merged(parts) | {"replicas": 3}))


@pytest.mark.parametrize("parts", [{}, {"separate": VALUES["separate"]}], ids=["combined", "separate"])
def test_kubernetes_takes_seven_brokers(parts):
    check(chart.render(merged(parts) | {"replicas": 7}))


@functools.cache
def validate(text):
    """Cached, because most objects are the same for most values."""
    kubernetes_validate.validate(json.loads(text), "1.37", strict=True)


def check(objects):
    for (kind, name), found in objects.items():
        if kind not in OPERATOR_KINDS:
            validate(json.dumps(found))
        assert len(name) <= 63
    workers = {key: found for key, found in objects.items() if is_of_workers(found)}
    check_fit({key: found for key, found in objects.items() if key not in workers})
    if workers:
        check_workers_fit(workers, objects)


def selects(selector, labels):
    """As a LabelSelector, or a Service's plain one."""
    if not selector.keys() & {"matchLabels", "matchExpressions"}:
        return selector.items() <= labels.items()
    assert all(expression["operator"] == "In" for expression in selector.get("matchExpressions", []))
    within = all(labels.get(e["key"]) in e["values"] for e in selector.get("matchExpressions", []))
    return within and selector.get("matchLabels", {}).items() <= labels.items()


def is_of_workers(found):
    return found["metadata"]["labels"]["app.kubernetes.io/name"].endswith("-connect")


def check_workers_fit(workers, objects):
    ((_, name),) = [key for key in workers if key[0] == "Deployment"]
    template = workers["Deployment", name]["spec"]["template"]
    labels, pod = template["metadata"]["labels"], template["spec"]
    (container,) = pod["containers"]
    for found in workers.values():
        if selector := found.get("spec", {}).get("podSelector", found.get("spec", {}).get("selector")):
            assert selects(selector, labels)
    for (kind, _), found in objects.items():
        if kind in {"StatefulSet", "PodDisruptionBudget"} and found not in workers.values():
            assert not selects(found["spec"]["selector"], labels), "no budget of brokers takes a worker for one"
    if scaled := workers.get(("ScaledObject", name)):
        assert scaled["spec"]["scaleTargetRef"]["name"] == name
        assert "replicas" not in workers["Deployment", name]["spec"], "or every upgrade would scale in"
    assert ("ServiceAccount", pod["serviceAccountName"]) in workers
    assert {mount["name"] for mount in container["volumeMounts"]} == {volume["name"] for volume in pod["volumes"]}
    folders = [mount["mountPath"] for mount in container["volumeMounts"]]
    assert len(set(folders)) == len(folders)
    files = set(workers["ConfigMap", name]["data"])
    for word in container["args"][1:]:
        folder, file = word.rsplit("/", 1)
        assert word in folders or (folder in folders and file in files)
    assert container["securityContext"]["readOnlyRootFilesystem"] and pod["automountServiceAccountToken"] is False


def test_workers_are_placed_as_brokers_are():
    values = {
        "podLabels": {"team": "payments"},
        "podAnnotations": {"a": "b"},
        "priorityClassName": "high",
        "spread": {"nodes": "required", "zones": "DoNotSchedule"},
        "connect": {"enabled": True, "replicas": 2, "connectors": {"archive": {"connector.class": "S3SinkConnector"}}},
    }
    objects = chart.render(values)
    template = objects["Deployment", "ottla-connect"]["spec"]["template"]
    labels, pod = template["metadata"]["labels"], template["spec"]
    assert labels["team"] == "payments" and template["metadata"]["annotations"]["a"] == "b"
    assert pod["priorityClassName"] == "high"
    (wish,) = pod["affinity"]["podAntiAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"]
    (zones,) = pod["topologySpreadConstraints"]
    assert zones["whenUnsatisfiable"] == "ScheduleAnyway", "or one more worker than zones never starts"
    assert selects(wish["podAffinityTerm"]["labelSelector"], labels) and selects(zones["labelSelector"], labels)
    assert selects(objects["PodDisruptionBudget", "ottla-connect"]["spec"]["selector"], labels)
    values["connect"]["replicas"] = 1
    assert ("PodDisruptionBudget", "ottla-connect") not in chart.render(values)


def pods_of(objects):
    """{name: (labels, names of ports)}, of every StatefulSet."""
    pods = {}
    for (kind, name), found in objects.items():
        if kind != "StatefulSet":
            continue
        template = found["spec"]["template"]
        assert selects(found["spec"]["selector"], template["metadata"]["labels"])
        assert ("Service", found["spec"]["serviceName"]) in objects
        account = template["spec"]["serviceAccountName"]
        assert account == "default" or ("ServiceAccount", account) in objects
        (container,) = template["spec"]["containers"]
        ports = {port["name"] for port in container["ports"]}
        for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
            assert container[probe]["httpGet"]["port"] in ports
        for index in range(found["spec"]["replicas"]):
            own = {"statefulset.kubernetes.io/pod-name": f"{name}-{index}"}
            pods[f"{name}-{index}"] = (template["metadata"]["labels"] | own, ports)
    return pods


def check_fit(objects):
    """Selectors select, named ports exist, what is referred to is there."""
    pods = pods_of(objects)
    keys = [key for (kind, _), found in objects.items() if kind == "ConfigMap" for key in found["data"]]
    assert {key for key in keys if key.endswith(".properties")} == {f"{pod}.properties" for pod in pods}
    for (kind, _), found in objects.items():
        if kind == "Service":
            chosen = [ports for labels, ports in pods.values() if selects(found["spec"]["selector"], labels)]
            assert chosen
            for ports in chosen:
                assert {port["targetPort"] for port in found["spec"]["ports"]} <= ports
        elif kind == "NetworkPolicy":
            assert all(selects(found["spec"]["podSelector"], labels) for labels, _ in pods.values())
            named = {port["port"] for rule in found["spec"]["ingress"] for port in rule["ports"]}
            assert named == set().union(*[ports for _, ports in pods.values()]), "every port is let in, and no other"
        elif kind == "PodDisruptionBudget":
            chosen = {name.rsplit("-", 1)[0] for name, (labels, _) in pods.items() if selects(found["spec"]["selector"], labels)}
            assert len(chosen) == 1
        elif kind == "ServiceMonitor":
            services = [service for (kind, _), service in objects.items() if kind == "Service"]
            services = [service for service in services if selects(found["spec"]["selector"], service["metadata"]["labels"])]
            scraped = [service["spec"]["selector"] for service in services if "metrics" in {p["name"] for p in service["spec"]["ports"]}]
            for labels, _ in pods.values():
                assert [selects(selector, labels) for selector in scraped].count(True) == 1, "each process once"


# Where the types are of what each kind may be.
MODULES = {
    "ScaledObject": "@kubernetes-models/keda/keda.sh/v1alpha1",
    "ServiceMonitor": "@kubernetes-models/prometheus-operator/monitoring.coreos.com/v1",
    "PrometheusRule": "@kubernetes-models/prometheus-operator/monitoring.coreos.com/v1",
}


def compiled(name, objects):
    """What TypeScript says of these objects, as literals of their types: it knows every key, and no other."""
    lines = [f'import type {{ I{kind} }} from "{module}";' for kind, module in MODULES.items()]
    lines += [f"export const n{i}: I{found['kind']} = {json.dumps(found)};" for i, found in enumerate(objects)]
    folder = tools.operators()
    file = folder / f"{name}.ts"
    file.write_text("\n".join(lines))
    options = ["--noEmit", "--strict", "--skipLibCheck", "--module", "esnext", "--moduleResolution", "bundler"]
    command = ["node", folder / "node_modules" / "typescript" / "lib" / "tsc.js", *options, file]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=120)
    file.unlink()
    return done.stdout


def test_operators_take_their_objects():
    objects = chart.render({"monitoring": MONITORING, "connect": VALUES["connect"]["connect"], "controllers": {"separate": True}})
    theirs = [found for (kind, _), found in objects.items() if kind in OPERATOR_KINDS]
    assert {found["kind"] for found in theirs} == OPERATOR_KINDS
    assert compiled("right", theirs) == ""
    for found in theirs:
        found["spec"]["wrong"] = 1
    assert compiled("wrong", theirs).count('"wrong"') == len(theirs)


def test_the_default_is_safe():
    objects = chart.render()
    pod = objects["StatefulSet", "ottla"]["spec"]["template"]["spec"]
    assert pod["securityContext"]["runAsNonRoot"] and pod["securityContext"]["runAsUser"] > 0
    assert pod["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
    inner = chart.container(objects)["securityContext"]
    assert inner["readOnlyRootFilesystem"] and not inner["allowPrivilegeEscalation"]
    assert inner["capabilities"] == {"drop": ["ALL"]}
    assert pod["automountServiceAccountToken"] is False
    assert pod["enableServiceLinks"] is False
    container = chart.container(objects)
    sleep_s = int(container["lifecycle"]["preStop"]["exec"]["command"][-1])
    wait_s = int(chart.properties(objects)["ottla.shutdown.wait.ms"]) / 1000
    assert wait_s > 0 and pod["terminationGracePeriodSeconds"] >= sleep_s + wait_s + 30
    assert sleep_s < container["livenessProbe"]["terminationGracePeriodSeconds"] < 30, "what hangs would stay as long"


def test_budget_of_disruption_only_with_several():
    assert ("PodDisruptionBudget", "ottla") not in chart.render({"replicas": 1})
    three = chart.render({"replicas": 3})
    budget = three["PodDisruptionBudget", "ottla"]["spec"]
    assert budget["maxUnavailable"] == 1
    assert budget["unhealthyPodEvictionPolicy"] == "IfHealthyBudget", "a voter that lags is not ready, and needed"


def test_three_brokers_know_each_other():
    objects = chart.render({"replicas": 3, "externalAccess": EXTERNAL})
    files = [chart.properties(objects, index) for index in range(3)]
    voters = ",".join(f"{i}@ottla-{i}.ottla-headless.events.svc.cluster.local:9093" for i in range(3))
    for index, file in enumerate(files):
        assert file["node.id"] == str(index)
        assert file["controller.quorum.voters"] == voters
        assert file["default.replication.factor"] == file["offsets.topic.replication.factor"] == "3"
        assert file["transaction.state.log.replication.factor"] == "3"
        assert file["advertised.listeners"] == (
            f"PLAINTEXT://ottla-{index}.ottla-headless.events.svc.cluster.local:9092,"
            f"EXTERNAL://kafka-{index}.example.com:{31090 + index}"
        )
        service = objects["Service", f"ottla-{index}-external"]["spec"]
        assert service["ports"][0]["nodePort"] == 31090 + index
        assert service["selector"]["statefulset.kubernetes.io/pod-name"] == f"ottla-{index}"
    different = {key for key in files[0] if len({file[key] for file in files}) > 1}
    assert different == {"node.id", "advertised.listeners"}


def test_controllers_of_their_own():
    objects = chart.render({"replicas": 4, "controllers": {"separate": True}})
    voters = ",".join(f"{100 + i}@ottla-controller-{i}.ottla-controller-headless.events.svc.cluster.local:9093" for i in range(3))
    for index in range(4):
        file = chart.properties(objects, index)
        assert (file["process.roles"], file["node.id"], file["controller.quorum.voters"]) == ("broker", str(index), voters)
        assert "CONTROLLER" not in file["listeners"]
    for index in range(3):
        file = chart.properties(objects, index, part="controller")
        assert (file["process.roles"], file["node.id"], file["controller.quorum.voters"]) == ("controller", str(100 + index), voters)
        assert file["listeners"] == "CONTROLLER://0.0.0.0:9093"
        assert file["ottla.memory.bytes"] == str(768 << 20), "of its own limit"
        assert file["ottla.shutdown.wait.ms"] == "60000"
    assert objects["PodDisruptionBudget", "ottla-controller"]["spec"]["maxUnavailable"] == 1


def test_the_first_brokers_are_the_controllers():
    objects = chart.render({"replicas": 6})
    files = [chart.properties(objects, index) for index in range(6)]
    assert [file["process.roles"] for file in files] == ["broker,controller"] * 3 + ["broker"] * 3
    assert {file["controller.quorum.voters"].count("@") for file in files} == {3}


def test_one_more_broker_restarts_nobody():
    def template(replicas):
        return chart.render({"replicas": replicas})["StatefulSet", "ottla"]["spec"]["template"]

    assert template(3) == template(4) == template(9)
    assert template(1) != template(3)


def test_an_invalid_connector_does_not_keep_removed_brokers_registered(tmp_path):
    objects = chart.render_upgrade(tmp_path, chart.installed(5), {"connect": {"enabled": True, "mode": "distributed"}})
    # Helm runs hooks by weight, then by name, and stops at the first failure.
    order = sorted(
        (int(found["metadata"]["annotations"].get("helm.sh/hook-weight", 0)), name)
        for (kind, name), found in objects.items()
        if kind == "Job" and "post-upgrade" in found["metadata"]["annotations"]["helm.sh/hook"]
    )
    assert [name for _, name in order] == ["ottla-forget", "ottla-connectors"]


def test_brokers_are_emptied_before_they_go(tmp_path):
    installed = chart.installed(5, size="20480Mi")
    objects = chart.render_upgrade(tmp_path, installed, {"priorityClassName": "high", "podLabels": {"team": "payments"}})
    check(objects)
    address = ["--bootstrap-server", "ottla.events.svc.cluster.local:9092", "3", "4"]
    for name, hook, words in [
        ("ottla-drain", "pre-upgrade", ["broker", "drain", "--all-or-nothing"]),
        ("ottla-forget", "post-upgrade", ["broker", "forget"]),
    ]:
        job = objects["Job", name]
        assert job["metadata"]["annotations"]["helm.sh/hook"] == hook
        (container,) = job["spec"]["template"]["spec"]["containers"]
        assert container["args"] == words + address
        assert job["spec"]["template"]["spec"]["priorityClassName"] == "high"
        labels = job["spec"]["template"]["metadata"]["labels"]
        assert labels["team"] == "payments"
        peers = [peer for rule in objects["NetworkPolicy", "ottla"]["spec"]["ingress"] for peer in rule.get("from", [])]
        assert any(selects(peer["podSelector"], labels) for peer in peers)
    for replicas in (5, 6):
        assert not [kind for kind, _ in chart.render_upgrade(tmp_path, installed, {"replicas": replicas}) if kind == "Job"]


def test_clients_outside_come_from_where_they_are_said_to():
    """Otherwise pods that networkPolicy.clients keeps out get in by the other port."""
    policy = chart.render({"externalAccess": EXTERNAL})["NetworkPolicy", "ottla"]["spec"]
    (rule,) = [rule for rule in policy["ingress"] if {"port": "external"} in rule["ports"]]
    assert rule == {"ports": [{"port": "external"}], "from": [{"ipBlock": {"cidr": "10.0.0.0/8"}}]}


def test_external_load_balancers():
    values = VALUES["external-loadbalancer"] | {"replicas": 3}
    objects = chart.render(values)
    service = objects["Service", "ottla-2-external"]
    assert service["metadata"]["annotations"] == {"external-dns.alpha.kubernetes.io/hostname": "kafka-2.example.com"}
    assert service["spec"]["loadBalancerSourceRanges"] == ["10.0.0.0/8"]
    assert chart.properties(objects, 2)["advertised.listeners"].endswith(",EXTERNAL://kafka-2.example.com:9094")


@pytest.mark.parametrize(
    "limit, percent, bytes_", [("2Gi", 75, 1610612736), ("4000M", 50, 2000000000), ("1Ti", 80, 879609302220), (3 << 30, 75, 2415919104)]
)
def test_memory_budget(limit, percent, bytes_):
    objects = chart.render({"resources": {"limits": {"memory": limit}}, "memory": {"budgetPercent": percent}})
    assert chart.properties(objects)["ottla.memory.bytes"] == str(bytes_)


def test_a_new_config_rolls_the_pods():
    def checksum(values=None):
        return chart.render(values)["StatefulSet", "ottla"]["metadata"]["annotations"]["checksum/template"]

    assert checksum() == checksum()
    assert checksum() != checksum({"config": {"num.partitions": 2}})


def test_values_become_properties():
    config = {
        "num.partitions": 1_000_000,  # a float in helm's hands
        "log.retention.bytes": "9223372036854775807",
        "auto.create.topics.enable": False,
        "log.cleaner.min.cleanable.ratio": 0.25,
        "default.replication.factor": 1,
    }
    found = chart.properties(chart.render({"config": config}))
    assert {key: found[key] for key in config} == {
        "num.partitions": "1000000",
        "log.retention.bytes": "9223372036854775807",
        "auto.create.topics.enable": "false",
        "log.cleaner.min.cleanable.ratio": "0.25",
        "default.replication.factor": "1",
    }


@pytest.mark.parametrize("name", ["LeaderSelector", "RackAwareReplicaSelector"])
def test_keys_of_which_some_values_are_built(name):
    selector = f"org.apache.kafka.common.replica.{name}"
    found = chart.properties(chart.render({"config": {"replica.selector.class": selector}}))
    assert found["replica.selector.class"] == selector


def test_secrets_are_referred_to():
    objects = chart.render({"configFromSecrets": {"log.retention.hours": {"name": "kept", "key": "hours"}}})
    variable = {v["name"]: v for v in chart.container(objects)["env"]}["KAFKA_LOG_RETENTION_HOURS"]
    assert variable["valueFrom"] == {"secretKeyRef": {"name": "kept", "key": "hours"}}


def test_scraped_metrics_have_the_labels_of_rules_and_dashboards():
    objects = chart.render({"monitoring": MONITORING, "connect": VALUES["connect"]["connect"]})
    for job in ("ottla", "ottla-connect"):
        (endpoint,) = objects["ServiceMonitor", job]["spec"]["endpoints"]
        labels = {found["targetLabel"]: found.get("replacement", found.get("sourceLabels")) for found in endpoint["relabelings"]}
        assert labels == {"job": job, "ottla_cluster": "events/ottla", "instance": ["__meta_kubernetes_pod_name"]}


def test_notes_say_where_and_how():
    text = chart.notes({"externalAccess": EXTERNAL})
    assert "ottla.events.svc.cluster.local:9092" in text
    assert "kafka-0.example.com:31090" in text
    assert "ottla topic produce greetings" in text and "ottla topic consume greetings" in text


def test_notes_tell_of_topics_with_one_copy(tmp_path):
    told = "Topics from before keep their one copy"
    assert told in chart.notes(chart=chart.beside(tmp_path, chart.installed(1, voters=1)))
    assert told not in chart.notes(chart=chart.beside(tmp_path, chart.installed(3)))
    assert told not in chart.notes()


def test_lint():
    chart.helm("lint", "--strict", str(chart.CHART))


def test_the_inter_broker_port_is_private_and_reached_in_steps(tmp_path):
    objects = chart.render({"interBroker": {"listener": "dedicated"}})
    check(objects)
    file = chart.properties(objects)
    assert file["inter.broker.listener.name"] == "INTERNAL" and "ottla.peer.extra.listeners" not in file
    (rule,) = [r for r in objects["NetworkPolicy", "ottla"]["spec"]["ingress"] if {"port": "internal"} in r["ports"]]
    assert rule["from"] == [{"podSelector": objects["NetworkPolicy", "ottla"]["spec"]["podSelector"]}]
    added = chart.render_upgrade(tmp_path, chart.installed(3), {"interBroker": {"listener": "add"}})
    assert chart.properties(added)["inter.broker.listener.name"] == "PLAINTEXT"
    with pytest.raises(chart.Refused, match="one step at a time"):
        chart.render_upgrade(tmp_path, chart.installed(3), {"interBroker": {"listener": "dedicated"}})
