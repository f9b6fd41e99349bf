"""A real Kubernetes without nodes, on loopback: etcd, kube-apiserver and kube-controller-manager."""

import json
import ssl
import subprocess
import urllib.error
import urllib.request

import yaml
from ports import free_ports

from harness import chart, tools
from harness.ports import wait_for

TOKEN = "only-for-this-test"
# What a release of the chart needs. There are no nodes or volumes.
CONTROLLERS = "deployment,disruption,garbagecollector,job,replicaset,statefulset"


class Kubernetes:
    def __init__(self, folder):
        self.folder = folder
        self.processes = []
        self.etcd, self.etcd_peer, self.port = free_ports(3)
        self.config = folder / "kubeconfig"
        self.config.write_text(yaml.safe_dump({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "c", "cluster": {"server": f"https://127.0.0.1:{self.port}", "insecure-skip-tls-verify": True}}],
            "users": [{"name": "u", "user": {"token": TOKEN}}],
            "contexts": [{"name": "x", "context": {"cluster": "c", "user": "u", "namespace": chart.NAMESPACE}}],
            "current-context": "x",
        }))
        (folder / "tokens").write_text(f"{TOKEN},admin,admin,system:masters\n")
        subprocess.run(["openssl", "genrsa", "-out", folder / "key", "2048"], check=True, capture_output=True)
        # The server's certificate is its own.
        self.trust = ssl._create_unverified_context()

    def start(self):
        etcd = f"http://127.0.0.1:{self.etcd}"
        peer = f"http://127.0.0.1:{self.etcd_peer}"
        self._run(
            tools.etcd(), f"--data-dir={self.folder / 'etcd'}", f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}",
            f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}", f"--initial-cluster=default={peer}", "--unsafe-no-fsync",
        )
        programs = tools.kubernetes()
        self._run(
            programs / "kube-apiserver", f"--etcd-servers={etcd}", "--bind-address=127.0.0.1", f"--secure-port={self.port}",
            f"--cert-dir={self.folder / 'certificates'}", "--service-account-issuer=https://tests", "--authorization-mode=RBAC",
            f"--service-account-signing-key-file={self.folder / 'key'}", f"--service-account-key-file={self.folder / 'key'}",
            "--service-cluster-ip-range=198.19.1.0/24", f"--token-auth-file={self.folder / 'tokens'}", "--endpoint-reconciler-type=none",
            # Its controller is not here, and nobody else would let go of a claim.
            "--disable-admission-plugins=StorageObjectInUseProtection",
        )
        wait_for("the API server", self.is_ready, 180)
        self._run(
            programs / "kube-controller-manager", f"--kubeconfig={self.config}", f"--controllers={CONTROLLERS}",
            "--leader-elect=false", "--secure-port=0", "--kube-api-qps=500", "--kube-api-burst=500",
            # It creates this directory, by default under /usr.
            f"--flex-volume-plugin-dir={self.folder / 'volume-plugins'}",
        )
        # Of pods it takes only those that can do no harm, as many clusters have it.
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.create("/api/v1/namespaces", {"metadata": {"name": chart.NAMESPACE, "labels": labels}})
        # Its controller is not here, either.
        self.create(f"/api/v1/namespaces/{chart.NAMESPACE}/serviceaccounts", {"metadata": {"name": "default"}})

    def _run(self, program, *arguments):
        log = (self.folder / f"{program.name}.log").open("wb")
        self.processes.append(subprocess.Popen([program, *arguments], stdin=subprocess.DEVNULL, stdout=log, stderr=log))

    def is_ready(self):
        for process in self.processes:
            assert process.poll() is None, f"{process.args[0]} has ended; its log is in {self.folder}"
        try:
            return self.call("GET", "/readyz", parse=bytes) == b"ok"
        except OSError:
            return False

    def call(self, verb, path, body=None, *, kind="application/json", parse=json.loads):
        headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": kind}
        data = json.dumps(body).encode() if body is not None else None
        request = urllib.request.Request(f"https://127.0.0.1:{self.port}{path}", data, headers, method=verb)
        with urllib.request.urlopen(request, timeout=60, context=self.trust) as answer:
            return parse(answer.read())

    def get(self, path):
        """`None` if it is not there."""
        try:
            return self.call("GET", path)
        except urllib.error.HTTPError as error:
            if error.code != 404:
                raise
            return None

    def create(self, path, body):
        return self.call("POST", path, body)

    def patch(self, path, body):
        return self.call("PATCH", path, body, kind="application/strategic-merge-patch+json")

    def kubectl(self, *arguments, data=None, check=True):
        command = [tools.kubectl(), f"--kubeconfig={self.config}", *arguments]
        done = subprocess.run(command, input=data, text=True, capture_output=True, timeout=300)
        assert not check or done.returncode == 0, done.stderr
        return done

    def helm(self, *arguments, values=None):
        """Raises chart.Refused where helm fails."""
        return chart.helm(*arguments, f"--kubeconfig={self.config}", f"--namespace={chart.NAMESPACE}", values=values, limit_s=600)

    def stop(self):
        for process in reversed(self.processes):
            process.terminate()
            process.wait(60)
