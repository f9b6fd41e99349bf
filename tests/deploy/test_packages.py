"""Docker image, compose file, systemd unit and Debian package."""

import http.server
import os
import re
import shutil
import subprocess
import threading
import tomllib
import urllib.request

import pytest
import servers
import yaml
from ports import free_ports

from harness import chart, machine, tools
from harness.pod import Network, isolated
from harness.ports import wait_for
from harness.prometheus import Broker, exported

DEPLOY = tools.ROOT / "deploy"
UNIT = DEPLOY / "systemd" / "ottla.service"
HEALTHCHECK = DEPLOY / "docker" / "healthcheck"
# In tenths: systemd calls up to 2 "OK", and a plain service 9.6.
EXPOSURE_MAX = 20


def instructions():
    """The Dockerfile as [(instruction, text)], with continued lines joined."""
    lines = [line for line in (DEPLOY / "Dockerfile").read_text().splitlines() if not line.lstrip().startswith("#")]
    joined = "\n".join(lines).replace("\\\n", " ")
    return [tuple(line.split(None, 1)) for line in joined.splitlines() if line.strip()]


def stages():
    """One list of instructions per FROM, with its defaults put in."""
    found, defaults = [], {}
    for word, text in instructions():
        if word == "ARG":
            name, value = text.split("=")
            defaults[name] = value
            continue
        if word == "FROM":
            found.append([])
            text = re.sub(r"\$\{(\w+)\}", lambda m: defaults[m[1]], text)
        found[-1].append((word, text))
    return found


def of(stage, word):
    return [text for found, text in stage if found == word]


def test_dockerfile_has_known_instructions():
    known = {"ARG", "FROM", "RUN", "WORKDIR", "COPY", "USER", "VOLUME", "EXPOSE", "HEALTHCHECK", "ENTRYPOINT", "CMD"}
    assert {word for word, _ in instructions()} <= known
    build, final = stages()
    assert of(build, "FROM") == ["rust:1.100-bookworm AS build"]
    assert of(final, "FROM") == ["debian:bookworm-slim"]
    for text in of(final, "COPY"):
        source, target = [word for word in text.split() if not word.startswith("--")]
        assert "--from=build" in text or (tools.ROOT / source).is_file(), source
        assert target.startswith("/")


def test_image_is_built_with_the_lock_file_and_the_right_compiler():
    build, _ = stages()
    wanted = tomllib.loads((tools.ROOT / "Cargo.toml").read_text())["workspace"]["package"]["rust-version"]
    assert of(build, "FROM")[0].startswith(f"rust:{wanted}-")
    assert any("cargo build --locked --profile dist -p ottla-broker " in text for text in of(build, "RUN"))


def test_image_build_caches_its_dependencies_and_rocksdb():
    (step,) = [text for text in of(stages()[0], "RUN") if "cargo build" in text]
    mounts = re.findall(r"--mount=type=cache,target=(\S+)", step)
    for variable in ("CARGO_TARGET_DIR", "OTTLA_ROCKSDB_CACHE"):
        assert re.search(rf"\b{variable}=(\S+)", step)[1] in mounts


def test_first_stage_installs_what_a_build_needs():
    """As `make build` does on a fresh machine. Rust's images have GCC; openssl is for `make run`."""
    setup = (tools.ROOT / ".ci" / "setup").read_text()
    build, _, _ = setup.partition('if [ -n "${1-}" ]')
    clang = re.search(r"packages\+=\((libclang-dev)\)", setup)[1]
    needed = {clang, *re.findall(r"^need \S+ (\S+)$", build, re.M), *re.search(r"packages\+=\((libssl.*)\)", build)[1].split()}
    assert {"cmake", "libssl-dev", "pkg-config"} < needed
    assert needed - {"gcc", "g++", "openssl"} <= set(of(stages()[0], "RUN")[0].split())


def test_image_runs_as_the_charts_user():
    _, final = stages()
    pod = chart.render()["StatefulSet", "ottla"]["spec"]["template"]["spec"]
    assert of(final, "USER") == [f"{pod['securityContext']['runAsUser']}:{pod['securityContext']['runAsGroup']}"]
    assert of(final, "ENTRYPOINT") == [f'["{chart.container(chart.render())["command"][0]}"]']
    (volume,) = of(final, "VOLUME")
    assert volume in {mount["mountPath"] for mount in chart.container(chart.render())["volumeMounts"]}


def test_image_has_the_libraries_of_the_binary():
    """debian:bookworm-slim has libc and libgcc; all else must be installed."""
    packages = {"libssl": "libssl3", "libcrypto": "libssl3", "libz": "zlib1g"}
    linked = subprocess.run(["ldd", tools.ottla()], check=True, capture_output=True, text=True).stdout
    names = {line.split()[0].split("/")[-1].split(".so")[0] for line in linked.splitlines()}
    installed = of(stages()[1], "RUN")[0]
    others = names - {"linux-vdso", "ld-linux-x86-64", "libc", "libm", "libgcc_s", "libpthread", "libdl", "librt"}
    assert "libssl" in others and "libstdc++" not in others
    for name in others:
        assert packages[name] in installed.split(), name


@pytest.mark.skipif(not machine.can(), reason="needs root and overlay file systems")
def test_steps_of_the_image_run(tmp_path):
    """The last stage's RUN, without apt (no network here), on a copy of this machine."""
    steps = [step.strip() for step in of(stages()[1], "RUN")[0].split("&&")]
    script = " && ".join(step for step in steps if "apt" not in step)
    done = machine.run(f"{script} && stat -c '%u:%g %a' /var/lib/ottla && id -u ottla", tmp_path)
    assert done.returncode == 0, done.stdout
    assert done.stdout.split() == ["10001:10001", "750", "10001"]


class Answer(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        assert self.path == "/health/ready"
        self.send_response(self.server.status)
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.mark.parametrize("status, healthy", [(200, True), (503, False)])
def test_healthcheck(status, healthy):
    with http.server.HTTPServer(("127.0.0.1", 0), Answer) as server:
        server.status = status
        thread = threading.Thread(target=server.handle_request)
        thread.start()
        done = subprocess.run([HEALTHCHECK, str(server.server_port)], capture_output=True, timeout=30)
        thread.join()
    assert (done.returncode == 0) == healthy


def test_healthcheck_of_nobody_and_of_ottla(tmp_path):
    (port,) = free_ports(1)
    assert subprocess.run([HEALTHCHECK, str(port)], capture_output=True).returncode
    broker = Broker(tmp_path)
    try:
        broker.start()
        subprocess.run([HEALTHCHECK, str(broker.metrics)], check=True)
    finally:
        broker.stop()


def start_with(file, environment, tmp_path):
    """Starts `ottla server` with a file of deploy/ on other ports; returns (advertised addresses, its log)."""
    external, other, metrics = free_ports(3)
    environment = {key: str(value) for key, value in environment.items()}
    if "KAFKA_LISTENERS" in environment:
        environment["KAFKA_LISTENERS"] = f"PLAINTEXT://127.0.0.1:{external},DOCKER://127.0.0.1:{other}"
    else:
        environment["KAFKA_LISTENERS"] = f"PLAINTEXT://127.0.0.1:{external}"
    environment |= {"KAFKA_LOG_DIRS": str(tmp_path / "data"), "KAFKA_OTTLA_METRICS_LISTENER": f"127.0.0.1:{metrics}"}
    log = tmp_path / "log"
    with log.open("wb") as out:
        process = subprocess.Popen([tools.ottla(), "server", file], env=environment, stdout=out, stderr=out)
    try:
        wait_for("the screen of a start", lambda: process.poll() is not None or "metrics  http" in log.read_text())
        text = log.read_text()
        assert process.poll() is None, text
        return re.search(r"clients +(.*)", text)[1].split(", "), text
    finally:
        process.terminate()
        assert process.wait(60) == 0


def test_the_images_configuration(tmp_path):
    advertised, _ = start_with(DEPLOY / "docker" / "server.properties", {}, tmp_path)
    assert advertised == ["localhost:9092"]


def test_the_packages_configuration(tmp_path):
    file = DEPLOY / "debian" / "server.properties"
    assert "\nlisteners=PLAINTEXT://127.0.0.1:9092\n" in file.read_text(), "nobody from outside, unless asked for"
    start_with(file, {}, tmp_path)


def test_compose(tmp_path):
    compose = yaml.safe_load((DEPLOY / "compose.yaml").read_text())
    services = compose["services"]
    assert [name for name, service in services.items() if "profiles" not in service] == ["ottla"]
    for service in services.values():
        assert all(port.startswith("127.0.0.1:") for port in service["ports"])
        for source in [volume.split(":")[0] for volume in service["volumes"]]:
            assert source in compose["volumes"] or (DEPLOY / source).is_file()
    build = services["ottla"]["build"]
    assert (DEPLOY / build["context"] / build["dockerfile"]).resolve() == DEPLOY / "Dockerfile"
    advertised, log = start_with(DEPLOY / "docker" / "server.properties", services["ottla"]["environment"], tmp_path)
    assert advertised == ["localhost:9092", "ottla:19092"], log


def test_the_worker_of_compose(tmp_path):
    broker = Broker(tmp_path)
    (rest,) = free_ports(1)
    text = (DEPLOY / "docker" / "connect.properties").read_text()
    paths = {"/tmp/spool": str(tmp_path / "spool"), "/var/lib/ottla": str(tmp_path / "state")}
    for theirs, ours in {"ottla:19092": f"127.0.0.1:{broker.kafka}", "0.0.0.0:8083": f"127.0.0.1:{rest}", **paths}.items():
        assert theirs in text
        text = text.replace(theirs, ours)
    (tmp_path / "connect.properties").write_text(text)
    log = (tmp_path / "worker.log").open("wb")
    broker.start()
    worker = subprocess.Popen([tools.ottla(), "connect-distributed", tmp_path / "connect.properties"], stdout=log, stderr=log)
    try:
        wait_for("a worker", lambda: worker.poll() is not None or exported(rest, quietly=True))
        with urllib.request.urlopen(f"http://127.0.0.1:{rest}/connectors", timeout=60) as answer:
            assert answer.read() == b"[]"
    finally:
        worker.terminate()
        assert worker.wait(60) == 0
        broker.stop()


@pytest.mark.skipif(not isolated(), reason="its ports need a host of its own, and that root")
def test_the_s3_server_of_compose(tmp_path):
    """It is the one that exactly once is tested with, and makes its bucket by the file's own command."""
    text = (DEPLOY / "compose.yaml").read_text()
    service = yaml.safe_load(text)["services"]["s3"]
    assert service["image"].split(":")[1] == servers.SEAWEEDFS.split("=")[1]
    assert "-master.telemetry=false" in service["command"].split()
    (make_bucket,) = re.findall(r"curl -X PUT (localhost:8333/\S+)$", text, re.M)
    host = Network(tmp_path, {})
    weed = servers.installed("seaweedfs") / "bin" / "weed"
    log = (tmp_path / "log").open("wb")
    process = subprocess.Popen(host.within(weed, *service["command"].replace("/data", str(tmp_path)).split()), stdout=log, stderr=log)

    def put(place, *options):
        command = host.within("curl", "-s", "-o", "/dev/null", "-w", "%{http_code}", "-X", "PUT", place, *options)
        return subprocess.run(command, capture_output=True, text=True, timeout=60).stdout

    try:
        wait_for("a bucket", lambda: put(make_bucket) == "200")
        once = [f"{make_bucket}/object", "-H", "If-None-Match: *", "-d", "x"]
        wait_for("an object", lambda: put(*once) == "200")
        assert put(*once) == "412"
        any_key = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", "any:key"]
        assert put(f"{make_bucket}/signed", "-d", "x", *any_key) == "200"
    finally:
        process.kill()
        process.wait()
        host.close()


def test_unit_is_right_and_hardened(tmp_path):
    if not shutil.which("systemd-analyze"):
        pytest.fail("systemd-analyze is missing: apt-get install systemd")
    here = tmp_path / "ottla.service"
    here.write_text(UNIT.read_text().replace("/usr/bin/ottla", str(tools.ottla())))
    done = subprocess.run(["systemd-analyze", "verify", here], capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")
    limit = f"--threshold={EXPOSURE_MAX}"
    subprocess.run(["systemd-analyze", "security", "--offline=true", limit, here], check=True, capture_output=True)


def test_unit_and_package_agree():
    unit = UNIT.read_text()
    manifest = tomllib.loads((tools.ROOT / "broker" / "Cargo.toml").read_text())["package"]["metadata"]["deb"]
    assert "ExecStart=/usr/bin/ottla server /etc/ottla/server.properties\n" in unit
    targets = {f"/{target}{source.split('/')[-1]}" for source, target, _ in manifest["assets"]}
    assert {"/usr/bin/ottla", "/etc/ottla/server.properties"} <= targets
    assert manifest["conf-files"] == ["/etc/ottla/server.properties"]
    # StateDirectory=ottla is /var/lib/ottla.
    assert "\nStateDirectory=ottla\n" in unit
    assert "\nlog.dirs=/var/lib/ottla\n" in (DEPLOY / "debian" / "server.properties").read_text()


LIFE_OF_A_PACKAGE = """
mkdir -p /run/systemd  # but not /run/systemd/system: there is no systemd to start it
dpkg --install /mnt/given/ottla.deb
id ottla
systemctl is-enabled ottla.service
install -d -o ottla -g ottla -m 0750 /var/lib/ottla
command=$(sed -n 's/^ExecStart=//p' /usr/lib/systemd/system/ottla.service)
run() { setpriv --reuid ottla --regid ottla --init-groups --inh-caps=-all --bounding-set=-all --no-new-privs -- $command & }
ready() { /mnt/given/healthcheck; }
run
until ready 2> /dev/null; do kill -0 $!; sleep 0.1; done
echo a payment | kcat -b 127.0.0.1:9092 -t payments -P
kill $!; wait $!
echo '# mine' >> /etc/ottla/server.properties
dpkg --install /mnt/given/ottla.deb
tail -n 1 /etc/ottla/server.properties
run
until ready 2> /dev/null; do kill -0 $!; sleep 0.1; done
kcat -b 127.0.0.1:9092 -t payments -C -o beginning -e -q
kill $!; wait $!
dpkg --remove ottla
test -e /etc/ottla/server.properties
dpkg --purge ottla
test ! -e /etc/ottla/server.properties && test ! -e /usr/bin/ottla
test -e /var/lib/ottla/meta.properties && echo the data is left
"""


@pytest.mark.full
def test_package_installs_starts_upgrades_and_goes(tmp_path):
    """On a copy of this machine. The package is what `make deb` left, named by OTTLA_DEB."""
    assert machine.can(), "needs root and overlay file systems"
    shutil.copy(os.environ["OTTLA_DEB"], tmp_path / "ottla.deb")
    shutil.copy(HEALTHCHECK, tmp_path / "healthcheck")
    done = machine.run(LIFE_OF_A_PACKAGE, tmp_path)
    assert done.returncode == 0, done.stdout
    lines = done.stdout.splitlines()
    assert "enabled" in lines and "# mine" in lines and "a payment" in lines
    assert lines[-1] == "the data is left"


@pytest.mark.full
def test_the_packaged_binary_is_stripped(tmp_path):
    subprocess.run(["dpkg-deb", "--extract", os.environ["OTTLA_DEB"], tmp_path], check=True)
    sections = subprocess.check_output(["readelf", "--sections", "--wide", tmp_path / "usr/bin/ottla"], text=True)
    assert ".text" in sections and ".symtab" not in sections


@pytest.mark.full
def test_the_package_depends_on_its_shared_libraries():
    depends = subprocess.check_output(["dpkg-deb", "--field", os.environ["OTTLA_DEB"], "Depends"], text=True)
    assert {"libgcc-s1", "libssl3", "zlib1g"} <= {entry.split()[0] for entry in depends.split(",")}
    assert "libc6 (>= 2." in depends
