"""Stand-ins for a storage driver and a network plugin on the node of node_init.py."""

import http.client
import json
import shutil
import ssl
import subprocess
import traceback
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Object = dict[str, Any]
VOLUMES = Path("/var/lib/volumes")


def selects(selector: Object, pod: Object) -> bool:
    labels = pod["metadata"].get("labels", {})
    terms = [
        {"key": key, "operator": "In", "values": [value]} for key, value in selector.get("matchLabels", {}).items()
    ]
    terms += selector.get("matchExpressions", [])
    assert all(term["operator"] == "In" for term in terms)
    return all(labels.get(term["key"]) in term["values"] for term in terms)


def allowed(rule: Object, direction: str, pod: Object, pods: list[Object]) -> Iterator[str]:
    """The nftables matches of one rule of a NetworkPolicy for `pod`. All pods are in one namespace."""
    key, field = ("from", "saddr") if direction == "ingress" else ("to", "daddr")
    addresses = []
    for peer in rule.get(key) or [{"ipBlock": {"cidr": "0.0.0.0/0"}}]:
        others = [other["status"]["podIP"] for other in pods if selects(peer.get("podSelector", {}), other)]
        addresses += [peer["ipBlock"]["cidr"]] if "ipBlock" in peer else others
    numbers = {
        port["name"]: port["containerPort"] for one in pod["spec"]["containers"] for port in one.get("ports", [])
    }
    for port in rule["ports"]:
        if isinstance(number := numbers.get(port["port"], port["port"]), int):
            yield from (f"ip {field} {address} {port['protocol'].lower()} dport {number}" for address in addresses)


class Plugins:
    def __init__(self, token: str, environment: dict[str, str]) -> None:
        self.token, self.environment, self.rules = token, environment, ""
        trust = ssl.create_default_context(cafile="/run/api/apiserver.crt")
        trust.check_hostname = False
        self.connection = http.client.HTTPSConnection("127.0.0.1", 6443, timeout=60, context=trust)
        for name, is_default in (("disk", True), ("fixed", False)):
            default = {"storageclass.kubernetes.io/is-default-class": str(is_default).lower()}
            storage_class = {"metadata": {"name": name, "annotations": default}, "provisioner": "tests/disk"}
            self.call(
                "POST", "apis/storage.k8s.io/v1/storageclasses", storage_class | {"allowVolumeExpansion": is_default}
            )

    def call(self, verb: str, path: str, body: Object | None = None) -> Any:
        kind = "application/merge-patch+json" if verb == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        self.connection.request(verb, f"/{path}", json.dumps(body) if body else None, headers)
        response = self.connection.getresponse()
        text = response.read()
        if response.status >= 300:
            raise OSError(f"{verb} {path}: {text!r}")
        return json.loads(text)

    def reconcile(self) -> None:
        try:
            self.provide_volumes()
            self.enforce_policies()
        except OSError, http.client.HTTPException:
            traceback.print_exc()
            self.connection.close()

    def provide_volumes(self) -> None:
        volumes = {
            volume["metadata"]["name"]: volume for volume in self.call("GET", "api/v1/persistentvolumes")["items"]
        }
        for claim in self.call("GET", "api/v1/persistentvolumeclaims")["items"]:
            metadata, size = claim["metadata"], claim["spec"]["resources"]["requests"]
            if (uid := metadata["uid"]) not in volumes:
                (VOLUMES / uid / "lost+found").mkdir(0o700, parents=True, exist_ok=True)
                anywhere = {
                    "nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/os", "operator": "Exists"}]}]
                }
                spec = {key: claim["spec"][key] for key in ("accessModes", "storageClassName")}
                spec |= {
                    "capacity": size,
                    "local": {"path": str(VOLUMES / uid)},
                    "nodeAffinity": {"required": anywhere},
                }
                spec["claimRef"] = {key: metadata[key] for key in ("namespace", "name", "uid")}
                self.call("POST", "api/v1/persistentvolumes", {"metadata": {"name": uid}, "spec": spec})
            elif claim["status"].get("capacity", size) != size:
                path = f"api/v1/namespaces/{metadata['namespace']}/persistentvolumeclaims/{metadata['name']}/status"
                self.call("PATCH", path, {"status": {"capacity": size}})
        for name, volume in volumes.items():
            if volume["status"].get("phase") == "Released":
                shutil.rmtree(VOLUMES / name, ignore_errors=True)
                self.call("DELETE", f"api/v1/persistentvolumes/{name}")

    def enforce_policies(self) -> None:
        """Traffic between pods, and from pods to the node, passes the chains `egress` and `ingress`."""
        pods = self.call("GET", "api/v1/pods?fieldSelector=status.phase!=Succeeded,status.phase!=Failed")["items"]
        pods = [pod for pod in pods if "podIP" in pod["status"]]
        policies = [policy["spec"] for policy in self.call("GET", "apis/networking.k8s.io/v1/networkpolicies")["items"]]
        lines = ["table ip policies", "flush table ip policies"]
        for direction, field in (("egress", "saddr"), ("ingress", "daddr")):
            lines.append(f"add chain ip policies check_{direction}")
            for pod in pods:
                own = [p for p in policies if direction.title() in p["policyTypes"] and selects(p["podSelector"], pod)]
                start = f"add rule ip policies check_{direction} ip {field} {pod['status']['podIP']}"
                rules = [rule for policy in own for rule in policy.get(direction, [])]
                lines += [f"{start} {match} return" for rule in rules for match in allowed(rule, direction, pod, pods)]
                lines += [f"{start} drop"] if own else []
        for hook in ("forward", "input"):
            # After kube-proxy has translated the addresses of Services.
            lines.append(f"add chain ip policies on_{hook} {{ type filter hook {hook} priority 10; }}")
            steps = ("ct state established,related accept", "jump check_egress", "jump check_ingress")
            lines += [f"add rule ip policies on_{hook} {step}" for step in steps]
        if (rules_text := "\n".join(lines)) != self.rules:
            subprocess.run(["nft", "--file", "-"], input=rules_text, text=True, env=self.environment, check=True)
            self.rules = rules_text
