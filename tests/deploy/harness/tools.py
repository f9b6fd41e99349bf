"""helm, kubernetes-validate, Prometheus and what else the tests need, installed once: see installs.py."""

import os
import pathlib
import shutil
import subprocess

import installs
import servers
from installs import InstallError

HERE = pathlib.Path(__file__).resolve().parent.parent
ROOT = HERE.parent.parent


def _install(name, pin, fill, registry):
    return installs.install("deploy", name, pin, fill, registry)


def python():
    """The interpreter of a virtual environment with requirements.txt."""
    requirements = HERE / "requirements.txt"
    folder = installs.environment("deploy", "python", requirements.read_bytes(), "--no-deps", "-r", str(requirements))
    return folder / "bin" / "python"


helm = installs.helm


def kubectl():
    return installs.program("deploy", "kubectl", "kubernetes-client=1.34.3") / "bin" / "kubectl"


def prometheus():
    """The folder that holds prometheus and promtool."""
    return _of_debian("prometheus") / "usr" / "bin"


def etcd():
    return installs.program("deploy", "etcd", "etcd=3.4.16") / "bin" / "etcd"


def _of_debian(package):
    """What a package holds, without installing it."""

    def fill(folder, run):
        try:
            run("apt-get", "download", "-qq", package, cwd=folder)
        except subprocess.CalledProcessError:
            sudo = [] if os.geteuid() == 0 else ["sudo"]
            run(*sudo, "apt-get", "update", "-qq")
            run("apt-get", "download", "-qq", package, cwd=folder)
        (archive,) = folder.glob("*.deb")
        run("dpkg-deb", "-x", str(archive), str(folder))
        archive.unlink()

    return _install(package, b"debian", fill, "Debian")


def debian_image():
    """What debian:bookworm-slim begins with, as an archive."""
    # As in Debian's images: apt keeps no caches.
    lean = 'Dir::Cache::pkgcache ""; Dir::Cache::srcpkgcache "";'

    def fill(folder, run):
        run("mmdebstrap", "--variant=minbase", f"--aptopt={lean}", "bookworm", str(folder / "root.tar"))

    return _install("debian", lean.encode(), fill, "Debian") / "root.tar"


def kubernetes():
    """The directory with kube-apiserver and kube-controller-manager."""
    return installs.program("deploy", "kubernetes", "kubernetes-server=1.34.3") / "bin"


def operators():
    """A folder with TypeScript, and the types of the objects that KEDA and the Prometheus operator take."""
    here = HERE / "operators"
    files = [here / "package.json", here / "package-lock.json"]

    def fill(folder, run):
        for file in files:
            shutil.copy(file, folder)
        run("npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund")

    return _install("operators", b"".join(file.read_bytes() for file in files), fill, "npm")


def kafka_jars():
    """A folder with Apache Kafka and its tools, from Maven Central."""
    return servers.installed("kafka")


def ottla():
    binary = shutil.which(os.environ.get("OTTLA_BIN", "ottla"))
    if not binary:
        raise InstallError("no broker to test: set OTTLA_BIN to the program")
    return pathlib.Path(binary).resolve()
