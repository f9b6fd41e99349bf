"""The first process of node.py's namespaces: node_init.py FOLDER RUNTIME.

It hides the machine's state from the node, starts Kubernetes, and then acts as its storage and network plugins.
"""

import json
import os
import resource
import secrets
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from node_plugins import Plugins

FOLDER, RUNTIME = Path(sys.argv[1]), Path(sys.argv[2])
# RFC 2544's block for benchmarks.
ADDRESS, SERVICES, PODS = "198.18.0.1", "198.18.1.0/24", "198.18.4.0/22"
TOKEN = secrets.token_hex(16)
KUBECONFIG = f"--kubeconfig={FOLDER / 'kubeconfig'}"
# The kubelet insists on these values. It sees them in files that cover the machine's settings.
SYSCTLS = {
    "kernel/keys/root_maxbytes": 25_000_000,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
}
LIBRARIES = ":".join(str(path) for pattern in ("lib", "usr/lib") for path in RUNTIME.glob(f"{pattern}/*-linux-gnu"))
WITH_RUNTIME = os.environ | {"LD_LIBRARY_PATH": LIBRARIES}
daemons: list[subprocess.Popen[bytes]] = []


def run(line: str) -> None:
    subprocess.run(line.split(), check=True)


def write(name: str, content: object) -> Path:
    file = FOLDER / name
    file.parent.mkdir(exist_ok=True)
    file.write_text(content if isinstance(content, str) else json.dumps(content))
    return file


def start(program: str, *options: object, environment: dict[str, str] | None = None) -> None:
    with (FOLDER / f"{program}.log").open("wb") as log:
        daemons.append(subprocess.Popen([program, *map(str, options)], env=environment, stdout=log, stderr=log))


def check_daemons() -> None:
    for daemon in daemons:
        if daemon.poll() is not None:
            assert isinstance(daemon.args, list)
            sys.exit(f"{daemon.args[0]} has ended:\n{(FOLDER / f'{daemon.args[0]}.log').read_text()[-2000:]}")


def repeat(line: str) -> None:
    """Until the command succeeds."""
    delay_s = 0.2
    while subprocess.run(line.split()).returncode:
        check_daemons()
        time.sleep(delay_s)
        delay_s = min(2 * delay_s, 2)


def isolate() -> None:
    run("hostname node")
    run("mount --types=tmpfs --make-shared tmpfs /run")
    for name in ("lib", "log"):
        (FOLDER / name).mkdir()
        run(f"mount --bind --make-shared {FOLDER / name} /var/{name}")
    run(f"mount --bind {write('resolv.conf', f'nameserver {ADDRESS}')} /etc/resolv.conf")

    # In the cgroup namespace, the root of each new mount is the node's own cgroup.
    run("mount --types=sysfs --read-only sysfs /sys")
    run("mount --types=tmpfs tmpfs /sys/fs/cgroup")
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        controllers = line.split(":")[1]
        point = Path("/sys/fs/cgroup", controllers.removeprefix("name=") or "unified")
        point.mkdir()
        options = f"none,{controllers}" if "=" in controllers else controllers
        run(f"mount {f'--types=cgroup --options={options}' if controllers else '--types=cgroup2'} cgroup {point}")
        for controller in controllers.split(",") if "," in controllers else ():
            point.with_name(controller).symlink_to(point)

    # Only the settings of this network namespace stay writable.
    for path in ("/proc/sys", "/proc/sys/net"):
        run(f"mount --bind {path} {path}")
    run("mount --options=remount,bind,ro /proc/sys")
    for name, value in SYSCTLS.items():
        run(f"mount --bind --read-only {write(name.replace('/', '.'), str(value))} /proc/sys/{name}")
    for name in ("ipv4/ip_forward", "bridge/bridge-nf-call-iptables"):
        Path("/proc/sys/net", name).write_text("1")
    for change in ("link set lo up", "link add name host up type bridge", f"address add {ADDRESS}/32 dev host"):
        run(f"ip {change}")
    run(f"ip route add {SERVICES} dev host")


def start_control_plane() -> None:
    server = {"server": "https://127.0.0.1:6443", "insecure-skip-tls-verify": True}
    access = {"clusters": [{"name": "node", "cluster": server}], "users": [{"name": "root", "user": {"token": TOKEN}}]}
    access["contexts"] = [{"name": "node", "context": {"cluster": "node", "user": "root", "namespace": "events"}}]
    write("kubeconfig", {"apiVersion": "v1", "kind": "Config", "current-context": "node", **access}).chmod(0o600)
    key, tokens = FOLDER / "accounts.key", write("tokens", f"{TOKEN},root,0,system:masters")
    run(f"openssl genrsa -out {key} 2048")
    etcd, peer = "http://127.0.0.1:2379", "http://127.0.0.1:2380"
    urls = [f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}", f"--listen-peer-urls={peer}"]
    start(
        "etcd",
        "--data-dir=/run/etcd",
        *urls,
        f"--initial-advertise-peer-urls={peer}",
        f"--initial-cluster=default={peer}",
    )
    accounts = [
        "--service-account-issuer=node",
        *(f"--service-account-{use}-file={key}" for use in ("key", "signing-key")),
    ]
    network = [f"--advertise-address={ADDRESS}", f"--service-cluster-ip-range={SERVICES}"]
    start(
        "kube-apiserver",
        *(f"--etcd-servers={etcd}", "--cert-dir=/run/api", f"--token-auth-file={tokens}", "--authorization-mode=RBAC"),
        *(*accounts, *network, "--kubelet-preferred-address-types=InternalIP"),
    )
    repeat("kubectl get --raw=/readyz")
    alone = [KUBECONFIG, "--leader-elect=false", "--secure-port=0"]
    start("kube-scheduler", *alone)
    start(
        "kube-controller-manager",
        *(*alone, f"--service-account-private-key-file={key}", "--root-ca-file=/run/api/apiserver.crt"),
        *("--flex-volume-plugin-dir=/run/plugins", "--pvclaimbinder-sync-period=1s"),
        # On a busy machine, a late heartbeat must not evict the pods.
        "--node-monitor-grace-period=1h",
    )


def start_runtime() -> None:
    bridge = {"type": "bridge", "bridge": "pods", "isDefaultGateway": True, "hairpinMode": True}
    plugins = [bridge | {"ipam": {"type": "host-local", "subnet": PODS}}]
    networks = write("cni/pods.conflist", {"cniVersion": "0.4.0", "name": "pods", "plugins": plugins}).parent
    unused = ["internal.v1.opt", *(f"snapshotter.v1.{name}" for name in ("aufs", "btrfs", "devmapper", "zfs"))]
    lines = ["version = 2", f"disabled_plugins = {json.dumps([f'io.containerd.{name}' for name in unused])}"]
    lines += ['[plugins."io.containerd.grpc.v1.cri"]', 'sandbox_image = "docker.io/library/pause:1"']
    # No pod is protected from the OOM killer at the cost of the machine's other processes.
    lines += ["restrict_oom_score_adj = true", "disable_apparmor = true"]
    lines += [f'cni.bin_dir = "{RUNTIME}/usr/lib/cni"', f'cni.conf_dir = "{networks}"']
    start("containerd", "--config", write("containerd.toml", "\n".join(lines)), environment=WITH_RUNTIME)
    for name in ("image.tar", "pause.tar"):
        repeat(f"ctr --namespace=k8s.io images import {FOLDER / name}")
        (FOLDER / name).unlink()


def start_node() -> None:
    kubelet: dict[str, Any] = {"apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration"}
    kubelet |= {"authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}}}
    kubelet |= {"authorization": {"mode": "AlwaysAllow"}, "cgroupDriver": "cgroupfs", "failSwapOn": False}
    kubelet |= {"clusterDNS": [ADDRESS], "clusterDomain": "cluster.local", "resolvConf": ""}
    # Nothing may depend on the machine's free disk space, or change its settings and limits.
    kubelet |= {"imageGCHighThresholdPercent": 100, "evictionHard": {"memory.available": "100Mi"}}
    kubelet |= {"protectKernelDefaults": True, "oomScoreAdj": 0, "makeIPTablesUtilChains": False}
    kubelet |= {"maxOpenFiles": resource.getrlimit(resource.RLIMIT_NOFILE)[1], "volumePluginDir": "/run/plugins"}
    start("kubelet", KUBECONFIG, f"--config={write('kubelet.json', kubelet)}", f"--node-ip={ADDRESS}")
    repeat("kubectl wait node/node --for=condition=Ready")

    proxy: dict[str, Any] = {"apiVersion": "kubeproxy.config.k8s.io/v1alpha1", "kind": "KubeProxyConfiguration"}
    proxy |= {"clientConnection": {"kubeconfig": str(FOLDER / "kubeconfig")}, "mode": "nftables", "clusterCIDR": PODS}
    untouched = {"maxPerCore": 0, "min": 0, "tcpEstablishedTimeout": "0s", "tcpCloseWaitTimeout": "0s"}
    proxy |= {"oomScoreAdj": 0, "conntrack": untouched}
    start("kube-proxy", f"--config={write('proxy.json', proxy)}", environment=WITH_RUNTIME)
    zone = f"kubernetes cluster.local {{\nkubeconfig {FOLDER / 'kubeconfig'} node\nttl 5\n}}"
    start("coredns", "-conf", write("Corefile", f".:53 {{\nbind {ADDRESS}\n{zone}\ncache 5\n}}\n"))
    repeat("getent hosts kubernetes.default.svc.cluster.local")


def main() -> None:
    isolate()
    start_runtime()
    start_control_plane()
    start_node()
    plugins = Plugins(TOKEN, WITH_RUNTIME)
    write("ready", "")
    while True:
        check_daemons()
        plugins.reconcile()
        # As process 1, it adopts the containers' shims. The runtime waits for those that end to disappear.
        while (child := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)) is not None:
            check_daemons()
            os.waitpid(child.si_pid, 0)
        time.sleep(1)


if __name__ == "__main__":
    main()
