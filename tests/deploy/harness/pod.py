"""Runs a rendered pod for real: its command line, files, variables, user, mounts, probes and hooks.

A pod gets a network of its own, so that it has exactly the ports that were rendered. Where namespaces can't
be made (no root), `isolated()` is false, and ports, paths and user are replaced by ones of this machine.
"""

import functools
import json
import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import time

from ports import free_ports

from harness import chart, machine, tools

CONTAINER = pathlib.Path(__file__).with_name("container.py")
CONFIG, DATA = "/etc/ottla", "/var/lib/ottla"
PROBE_TIMEOUT_S = 60
# A broker's grace period also has hours for a drain.
LONGEST_STOP_S = 300
# What the hooks' scripts may use besides `ottla`. The image has them.
SCRIPT_TOOLS = ("bash", "cat", "openssl", "sleep", "timeout")


class PodError(Exception):
    """The pod did not do what its manifest promises."""


@functools.cache
def isolated():
    script = "mount --make-rprivate / && mount -t tmpfs tmpfs /mnt && ip link set lo up"
    is_root = os.geteuid() == 0 and bool(shutil.which("ip"))
    can = is_root and subprocess.run(["unshare", "--mount", "--net", "sh", "-c", script], capture_output=True).returncode == 0
    return machine.or_fail(can, "hosts of their own")


class Network:
    """Networks and names outlive pods: a namespace with the cluster's DNS (a dict of names) as /etc/hosts."""

    def __init__(self, folder, names):
        hosts = folder / "hosts"
        self.hosts = "".join(f"{address} {name}\n" for name, address in ({"localhost": "127.0.0.1"} | names).items())
        hosts.write_text(self.hosts)
        script = f"mount --make-rprivate / && mount --bind {hosts} /etc/hosts && ip link set lo up && echo up && exec sleep infinity"
        command = ["unshare", "--mount", "--net", "sh", "-c", script]
        self.holder = subprocess.Popen(command, stdout=subprocess.PIPE, stdin=subprocess.DEVNULL, text=True)
        assert self.holder.stdout.readline() == "up\n"

    def within(self, *command, mount=True):
        spaces = ["--net", "--mount"] if mount else ["--net"]
        return ["nsenter", *spaces, "--target", str(self.holder.pid), "--", *command]

    def close(self):
        self.holder.kill()
        self.holder.wait()
        self.holder.stdout.close()


class Pod:
    """A pod by its template, with the texts that it refers to: ConfigMaps as {name: {key: text}}, Secrets as {(name, key): text}.

    A volume that it writes to, of whatever kind, is the folder `data`.
    """

    def __init__(self, name, template, folder, *, config_maps, secrets=None, zone="", network=None, address="127.0.0.1", data=None):
        self.name, self.template, self.zone, self.address = name, template, zone, address
        self.here = lambda text: text
        self.config_maps, self.secrets = config_maps, secrets or {}
        self.folder = pathlib.Path(folder)
        self.data = pathlib.Path(data or self.folder / "data")
        self.log = self.folder / "log"
        self.process = None
        self.ports = {port["name"]: port["containerPort"] for port in self.container.get("ports", [])}
        self.data.mkdir(parents=True, exist_ok=True)
        self.network = network
        if network:
            pass
        elif isolated():
            # Whatever name its files have leads here.
            texts = "".join(text for file in config_maps.values() for text in file.values())
            names = re.findall(r"//([a-z0-9.-]+[a-z]):", texts)
            domain = next(found for found in names if "-headless." in found).split("-headless.")[1]
            service = f"{name.rsplit('-', 1)[0]}.{domain}"
            self.network = Network(self.folder, dict.fromkeys([*names, service], "127.0.0.1"))
        else:
            self._use_this_machine()

    @property
    def spec(self):
        return self.template["spec"]

    @property
    def container(self):
        (only,) = self.spec["containers"]
        return only

    def adopt(self, objects):
        """From its next start, a pod of a StatefulSet has the template of these objects."""
        self.template = chart.pod_template(objects, self.name.rsplit("-", 1)[0])

    def _use_this_machine(self):
        """Other ports and paths, and nothing else."""
        rendered = self.ports
        real = dict(zip(self.ports, free_ports(len(self.ports))))

        def here(text):
            for port, number in rendered.items():
                text = text.replace(f":{number}", f":{real[port]}")
            text = re.sub(r"//ottla-\d+\.[a-z.-]+:", "//127.0.0.1:", text)
            return text.replace("0.0.0.0", "127.0.0.1").replace("[::]", "127.0.0.1").replace(DATA, str(self.data))

        self.here, self.ports = here, real

    def env(self):
        """What Kubernetes hands over: the downward API, and nothing of the machine's."""
        fields = {
            "metadata.name": self.name,
            "metadata.labels['topology.kubernetes.io/zone']": self.zone,
            "status.podIP": self.address,
        }
        found = {"PATH": "/usr/bin:/bin", "HOSTNAME": self.name}
        for variable in self.container.get("env", []):
            source = variable.get("valueFrom", {})
            if secret := source.get("secretKeyRef"):
                value = self.secrets[secret["name"], secret["key"]]
            elif field := source.get("fieldRef"):
                value = fields[field["fieldPath"]]
            else:
                value = variable["value"]
            found[variable["name"]] = value
        return found

    def argv(self):
        words = [*self.container["command"], *self.container.get("args", [])]
        # As Kubernetes does it: $$ becomes $, and a reference to an unknown variable stays.
        expansions = {"$$": "$"} | {f"$({name})": value for name, value in self.env().items()}
        return [re.sub(r"\$\$|\$\([^)]*\)", lambda m: expansions.get(m[0], m[0]), word) for word in words]

    def _mounted(self):
        """The folders and the mounts, each by path."""
        mounts = {mount["mountPath"]: mount for mount in self.container.get("volumeMounts", [])}
        return {path: self._volume(mount) for path, mount in mounts.items()}, mounts

    def isolated_command(self):
        """The command line that runs the container in the pod's network."""
        spec = self._container(*self._mounted())
        return self.network.within("unshare", "--mount", sys.executable, "-B", str(CONTAINER), str(spec), mount=False)

    def start(self):
        with self.log.open("ab") as log:
            options = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            if isolated():
                self.process = subprocess.Popen(self.isolated_command(), **options)
            else:
                volumes, _ = self._mounted()
                argv = [word.replace(CONFIG, volumes[CONFIG]) for word in self.argv()]
                self.process = subprocess.Popen(argv, executable=tools.ottla(), env=self.env(), **options)

    def _texts(self, mount):
        """{file: text} of a mounted ConfigMap or Secret; None for other volumes."""
        source = {volume["name"]: volume for volume in self.spec.get("volumes", [])}.get(mount["name"], {})
        if mount["name"] in ("config", "release") and "emptyDir" in source:
            return chart.configured(self.template, self.name)
        if config_map := source.get("configMap"):
            texts = self.config_maps[config_map["name"]]
            return {item["path"]: texts[item["key"]] for item in config_map["items"]} if "items" in config_map else texts
        if secret := source.get("secret"):
            texts = {key: text for (name, key), text in self.secrets.items() if name == secret["secretName"]}
            return {item["path"]: texts[item["key"]] for item in secret["items"]} if "items" in secret else texts
        return None

    def _volume(self, mount):
        """What a mount shows: texts as files, or the folder that outlives the process."""
        texts = self._texts(mount)
        if texts is None:
            return str(self.data)
        folder = self.folder / mount["name"]
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir()
        for file, text in texts.items():
            (folder / file).parent.mkdir(exist_ok=True)
            (folder / file).write_text(self.here(text))
        return str(folder / mount.get("subPath", ""))

    def _container(self, volumes, mounts):
        security = self.spec["securityContext"] | self.container["securityContext"]
        assert security["readOnlyRootFilesystem"], "other containers are not built here"
        os.chown(self.data, 0, security["fsGroup"])
        self.data.chmod(0o2775)
        self.folder.chmod(0o755)
        root = self.folder / "root"
        root.mkdir(exist_ok=True)
        (self.folder / "container-hosts").write_text(f"127.0.0.1 {self.name}\n{self.network.hosts}")
        spec = {
            "root": str(root),
            "files": {"/etc/nsswitch.conf": "hosts: files\n"},
            "volumes": volumes | {"/etc/hosts": str(self.folder / "container-hosts")},
            "writable": [path for path, mount in mounts.items() if not mount.get("readOnly")],
            "programs": {"/usr/bin/ottla": str(tools.ottla())} | {f"/bin/{name}": shutil.which(name) for name in SCRIPT_TOOLS},
            "argv": self.argv(),
            "env": self.env(),
            "uid": security["runAsUser"],
            "gid": security["runAsGroup"],
            "no_new_privileges": not security["allowPrivilegeEscalation"],
            "drop_all": security["capabilities"]["drop"] == ["ALL"],
        }
        file = self.folder / "container.json"
        file.write_text(json.dumps(spec))
        return file

    def run(self):
        """Runs a hook's pod to its end, and returns the exit code."""
        self.start()
        try:
            return self.process.wait(180)
        finally:
            self.kill()

    def within(self, *command):
        """A command line that runs in the pod's network."""
        return self.network.within(*command) if self.network else [*command]

    def get(self, path, port="metrics", timeout_s=5, host="127.0.0.1", scheme="http"):
        """(status, body); raises OSError if nobody answers."""
        url = f"{scheme}://{host}:{self.ports[port]}{path}"
        # The kubelet does not verify certificates either.
        options = ["--insecure", "--silent", "--show-error", "--globoff", "--noproxy", "*", "--max-time", str(timeout_s)]
        done = subprocess.run(self.within("curl", *options, "--write-out", "\n%{http_code}", url), capture_output=True, text=True)
        if done.returncode:
            raise OSError(done.stderr)
        body, status = done.stdout.rsplit("\n", 1)
        return int(status), body

    def probe(self, which):
        """Whether one try of a probe succeeds, as the kubelet sees it."""
        probe = self.container[which]
        http = probe["httpGet"]
        try:
            status, _ = self.get(http["path"], http["port"], probe["timeoutSeconds"], scheme=http.get("scheme", "http"))
        except OSError:
            return False
        return 200 <= status < 400

    def wait(self, which="readinessProbe"):
        deadline = time.monotonic() + PROBE_TIMEOUT_S
        while not self.probe(which):
            if self.process.poll() is not None:
                raise PodError(f"ended with {self.process.returncode}:\n{self.tail()}")
            if time.monotonic() > deadline:
                raise PodError(f"{which} still fails after {PROBE_TIMEOUT_S} s:\n{self.tail()}")
            time.sleep(0.1)

    def terminate(self, grace_s=None):
        """What the kubelet does: preStop, SIGTERM, and SIGKILL when the grace period is over: the pod's, or a probe's."""
        hook = self.container.get("lifecycle", {}).get("preStop", {})
        # A broker's hook needs Services. Unless the broker is being removed, it only sleeps.
        sleep_s = int(hook["exec"]["command"][-1]) if "exec" in hook else hook.get("sleep", {}).get("seconds", 0)
        time.sleep(sleep_s)
        self.process.send_signal(signal.SIGTERM)
        try:
            return self.process.wait(min(grace_s or self.spec["terminationGracePeriodSeconds"], LONGEST_STOP_S) - sleep_s)
        except subprocess.TimeoutExpired:
            self.kill()
            raise PodError(f"killed: it outlived its grace period\n{self.tail()}") from None

    def kill(self):
        if self.process and self.process.poll() is None:
            self.process.kill()
            self.process.wait()

    def close(self):
        self.kill()
        if self.network:
            self.network.close()

    def tail(self):
        return "\n".join(self.log.read_text(errors="replace").splitlines()[-15:])

    def kcat_command(self, *arguments):
        return self.within("kcat", "-b", f"127.0.0.1:{self.ports['kafka']}", *arguments)

    def kcat(self, *arguments, data=None):
        """A client within the cluster: it follows the advertised names."""
        command = self.kcat_command(*arguments)
        done = subprocess.run(command, input=data, text=True, capture_output=True, timeout=60)
        if done.returncode:
            raise PodError(done.stderr)
        return done.stdout


def config_maps(objects):
    return {name: found["data"] for (kind, name), found in objects.items() if kind == "ConfigMap"}


def node(objects, folder, *, name="ottla", index=0, **options):
    """Pod number `index` of a rendered StatefulSet."""
    return Pod(f"{name}-{index}", chart.pod_template(objects, name), folder, config_maps=config_maps(objects), **options)


def worker(objects, folder, broker, *, secrets, others):
    """A pod of the rendered Deployment of connectors, beside a broker's pod: their Services lead to this host. `others`: ConfigMaps."""
    template = chart.pod_template(objects, "ottla-connect")
    texts = config_maps(objects) | others
    return Pod("ottla-connect-x", template, folder, config_maps=texts, secrets=secrets, network=broker.network)
