"""What the chart learns from a real API server about the release that it upgrades. No pod runs: its status is what a node would say."""

import json

import pytest
import test_chart
import test_conventions
import test_released_chart
import yaml

from harness import chart
from harness.kubernetes import Kubernetes
from harness.ports import wait_for

pytestmark = [pytest.mark.kubernetes, pytest.mark.xdist_group("installed")]

PODS = f"/api/v1/namespaces/{chart.NAMESPACE}/pods"
STATEFUL_SET = f"/apis/apps/v1/namespaces/{chart.NAMESPACE}/statefulsets/ottla"
CHANGED = {"config": {"log.retention.hours": 24}}


@pytest.fixture(scope="module")
def kubernetes(tmp_path_factory):
    kubernetes = Kubernetes(tmp_path_factory.mktemp("kubernetes"))
    try:
        kubernetes.start()
        yield kubernetes
    finally:
        kubernetes.stop()


@pytest.mark.parametrize("parts", test_chart.ALONE, ids=lambda parts: "+".join(parts) or "default")
def test_the_api_server_takes_every_object(kubernetes, parts):
    objects = chart.render(test_chart.merged(parts), "--skip-tests").values()
    known = [found for found in objects if found["kind"] not in test_chart.OPERATOR_KINDS]
    kubernetes.kubectl("apply", "--dry-run=server", "--validate=strict", "-f", "-", data=yaml.safe_dump_all(known))


@pytest.mark.parametrize("name", ["ottla", "no", "v1.2"])
def test_the_api_server_takes_all_pod_settings(kubernetes, name):
    objects = chart.render(test_conventions.EVERYTHING, "--skip-tests", release=name).values()
    kubernetes.kubectl("apply", "--dry-run=server", "--validate=strict", "-f", "-", data=yaml.safe_dump_all(objects))


def test_the_api_server_refuses_what_schemas_do_not(kubernetes):
    (service,) = [found for (kind, name), found in chart.render().items() if (kind, name) == ("Service", "ottla")]
    service["spec"]["ports"][0]["targetPort"] = "-"
    done = kubernetes.kubectl("apply", "--dry-run=server", "--validate=strict", "-f", "-", data=yaml.safe_dump(service), check=False)
    assert done.returncode != 0 and "targetPort" in done.stderr


def say_ready(kubernetes, index):
    status = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
    kubernetes.kubectl("patch", "pod", f"ottla-{index}", "--subresource=status", "-p", json.dumps({"status": status}))


def test_an_upgrade_beside_what_runs(kubernetes):
    def upgrade(values):
        kubernetes.helm("upgrade", "ottla", str(chart.CHART), values=values)

    kubernetes.helm("install", "ottla", str(chart.CHART))
    wait_for("pods", lambda: len(kubernetes.call("GET", PODS)["items"]) == 3)
    for values, message in [
        ({"persistence": {"size": "30Gi"}}, "persistence.size: the volumes .* .20Gi."),
        ({"persistence": {"storageClass": "fast"}}, "persistence.storageClass: the volumes"),
        ({"ports": {"kafka": 9095}}, "ports.kafka: .* .9092."),
        ({"ports": {"controller": 9095}}, "ports.controller: .* .9093."),
        ({"clusterDomain": "example.com"}, "clusterDomain: "),
        ({"controllers": {"separate": True}}, "controllers.separate: "),
        ({"persistence": {"enabled": False}}, "persistence.enabled: "),
    ]:
        with pytest.raises(chart.Refused, match=message):
            upgrade(values)
    for index in (0, 1):
        say_ready(kubernetes, index)
    wait_for("two ready pods", lambda: kubernetes.call("GET", STATEFUL_SET)["status"].get("readyReplicas") == 2)
    with pytest.raises(chart.Refused, match="repair: 2 of 3 pods of ottla are ready"):
        upgrade(CHANGED)
    upgrade({"replicas": 4})
    upgrade(CHANGED | {"replicas": 4, "repair": True})


@pytest.mark.parametrize("name", test_released_chart.VALUES)
def test_the_released_chart_upgrades_in_place(kubernetes, name):
    values = test_released_chart.VALUES[name]

    def uids():
        found = kubernetes.kubectl("get", "statefulsets,deployments,services", "-l", f"app.kubernetes.io/instance={name}", "-o", "json")
        return {item["metadata"]["uid"] for item in json.loads(found.stdout)["items"]}

    kubernetes.helm("install", name, str(chart.RELEASED), values=values)
    before = uids()
    kubernetes.helm("upgrade", name, str(chart.CHART), "--reuse-values")
    kubernetes.helm("rollback", name, "1")
    kubernetes.helm("upgrade", name, str(chart.CHART), values=values)
    kubernetes.helm("upgrade", name, str(chart.CHART), values=values | {"commonLabels": {"team": "fraud"}})
    assert before and uids() >= before


@pytest.mark.parametrize(
    "persistence", [{"size": "1.1Gi"}, {"size": 2e10}, {"storageClass": "-"}, {"enabled": False}], ids=str
)
def test_volumes_are_unchanged_in_the_api_servers_notation(kubernetes, persistence):
    values = {"persistence": persistence}
    kubernetes.helm("install", "volumes", str(chart.CHART), values=values)
    try:
        kubernetes.helm("upgrade", "volumes", str(chart.CHART), values=values | CHANGED)
        with pytest.raises(chart.Refused, match="persistence"):
            kubernetes.helm("upgrade", "volumes", str(chart.CHART), values={"persistence": {"size": "1Ti"}})
    finally:
        kubernetes.helm("uninstall", "volumes")


class Secured:
    """A secured release with workers and the registry."""

    def __init__(self, kubernetes, name, **security):
        self.kubernetes, self.name, self.security = kubernetes, name, security

    def apply(self, **security):
        """Installs or upgrades. Returns whether the services have ACLs, and whether Helm warns that they have none."""
        values = {"fullnameOverride": self.name, "replicas": 1, "registry": {"enabled": True}}
        values["connect"] = {"enabled": True, "mode": "distributed"}
        values["security"] = {"enabled": True} | self.security | security
        notes = self.kubernetes.helm("upgrade", "--install", self.name, str(chart.CHART), "--no-hooks", values=values)
        files = self.kubernetes.kubectl("get", "configmaps", self.name, f"{self.name}-connect", "-o", "json").stdout
        return {0: False, 2: True}[files.count("ottla.rest.acls.enable=true")], "WARNING: ACLs do not apply" in notes

    def reinstall(self, **security):
        self.kubernetes.helm("uninstall", self.name)
        return self.apply(**security)

    def lose_record(self):
        self.kubernetes.helm("uninstall", self.name)
        self.kubernetes.kubectl("delete", "configmap", f"{self.name}-access")


ON, OFF, OFF_WITH_WARNING = (True, False), (False, False), (False, True)


def test_a_reinstall_keeps_service_acls_on(kubernetes):
    release = Secured(kubernetes, "new")
    assert [release.apply(), release.reinstall(), release.apply()] == [ON] * 3
    assert release.reinstall(existingSecret="new-passwords") == ON
    release.lose_record()
    assert release.apply(existingSecret="new-passwords") == OFF_WITH_WARNING
    release.lose_record()
    assert release.apply() == ON


def test_a_release_from_before_service_acls_keeps_them_off_and_warns(kubernetes):
    release = Secured(kubernetes, "old")
    # This leaves the same entries as a chart without the value.
    assert release.apply(serviceAcls=False) == OFF
    assert [release.apply(), release.reinstall(), release.apply()] == [OFF_WITH_WARNING] * 3
    assert [release.apply(serviceAcls=True), release.reinstall()] == [ON] * 2
    assert [release.apply(serviceAcls=False), release.reinstall()] == [OFF, ON]


def test_a_reinstall_leaves_no_removed_user_on_the_volumes(kubernetes):
    release = Secured(kubernetes, "users")
    release.apply(users={"shop": {}})
    claim = f"/api/v1/namespaces/{chart.NAMESPACE}/persistentvolumeclaims/data-users-0"
    wait_for("the claim", lambda: kubernetes.get(claim))
    with pytest.raises(chart.Refused, match=r"security\.users\.shop: the user would keep its access"):
        release.reinstall()
    kubernetes.call("DELETE", claim)
    assert release.apply() == ON


def test_a_reinstall_with_fewer_brokers_than_volumes_is_refused(kubernetes):
    def install(**values):
        kubernetes.helm("install", "fewer", str(chart.CHART), values={"fullnameOverride": "fewer"} | values)

    claims = f"/api/v1/namespaces/{chart.NAMESPACE}/persistentvolumeclaims"
    install(replicas=5)
    wait_for("the claims", lambda: kubernetes.get(f"{claims}/data-fewer-4"))
    kubernetes.helm("uninstall", "fewer")
    with pytest.raises(chart.Refused, match="replicas: the kept volumes hold the data of 5 brokers"):
        install(replicas=3)
    install(replicas=5, maintenance=True)
    with pytest.raises(chart.Refused, match="replicas: the kept volumes hold the data of 5 brokers"):
        kubernetes.helm("upgrade", "fewer", str(chart.CHART), "--reuse-values", "--set=replicas=3,maintenance=false")
    kubernetes.helm("upgrade", "fewer", str(chart.CHART), "--reuse-values", "--set=maintenance=false")
    # The volumes of brokers that were removed before the uninstall do not count.
    kubernetes.helm("upgrade", "fewer", str(chart.CHART), "--reuse-values", "--set=replicas=4", "--no-hooks")
    kubernetes.helm("uninstall", "fewer")
    install(replicas=4)
    kubernetes.helm("uninstall", "fewer")
    kubernetes.call("DELETE", f"{claims}/data-fewer-3")
    install(replicas=3)


def test_secrets_that_were_generated_without_a_cluster_are_never_replaced(kubernetes):
    def apply():
        objects = chart.render({"fullnameOverride": "piped", "security": {"enabled": True}}, release="piped").values()
        secrets = [found for found in objects if found["kind"] == "Secret"]
        return kubernetes.kubectl("apply", "-f", "-", data=yaml.safe_dump_all(secrets), check=False)

    def secrets(name):
        found = kubernetes.kubectl("get", "secrets", "-l", f"app.kubernetes.io/instance={name}", "-o", "json")
        return json.loads(found.stdout)["items"]

    assert apply().returncode == 0
    first = secrets("piped")
    assert apply().stderr.count("field is immutable") == len(first) == 3
    assert secrets("piped") == first
    kubernetes.helm("install", "helm", str(chart.CHART), values={"security": {"enabled": True}})
    assert [secret.get("immutable") for secret in secrets("helm")] == [None] * 3
