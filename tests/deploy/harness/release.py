"""What an operator does with helm and kubectl, on the node of node.py."""

import base64
import json
from typing import Any

import yaml

from harness import chart
from harness.cluster import DOMAIN
from harness.node import Node
from harness.ports import wait_for

WAIT_S = 600
Values = dict[str, Any]
SMALL = {"resources": {"requests": {"cpu": "50m", "memory": "256Mi"}}}
NO_METADATA = {"extraEnv": [{"name": "AWS_EC2_METADATA_DISABLED", "value": "true"}]}
# All pods fit on a small machine, and none pulls an image.
FITS: Values = SMALL | {"image": {"pullPolicy": "Never"}, "controllers": SMALL, "connect": SMALL}
BASE: Values = FITS | NO_METADATA | {"connect": SMALL | NO_METADATA, "console": NO_METADATA}
OWN = "--selector=app.kubernetes.io/instance=ottla"


def merged(first: Values, second: Values) -> Values:
    both = [key for key in first.keys() & second.keys() if isinstance(first[key], dict) and second[key]]
    return first | second | {key: merged(first[key], second[key]) for key in both}


class Release:
    def __init__(self, node: Node) -> None:
        self.node, self.bootstrap = node, f"ottla.{DOMAIN}:9092"

    def begin(self, values: Values | None = None, *options: str) -> str:
        """Installs or upgrades, without waiting for the pods. Returns the notes."""
        words = ["upgrade", "--install", "ottla", chart.CHART, f"--timeout={WAIT_S}s", *options]
        return self.node.helm(*words, values=merged(BASE, values or {}))

    def upgrade(self, values: Values | None = None, *options: str) -> str:
        notes = self.begin(values, *options)
        self.wait()
        return notes

    install = upgrade

    def manifests(self, values: Values) -> str:
        return self.node.helm("template", "ottla", chart.CHART, "--skip-tests", values=merged(BASE, values))

    def apply(self, values: Values) -> None:
        """`helm template | kubectl apply`, without waiting for the pods."""
        self.node.kubectl("apply", "--filename=-", data=self.manifests(values))

    def delete(self, values: Values) -> None:
        """`helm template | kubectl delete`."""
        manifests = [found for found in yaml.safe_load_all(self.manifests(values)) if found]
        self.node.kubectl("delete", "--ignore-not-found", "--filename=-", data=yaml.safe_dump_all(manifests))
        wait_for("no pod", lambda: not self.pods(), WAIT_S)

    def uninstall(self) -> None:
        self.node.helm("uninstall", "ottla")
        wait_for("no pod", lambda: not self.pods(), WAIT_S)

    def is_rolled_out(self) -> bool:
        for found in self.node.get("statefulsets,jobs")["items"]:
            status = found["status"]
            if found["kind"] == "Job":
                if not status.get("conditions"):
                    return False
                continue
            counts = {status.get(f"{kind}Replicas", 0) for kind in ("ready", "available", "updated")}
            is_current = status.get("observedGeneration") == found["metadata"]["generation"]
            if not is_current or counts | {status["replicas"]} != {found["spec"]["replicas"]}:
                return False
        return True

    def wait(self) -> None:
        wait_for("a rollout", self.is_rolled_out, WAIT_S, pause_s=3)

    def _pods(self) -> list[Values]:
        """Without those of jobs and of `helm test`."""
        return list(self.node.get("pods", "--selector=app.kubernetes.io/name!=ottla-admin")["items"])

    def pods(self) -> dict[str, str]:
        """The uids by name."""
        return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in self._pods()}

    def delete_pods(self, *names: str) -> None:
        """kubectl's own wait can miss the deletion, and then waits for the replacement, which has the same name."""
        uids = {uid for name, uid in self.pods().items() if name in names}
        self.node.kubectl("delete", "pod", *names, "--ignore-not-found", "--wait=false")
        wait_for("the pods' deletion", lambda: uids.isdisjoint(self.pods().values()), 120)

    def _statuses(self, key: str = "containerStatuses") -> dict[str, Values]:
        return {pod["metadata"]["name"]: pod["status"][key][0] for pod in self._pods() if key in pod["status"]}

    def ready(self) -> set[str]:
        return {name for name, status in self._statuses().items() if status["ready"]}

    def without_image(self) -> set[str]:
        statuses = self._statuses("initContainerStatuses").items()
        return {name for name, status in statuses if "ErrImageNeverPull" in json.dumps(status["state"])}

    def restarts(self) -> dict[str, int]:
        return {name: status["restartCount"] for name, status in self._statuses().items()}

    def log(self, name: str) -> str:
        return self.node.kubectl("logs", name).stdout

    def secret(self, name: str, key: str) -> str:
        return base64.b64decode(self.node.get("secret", name)["data"][key]).decode()

    def login(self, user: str = "admin", password: str = "") -> dict[str, str]:
        """librdkafka's settings."""
        return {
            "security.protocol": "SASL_SSL",
            "sasl.mechanism": "SCRAM-SHA-512",
            "sasl.username": user,
            "sasl.password": password or self.secret("ottla-passwords", "admin-password"),
            "ssl.ca.pem": self.secret("ottla-tls", "ca.crt"),
        }

    def ottla(self, *words: object, data: str = "") -> str:
        """The command in the first broker's pod."""
        return self.node.kubectl("exec", "--stdin", "ottla-0", "--", "ottla", *words, data=data).stdout

    def report(self, *words: str) -> Any:
        return json.loads(self.ottla(*words, "--json"))

    def registered(self) -> set[int]:
        """The brokers that the cluster knows, running or not."""
        done = self.node.kubectl("exec", "ottla-0", "--", "ottla", "cluster", "health", "--json", check=False)
        return {broker["id"] for broker in json.loads(done.stdout).get("brokers", [])}

    def volumes(self) -> dict[str, str]:
        """The volumes by claim."""
        return {claim["metadata"]["name"]: claim["spec"].get("volumeName") for claim in self.node.get("pvc")["items"]}

    def capacities(self) -> set[str]:
        return {claim["status"]["capacity"]["storage"] for claim in self.node.get("pvc")["items"]}

    def follow(self, command: str) -> None:
        """Runs a command of the manual."""
        self.node.run("bash", "-o", "pipefail", "-c", command)

    def holders(self, topic: str | None = None) -> set[int]:
        partitions = self.node.partitions(self.bootstrap, topic)
        return {replica["id"] for partition in partitions for replica in partition["replicas"]}

    def is_whole(self) -> bool:
        partitions = self.node.partitions(self.bootstrap)
        return bool(partitions) and all(len(p["isrs"]) == len(p["replicas"]) for p in partitions)

    def produce(self, topic: str, *values: str) -> None:
        self.ottla("topic", "produce", topic, data="".join(f"{value}\n" for value in values))

    def records(self, topic: str) -> list[str]:
        return sorted(self.ottla("topic", "consume", topic).splitlines())

    def describe(self) -> str:
        """For a failed test."""
        commands = [("get", "pods,jobs,pvc"), ("get", "events"), ("logs", OWN, "--prefix", "--tail=30")]
        return "\n".join(self.node.kubectl(*words, check=False).stdout[-12_000:] for words in commands)
