"""Wrong values are refused, by name, before anything is installed."""

import subprocess
import sys

import pytest

from harness import chart, tools

SINK = {"connector.class": "S3SinkConnector"}
# (values, what helm says)
WRONG = [
    ({"replicas": 2}, "replicas: two brokers keep only one copy of the data"),
    ({"controllers": {"replicas": 2}}, "'/controllers/replicas'"),
    ({"controllers": {"replicas": 1}}, "controllers.replicas: a broker that is the only controller cannot form a cluster"),
    ({"controllers": {"replicas": 5}}, "controllers.replicas: 5 controllers are more than the 3 brokers"),
    ({"controllers": {"resources": {"limits": {"memory": "128Mi"}}, "separate": True}}, "controllers.resources.limits.memory: 75% of it is"),
    ({"replicas": 1, "config": {"default.replication.factor": 3}}, "config.default.replication.factor: 3 copies need at least as many brokers"),
    ({"maintenance": "yes"}, "'/maintenance'"),
    ({"maintenance": True, "persistence": {"enabled": False}}, "maintenance: without persistence"),
    ({"replicas": 0}, "'/replicas'"),
    ({"replcas": 1}, "'replcas' not allowed"),
    ({"config": {"num.partitons": 3}}, "'num.partitons' not allowed"),
    ({"config": {"num.partitions": "many"}}, "'/config/num.partitions': got string, want integer"),
    ({"config": {"num.partitions": 0}}, "'/config/num.partitions': minimum"),
    ({"config": {"compression.type": "rar"}}, "'/config/compression.type'"),
    ({"config": {"log.retention.bytes": 1 << 62}}, "config.log.retention.bytes: put a number this large in quotes"),
    ({"config": {"log.cleanup.policy": "a\nb"}}, "config.log.cleanup.policy: the value must be a single line"),
    ({"config": {"delegation.token.secret.key": "x"}}, "'delegation.token.secret.key' not allowed"),
    ({"security": {"users": {"shop": {}}}}, "security.enabled: security.migration and security.users have no effect"),
    ({"security": {"enabled": True, "users": {"admin": {}}}}, "security.users.admin: the chart creates this user"),
    ({"security": {"enabled": True, "httpUsers": "ldap"}}, "'/security/httpUsers'"),
    ({"security": {"users": {"a": {"acls": [{"topic": "t", "operations": ["Reed"]}]}}}}, "'/security/users/a/acls/0/operations/0'"),
    ({"security": {"users": {"a": {"acls": [{"operations": ["Read"]}]}}}}, "missing property 'topic'"),
    ({"security": {"tls": {"existingSecret": "a", "issuerRef": {"name": "b"}}}}, "security.tls: set issuerRef or existingSecret"),
    ({"config": {"node.id": 4}}, "config.node.id: the chart sets it, from the pod's number"),
    ({"config": {"log.dirs": "/data"}}, "config.log.dirs: the chart sets it, from persistence"),
    ({"configFromSecrets": {"node.id": {"name": "s", "key": "k"}}}, "config.node.id: the chart sets it"),
    ({"configFromSecrets": {"num.partitions": {"name": "s"}}}, "missing property 'key'"),
    ({"resources": {"limits": {"memory": "256Mi"}}}, "resources.limits.memory: 75% of it is 201326592 bytes"),
    ({"resources": {"limits": {"memory": "2GB"}}}, "'/resources/limits/memory'"),
    ({"resources": {"limits": {"memory": None}}}, "resources.limits.memory: Ottla's memory budget is a share of it"),
    ({"memory": {"budgetPercent": 100}}, "'/memory/budgetPercent'"),
    ({"persistence": {"size": "big"}}, "'/persistence/size'"),
    ({"persistence": {"whenDeleted": "delete"}}, "'/persistence/whenDeleted'"),
    ({"tieredStorage": {"enabled": True}}, "tieredStorage.bucket: name the bucket"),
    ({"tieredStorage": {"bucket": "s3://history"}}, "'/tieredStorage/bucket'"),
    ({"tieredStorage": {"endpoint": "minio:9000"}}, "'/tieredStorage/endpoint'"),
    ({"tieredStorage": {"prefix": "a//b"}}, "'/tieredStorage/prefix'"),
    ({"tieredStorage": {"adoptedClusters": ["only-the-cluster-id"]}}, "'/tieredStorage/adoptedClusters/0'"),
    (
        {"tieredStorage": {"enabled": True, "bucket": "a"}, "config": {"remote.log.storage.system.enable": False}},
        "config.remote.log.storage.system.enable: remove it, because tieredStorage configures the bucket",
    ),
    ({"ports": {"metrics": 9092}}, "ports: all ports must be different"),
    ({"ports": {"kafka": 80}}, "'/ports/kafka'"),
    ({"externalAccess": {"enabled": True}}, "externalAccess.host: set the name or address"),
    ({"externalAccess": {"enabled": True, "host": "a"}}, "externalAccess.sourceRanges: list the address ranges of the clients"),
    ({"externalAccess": {"sourceRanges": ["everybody"]}}, "'/externalAccess/sourceRanges/0'"),
    (
        {"externalAccess": {"enabled": True, "host": "a", "sourceRanges": ["::/0"], "nodePort": 32767}},
        "externalAccess.nodePort: the last broker would have 32769",
    ),
    ({"externalAccess": {"type": "Ingress"}}, "'/externalAccess/type'"),
    ({"externalAccess": {"host": "kafka-{number}.example.com"}}, "'/externalAccess/host'"),
    ({"spread": {"nodes": "maybe"}}, "'/spread/nodes'"),
    ({"image": {"digest": "sha256:abc"}}, "'/image/digest'"),
    ({"shutdown": {"graceSeconds": 10}}, "'/shutdown/graceSeconds'"),
    ({"shutdown": {"waitSeconds": -1}}, "'/shutdown/waitSeconds'"),
    ({"config": {"ottla.shutdown.wait.ms": 5}}, "config.ottla.shutdown.wait.ms: the chart sets it, from shutdown.waitSeconds"),
    ({"config": {"ottla.connect.config": "/x"}}, "config.ottla.connect.config: the chart does not run connectors in broker pods"),
    ({"config": {"replica.selector.class": "com.example.Nearest"}}, "'/config/replica.selector.class'"),
    ({"connect": {"enabled": True}}, "connect.connectors: no connectors are configured"),
    ({"connect": {"connectors": {"Archive": SINK}}}, "invalid propertyName 'Archive'"),
    ({"connect": {"connectors": {"archive": {}}}}, "missing property 'connector.class'"),
    ({"topics": {"a": {"config": {"retention.ms": "7d"}}}}, "'/topics/a/config/retention.ms'"),
    ({"topics": {"a": {"config": {"retention.msx": 1}}}}, "retention.msx"),
    ({"topics": {"a": {"config": {"cleanup.policy": "compacted"}}}}, "'/topics/a/config/cleanup.policy'"),
    ({"connect": {"connectors": {"archive": {"topics": ["a"]}}}}, "'/connect/connectors/archive/topics'"),
    (
        {"connect": {"enabled": True, "connectors": {"a": SINK | {"flush.size": 1 << 62}}}},
        "connect.connectors.a.flush.size: put a number this large in quotes",
    ),
    (
        {"connect": {"enabled": True, "connectors": {"a": SINK}, "config": {"listeners": "x"}}},
        "connect.config.listeners: the chart sets it, from connect.port",
    ),
    (
        {"connect": {"enabled": True, "connectors": {"a": SINK}, "replicas": 5, "autoscaling": {"enabled": True}}},
        "connect.autoscaling.maxReplicas: must be at least connect.replicas",
    ),
    ({"connect": {"autoscaling": {"lagRecords": 0}}}, "'/connect/autoscaling/lagRecords'"),
    ({"connect": {"secretVariables": {"A-B": {"name": "s", "key": "k"}}}}, "invalid propertyName 'A-B'"),
    ({"extraEnvs": []}, "'extraEnvs' not allowed"),
    ({"connect": {"afinity": {}}}, "'afinity' not allowed"),
    ({"affinity": {"nodeAfinity": {}}}, "'nodeAfinity' not allowed"),
    ({"extraEnv": [{"name": "A", "valeu": "b"}]}, "'valeu' not allowed"),
    ({"controllers": {"livenessProbe": {"periodSecond": 1}}}, "'periodSecond' not allowed"),
    ({"resources": {"limits": {"memroy": "1Gi"}}}, "invalid propertyName 'memroy'"),
    ({"resources": {"requests": {"memory": "3.5Gi"}}}, "resources.requests.memory: 3.5Gi is above resources.limits.memory (2Gi)"),
    ({"resources": {"limits": {"memory": "2000m"}}}, "resources.limits.memory: 75% of it is 1 bytes"),
    ({"persistence": {"size": "0.0Gi"}}, "'/persistence/size'"),
    ({"image": {"tag": 1.10}}, "image.tag: put it in quotes"),
    ({"image": {"registry": "a.example.com", "repository": "b.example.com/ottla"}}, "image.registry: image.repository already"),
    ({"fullnameOverride": "42"}, "fullnameOverride: a Service name must start with a letter"),
    ({"extraEnv": [{"name": "POD_NAME", "value": "a"}]}, 'extraEnv: the chart already uses the name "POD_NAME"'),
    ({"extraEnv": [{"name": "KAFKA_NODE_ID", "value": 1}]}, "extraEnv: KAFKA_NODE_ID overrides node.id"),
    ({"connect": {"extraEnv": [{"name": "CONNECT_LISTENERS", "value": "a"}]}}, "connect.extraEnv: CONNECT_LISTENERS overrides"),
    ({"extraVolumes": [{"name": "data", "emptyDir": {}}]}, 'extraVolumes: the chart already uses the name "data"'),
    ({"extraVolumeMounts": [{"name": "ca", "mountPath": "/ca"}]}, 'extraVolumeMounts: there is no volume "ca"'),
    (
        {"persistence": {"enabled": False}, "controllers": {"separate": True, "replicas": 1}},
        "controllers.replicas: without persistence",
    ),
    ({"connect": {"mode": "cluster"}}, "'/connect/mode'"),
    (
        {"connect": {"enabled": True, "mode": "distributed", "connectorFiles": [{"name": "a", "key": "b"}]}},
        "connect.connectorFiles: distributed workers read no connector files",
    ),
    (
        {"connect": {"enabled": True, "mode": "distributed", "autoscaling": {"enabled": True}}},
        "connect.autoscaling.groups: list the consumer groups",
    ),
]


@pytest.mark.parametrize("values, message", WRONG, ids=[str(values) for values, _ in WRONG])
def test_refused_by_name(values, message):
    with pytest.raises(chart.Refused) as refused:
        chart.render(values)
    assert message in str(refused.value)


def test_several_load_balancers_need_several_names():
    values = {"replicas": 3, "externalAccess": {"enabled": True, "type": "LoadBalancer", "host": "one.example.com"}}
    with pytest.raises(chart.Refused, match="externalAccess.host: several load balancers need several names"):
        chart.render(values)


# What runs: five brokers, of which the first three are controllers.
FIVE = chart.installed(5)
# (what runs, values, what helm says)
WRONG_UPGRADES = [
    (FIVE, {"replicas": 1}, "replicas: cannot reduce the cluster's 3 controllers"),
    (chart.installed(5, voters=5), {"replicas": 5}, "controllers.replicas: cannot reduce the cluster's 5 controllers"),
    (FIVE, {"controllers": {"separate": True}}, "controllers.separate: cannot be changed after the first install"),
    (FIVE | {"voters": "100@a:9093"}, {}, "controllers.separate: cannot be changed after the first install"),
    (FIVE, {"persistence": {"size": "30Gi"}}, "persistence.size: the volumes of a StatefulSet cannot be changed by an upgrade (20Gi)"),
    (FIVE, {"persistence": {"storageClass": "fast"}}, "persistence.storageClass: the volumes of a StatefulSet cannot be changed by an upgrade (the default class)"),
    (FIVE, {"ports": {"controller": 9095}}, "ports.controller: is part of the brokers' addresses and cannot be changed after the first install (9093)"),
    (FIVE, {"ports": {"kafka": 9095}}, "ports.kafka: is part of the brokers' addresses and cannot be changed after the first install (9092)"),
    (FIVE, {"clusterDomain": "example.com"}, "clusterDomain: is part of the brokers' addresses"),
    (FIVE, {"persistence": {"enabled": False}}, "persistence.enabled: cannot be changed after the first install"),
    (chart.installed(3, size=""), {}, "persistence.enabled: cannot be changed"),
    (chart.installed(5, ready=4), {}, "repair: 4 of 5 pods of ottla are ready, and this upgrade restarts them all"),
]


@pytest.mark.parametrize("installed, values, message", WRONG_UPGRADES, ids=[message for _, _, message in WRONG_UPGRADES])
def test_refused_beside_what_runs(installed, values, message, tmp_path):
    with pytest.raises(chart.Refused) as refused:
        chart.render_upgrade(tmp_path, installed, values)
    assert message in str(refused.value)


def test_an_upgrade_beside_pods_that_are_not_ready(tmp_path):
    """What restarts nobody may go on, and so may what mends them."""
    five = {"replicas": 5}
    template = chart.render()["StatefulSet", "ottla"]["metadata"]["annotations"]["checksum/template"]
    missing = chart.installed(5, ready=4, template=template)
    assert chart.render_upgrade(tmp_path, missing, {"replicas": 6})
    assert chart.render_upgrade(tmp_path, missing, five | {"commonAnnotations": {"owner": "payments"}})
    changed = five | {"image": {"tag": "2"}}
    with pytest.raises(chart.Refused, match="repair: 4 of 5"):
        chart.render_upgrade(tmp_path, missing, changed)
    assert chart.render_upgrade(tmp_path, missing, changed | {"repair": True})
    assert chart.render_upgrade(tmp_path, chart.installed(5, ready=0), changed), "a first install that never came up"


@pytest.mark.parametrize("generator", ["schema", "dashboards"])
def test_what_is_generated_is_current(generator):
    subprocess.run([sys.executable, tools.ROOT / "deploy" / "helm" / generator, "--check"], check=True)
