"""Renders the chart."""

import pathlib
import shutil
import subprocess
import tempfile

import yaml

from harness import tools

CHART = tools.ROOT / "deploy" / "helm" / "ottla"
# Release 0.1.0: `git archive --format=tar.gz --prefix=ottla/ ca1dd58:deploy/helm/ottla`.
RELEASED = tools.HERE / "fixtures" / "chart-ca1dd58.tgz"
NAMESPACE = "events"


class Refused(Exception):
    """helm did not take the values; the text is helm's."""


def helm(*arguments, values=None, limit_s=60):
    # --values - reads standard input.
    command = [str(tools.helm()), *arguments] + (["--values", "-"] if values else [])
    done = subprocess.run(
        command, input=yaml.safe_dump(values) if values else "", text=True, capture_output=True, timeout=limit_s
    )
    if done.returncode:
        raise Refused(done.stderr + done.stdout)
    return done.stdout


def render(values=None, *options, chart=CHART, release="ottla"):
    """All objects, by (kind, name)."""
    text = helm("template", release, str(chart), "--namespace", NAMESPACE, *options, values=values)
    objects = [found for found in yaml.load_all(text, yaml.CSafeLoader) if found]
    by_name = {(found["kind"], found["metadata"]["name"]): found for found in objects}
    assert len(by_name) == len(objects), "two objects share a name"
    return by_name


def installed(replicas, *, voters=3, size="20Gi", **more):
    """What the API server would tell the chart of brokers that run; `more` of their StatefulSet."""
    hosts = [f"ottla-{i}.ottla-headless.{NAMESPACE}.svc.cluster.local" for i in range(voters)]
    brokers = {"replicas": replicas, "ready": replicas, "template": "", "size": size, "storageClass": ""}
    return {
        "replicas": replicas,
        "voters": ",".join(f"{i}@{host}:9093" for i, host in enumerate(hosts)),
        "address": f"{hosts[0]}:9092",
        "sets": {"ottla": brokers | more},
    }


def beside(folder, installed):
    """The chart, with an answer of the API server's."""
    copy = shutil.copytree(CHART, folder / "chart", dirs_exist_ok=True)
    (copy / "templates" / "_installed.tpl").write_text(f'{{{{- define "ottla.installed" -}}}}\n{yaml.safe_dump(installed)}{{{{- end -}}}}')
    return copy


def render_upgrade(folder, installed, values=None):
    """As `helm upgrade` does beside what is installed."""
    return render(values, chart=beside(folder, installed))


def notes(values=None, *, chart=CHART):
    text = helm("install", "ottla", str(chart), "--namespace", NAMESPACE, "--dry-run=client", values=values)
    return text.split("NOTES:\n")[1]


def properties(objects, index=0, part=None):
    """server.properties of one pod, as a dict; no key twice."""
    pod = f"ottla-{part}-{index}" if part else f"ottla-{index}"
    text = objects["ConfigMap", "ottla"]["data"][f"{pod}.properties"]
    pairs = [line.split("=", 1) for line in text.splitlines() if line]
    assert len({key for key, _ in pairs}) == len(pairs), "a key is set twice"
    return dict(pairs)


def pod_template(objects, name):
    """The metadata and spec of the pods of the workload or hook with this name."""
    kinds = ("StatefulSet", "Deployment", "Job", "Pod")
    (found,) = [objects[kind, name] for kind in kinds if (kind, name) in objects]
    return found["spec"].get("template", found)


def configured(template, pod="pod-0", data=None):
    """{file: text} of what the pod's first init container writes. The directory `data` is its data volume."""
    init = template["spec"]["initContainers"][0]
    with tempfile.TemporaryDirectory() as folder:
        env = {variable["name"]: variable["value"].replace("$$", "$") for variable in init["env"] if "value" in variable}
        command = [word.replace("/etc/ottla/", f"{folder}/") for word in init["command"]]
        command = [word.replace("/var/lib/ottla/", f"{data or folder}/") for word in command]
        subprocess.run(command, env=env | {"PATH": "/usr/bin:/bin", "POD_NAME": pod}, check=True)
        return {str(file.relative_to(folder)): file.read_text() for file in pathlib.Path(folder).rglob("*.*")}


def container(objects, name="ottla"):
    (only,) = objects["StatefulSet", name]["spec"]["template"]["spec"]["containers"]
    return only
