"""The clients and what they need, installed once: see installs.py. Each is pinned by a file in this folder."""

import hashlib
import os
import pathlib
import shutil
import subprocess

import installs
from installs import InstallError

HERE = pathlib.Path(__file__).resolve().parent.parent


def _install(name, pins, fill, registry):
    """The folder of one install, pinned by the files `pins`."""
    return installs.install("clients", name, b"".join(path.read_bytes() for path in pins), fill, registry)


def need_programs(programs):
    """`programs`: {program: the Debian package that has it}."""
    missing = sorted({package for program, package in programs.items() if not shutil.which(program)})
    if not missing:
        return
    command = ["apt-get", "install", "-y", "--no-install-recommends", *missing]
    print(" ".join(command), flush=True)
    failed = os.geteuid() != 0 or subprocess.run(command, stdout=subprocess.DEVNULL).returncode
    if failed:
        raise InstallError(f"missing programs; as root: apt-get install {' '.join(missing)}")


def python():
    """A virtual environment with the Python clients; returns its interpreter."""
    return _environment("python", HERE / "python" / "requirements.txt")


def faust():
    """The interpreter of a virtual environment with Faust, which needs an older aiokafka."""
    return _environment("faust", HERE / "python" / "old_clients" / "requirements.txt")


def _environment(name, requirements):
    folder = installs.environment("clients", name, requirements.read_bytes(), "--no-deps", "-r", str(requirements))
    return folder / "bin" / "python"


def jars():
    """A folder of Apache Kafka's jars: the Java client, the command-line tools and the broker."""
    return _jars("jars", HERE / "java" / "pom.xml")


def _jars(name, pom, checksums=None):
    def fill(folder, run):
        run("mvn", "-q", "-B", "-Dstyle.color=never", "-f", str(pom), installs.COPY_JARS, f"-DoutputDirectory={folder}")
        if checksums:
            found = {f"{hashlib.sha256(jar.read_bytes()).hexdigest()}  {jar.name}" for jar in folder.glob("*.jar")}
            if differences := found ^ set(checksums.read_text().splitlines()):
                names = sorted({line.split()[-1] for line in differences})
                raise InstallError(f"the jars in {folder} do not match {checksums}: {', '.join(names)}")

    need_programs({"mvn": "maven", "java": "openjdk-25-jdk-headless", "javac": "openjdk-25-jdk-headless"})
    return _install(name, [pom, checksums] if checksums else [pom], fill, "Maven Central")


def java_classes():
    """Our Java programs, compiled against the jars."""
    return _classes("classes", HERE / "java", jars())


def _classes(name, directory, libraries):
    sources = sorted(directory.glob("*.java"))

    def fill(folder, run):
        options = ["-Xlint:all,-path,-processing", "-Werror", "-cp", f"{libraries}/*", "-d", str(folder)]
        run(*installs.JAVAC, *options, *map(str, sources))

    pin = " ".join([*installs.JAVAC, libraries.name]).encode() + b"".join(path.read_bytes() for path in sources)
    return installs.install("clients", name, pin, fill, "javac")


def application(name, source=None):
    """The class path of the Java application in `source`, by default the directory `name`, which pins its own jars."""
    source = source or HERE / name
    libraries = _jars(f"{name}-jars", source / "pom.xml", source / "jars.sha256")
    return f"{_classes(f'{name}-classes', source, libraries)}:{libraries}/*"


def node_modules(name="kafkajs", source=HERE / "kafkajs"):
    """A folder that holds package.json and node_modules."""
    pins = [source / file for file in ("package.json", "package-lock.json")]

    def fill(folder, run):
        for pin in pins:
            shutil.copy(pin, folder)
        run("npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund")

    need_programs({"node": "nodejs", "npm": "npm"})
    return _install(name, pins, fill, "npm")


def sarama():
    """Our Go program, built with the Sarama that its go.mod pins."""
    source = HERE / "sarama"

    def fill(folder, run):
        run("go", "build", "-buildvcs=false", "-o", str(folder / "sarama"), cwd=source)

    need_programs({"go": "golang-go"})
    return _install("sarama", sorted(source.iterdir()), fill, "the Go module proxy") / "sarama"


def burrow():
    """Debian's Burrow. The package is only unpacked, because installing it would start a service."""

    def fill(folder, run):
        run("apt-get", "download", "burrow")
        run("dpkg-deb", "--extract", *map(str, folder.glob("*.deb")), str(folder))

    return _install("burrow", [], fill, "Debian") / "usr" / "bin" / "Burrow"


def sdist(requirement):
    """The unpacked source distribution of a pinned package, such as kafka-python==3.0.13."""
    interpreter = python()
    pin = HERE / "python" / "requirements.txt"
    name = requirement.split("==")[0]

    def fill(folder, run):
        options = ["--disable-pip-version-check", "--no-deps", "--no-binary", name]
        run(str(interpreter), "-m", "pip", "download", *options, requirement)
        (archive,) = folder.glob("*.tar.gz")
        run("tar", "xzf", str(archive), "--strip-components=1")

    return _install(f"sdist-{name}", [pin], fill, "PyPI")
