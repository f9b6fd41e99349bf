"""A one-node Kubernetes cluster with a real kubelet, in namespaces and cgroups of its own and without a route out.

node_init.py is its first process. Ending that process ends all others, and removes the mounts and networks.
"""

import contextlib
import functools
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import yaml

import installs
from harness import chart, tools
from harness.cluster import Clients
from harness.ports import wait_for

sys.path.append(str(tools.ROOT / "deploy"))

from release import debian, image

VERSION = yaml.safe_load((chart.CHART / "Chart.yaml").read_text())["appVersion"]
KUBERNETES = "1.34.3"
NAMESPACES = ("--net", "--mount", "--uts", "--ipc", "--pid")
RUNTIME = ("containerd", "runc", "containernetworking-plugins", "iptables", "nftables", "conntrack")


def hierarchies() -> Iterator[Path]:
    """This process's cgroup in each hierarchy."""
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        yield Path("/sys/fs/cgroup", controllers.removeprefix("name=") or "unified", path.lstrip("/"))


@functools.cache
def obstacle() -> str:
    """Why this machine cannot run a node. Empty if it can."""
    if os.geteuid():
        return "a kubelet needs root"
    if not Path("/sys/fs/cgroup/memory/cgroup.procs").exists():
        return "the node's isolation needs cgroup v1"
    if not all(os.access(group, os.W_OK) for group in hierarchies()):
        return "a kubelet needs writable cgroups"
    if not all(map(shutil.which, ("apt-get", "ip", "nsenter", "unshare"))):
        return "the node needs Debian with iproute2"
    script = "ip link add name probe type bridge && test -w /proc/sys/net/bridge/bridge-nf-call-iptables"
    script += " && grep -qw overlay /proc/filesystems"
    probe = subprocess.run(["unshare", *NAMESPACES, "--cgroup", "--fork", "sh", "-c", script], capture_output=True)
    return "the node needs namespaces, overlayfs and the module br_netfilter" if probe.returncode else ""


def programs() -> tuple[list[Path], Path]:
    """The directories of the node's programs, and the root of those from Debian."""

    def unpack(directory: Path, run: Callable[..., None]) -> None:
        for package in debian.download("node", debian.native_architecture(), RUNTIME):
            # The programs run with this machine's C library.
            if debian.control(package, "Package") != "libc6":
                run("dpkg-deb", "-x", str(package), ".")

    runtime = Path(installs.install("deploy", "runtime", " ".join(RUNTIME).encode(), unpack, "Debian"))
    folders = [tools.kubernetes(), *(program().parent for program in (tools.kubectl, tools.helm, tools.etcd))]
    for name, package in {"kubelet": f"kubernetes-node={KUBERNETES}", "coredns": "coredns=1.8.4"}.items():
        folders.append(installs.program("deploy", name, package) / "bin")
    return [*folders, runtime / "usr" / "bin", runtime / "usr" / "sbin"], runtime


class Node(Clients):
    def __init__(self) -> None:
        # The node hides /run, /var/lib and /var/log, and the paths of its sockets must be short.
        self.folder = Path(tempfile.mkdtemp(prefix="ottla-node-"))
        self.groups = [parent / self.folder.name for parent in hierarchies()]
        self.holder: subprocess.Popen[bytes] | None = None
        self.clients = self
        folders, self.runtime = programs()
        self.environment = {
            "PATH": ":".join([*map(str, folders), "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"]),
            "HOME": str(self.folder),
            "KUBECONFIG": str(self.folder / "kubeconfig"),
            "AWS_EC2_METADATA_DISABLED": "true",
        }

    def start(self) -> None:
        archives = image.packages(debian.native_architecture())
        image.write(self.folder / "image.tar", tools.ottla(), archives, [f"ottla:{VERSION}"], compression=0)
        sleep = {"Entrypoint": ["/usr/bin/sleep", "infinity"], "Cmd": [], "Volumes": {}}
        image.write(self.folder / "pause.tar", Path("/bin/true"), archives, ["pause:1"], settings=sleep, compression=0)
        # Below this process's cgroups, whose limits then still apply.
        for group in self.groups:
            group.mkdir()
            for name in {"cpuset.cpus", "cpuset.mems"} & {file.name for file in group.iterdir()}:
                (group / name).write_text((group.parent / name).read_text())
            # By default, all its pods and daemons together would get as much CPU as one other process.
            if (group / "cpu.shares").exists():
                (group / "cpu.shares").write_text("4096")
        enter = "".join(f"echo $$ > {group}/cgroup.procs; " for group in self.groups) + 'exec "$@"'
        command = [
            "setpriv",
            "--pdeathsig=KILL",
            "sh",
            "-ec",
            enter,
            "sh",
            "unshare",
            *NAMESPACES,
            "--cgroup",
            "--fork",
        ]
        command += ["--kill-child", "--mount-proc", sys.executable, "-B", str(Path(__file__).with_name("node_init.py"))]
        with (self.folder / "init.log").open("wb") as log:
            arguments = [str(self.folder), str(self.runtime)]
            self.holder = holder = subprocess.Popen(
                command + arguments, env=self.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

        def is_ready() -> bool:
            assert holder.poll() is None, (self.folder / "init.log").read_text()
            return (self.folder / "ready").exists()

        wait_for("the node", is_ready, 600)

    def _init_pid(self) -> list[str]:
        assert self.holder
        return Path(f"/proc/{self.holder.pid}/task/{self.holder.pid}/children").read_text().split()

    def within(self, *command: object) -> list[str]:
        """A command line that runs on the node, where Services and pod names resolve, and no NetworkPolicy applies."""
        variables = [f"{name}={value}" for name, value in self.environment.items()]
        enter = ["nsenter", *NAMESPACES, "--target", *self._init_pid(), "env", "-i", f"--chdir={tools.ROOT}"]
        return [*enter, *variables, *map(str, command)]

    def run(self, *command: object, data: str = "", check: bool = True) -> subprocess.CompletedProcess[str]:
        done = subprocess.run(self.within(*command), input=data, text=True, capture_output=True, timeout=900)
        assert not check or done.returncode == 0, done.stderr + done.stdout
        return done

    def kubectl(self, *words: object, data: str = "", check: bool = True) -> subprocess.CompletedProcess[str]:
        return self.run("kubectl", f"--namespace={chart.NAMESPACE}", *words, data=data, check=check)

    def get(self, *words: str) -> Any:
        return json.loads(self.kubectl("get", *words, "--output=json").stdout)

    def create(self, manifest: dict[str, Any]) -> None:
        self.kubectl("create", "--filename=-", data=json.dumps(manifest))

    def helm(self, *words: object, values: dict[str, Any] | None = None) -> str:
        """Raises chart.Refused where helm fails."""
        options = [f"--namespace={chart.NAMESPACE}", *(["--values=-"] if values else [])]
        done = self.run("helm", *words, *options, data=json.dumps(values), check=False)
        if done.returncode:
            raise chart.Refused(done.stderr + done.stdout)
        return done.stdout

    def signal(self, pod: str, number: signal.Signals) -> None:
        """Sends a signal to the main process of a pod, from outside its container."""
        container = self.get("pod", pod)["status"]["containerStatuses"][0]["containerID"].split("//")[1]
        self.run("ctr", "--namespace=k8s.io", "tasks", "kill", f"--signal={number.name}", container)

    def stop(self) -> None:
        if self.holder:
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                for pid in self._init_pid():
                    os.kill(int(pid), signal.SIGKILL)
            self.holder.wait()

        def remove_cgroups() -> bool:
            for group in self.groups:
                for directory, _, _ in os.walk(group, topdown=False):
                    with contextlib.suppress(OSError):
                        os.rmdir(directory)
            return not any(group.exists() for group in self.groups)

        wait_for("empty cgroups", remove_cgroups)
        shutil.rmtree(self.folder)
