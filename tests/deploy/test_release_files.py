"""`deploy/release/build` packages OTTLA_BIN, and what it makes works outside a checkout."""

import json
import platform
import re
import subprocess
import tarfile
from pathlib import Path

import pytest
from test_packages import HEALTHCHECK, LIFE_OF_A_PACKAGE

from harness import chart, machine, tools
from harness.node import VERSION

pytestmark = [
    pytest.mark.full,
    pytest.mark.xdist_group("release"),
    pytest.mark.skipif(
        platform.freedesktop_os_release().get("VERSION_CODENAME") != "bookworm", reason="a release needs Debian 12"
    ),
]

NAME = f"ottla-{VERSION}-linux-{platform.machine()}"
# $1 is the README's commands.
DEMO = """
ip link set lo up
deploy/demo bin/ottla > demo.log 2>&1 &
trap 'kill $! && wait' EXIT
until grep -q 'Ctrl-C stops it' demo.log; do kill -0 $!; sleep 1; done
eval "$1"
"""


def output(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, timeout=900, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def checkout(tmp_path_factory):
    """A clean clone at the binary's commit."""
    folder = tmp_path_factory.mktemp("checkout")
    output("git", "clone", "--shared", "--no-checkout", tools.ROOT, folder)
    output("git", "checkout", re.search(r"^commit (\w+)$", output(tools.ottla(), "--version"), re.M)[1], cwd=folder)
    return folder


def build(checkout, folder, machine_name=None):
    command = [checkout / "deploy/release/build", folder, f"--{machine_name or platform.machine()}", tools.ottla()]
    # Compression takes minutes of CPU time, and shares the cores with the other tests' clusters.
    return subprocess.run(command, capture_output=True, text=True, timeout=3600)


@pytest.fixture(scope="module")
def files(checkout, tmp_path_factory):
    folder = tmp_path_factory.mktemp("releases")
    done = build(checkout, folder)
    assert done.returncode == 0, done.stdout + done.stderr
    return folder / f"ottla-{VERSION}"


def test_every_file_has_a_checksum(files):
    checked = {
        line.removesuffix(": OK") for line in output("sha256sum", "--check", "SHA256SUMS", cwd=files).splitlines()
    }
    assert checked == {file.name for file in files.iterdir()} - {"SHA256SUMS"} and len(checked) == 6


def test_the_readme_works_from_the_tarball(files, tmp_path):
    with tarfile.open(files / f"{NAME}.tar.gz") as archive:
        archive.extractall(tmp_path)
    (commands,) = re.findall(r"```sh\n(export PATH=.*?)```", (tmp_path / NAME / "README.md").read_text(), re.S)
    environment = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "HOME": str(tmp_path)}
    printed = output("unshare", "--net", "bash", "-ec", DEMO, "bash", commands, cwd=tmp_path / NAME, env=environment)
    assert "hello" in printed.splitlines()


def test_the_manual_links_only_to_files_of_the_tarball(files, tmp_path):
    with tarfile.open(files / f"{NAME}.tar.gz") as archive:
        archive.extractall(tmp_path)
    pages = [tmp_path / NAME / "README.md", *(tmp_path / NAME / "docs").rglob("*.md")]
    targets = [page.parent / link for page in pages for link in re.findall(r"\]\(([^):#]+)[)#]", page.read_text())]
    assert targets and [target for target in targets if not target.exists()] == []


def test_the_package_installs_and_has_the_licences(files, tmp_path):
    (package,) = files.glob("*.deb")
    assert "THIRD-PARTY-LICENSES.txt" in output("dpkg-deb", "--contents", package)
    (tmp_path / "ottla.deb").write_bytes(package.read_bytes())
    output("cp", HEALTHCHECK, tmp_path)
    done = machine.run(LIFE_OF_A_PACKAGE, tmp_path)
    assert done.returncode == 0 and "a payment" in done.stdout, done.stdout


def test_the_packaged_chart_names_the_image(files):
    with tarfile.open(files / f"{NAME}.oci.tar") as archive:
        (manifest,) = json.load(archive.extractfile("manifest.json"))
        config = json.load(archive.extractfile(manifest["Config"]))["config"]
    objects = chart.render(chart=files / f"ottla-{VERSION}.tgz")
    assert objects == chart.render() and [chart.container(objects)["image"]] == manifest["RepoTags"]
    assert f"commit {config['Labels']['org.opencontainers.image.revision']}\n" in output(tools.ottla(), "--version")
    assert (config["User"], config["Healthcheck"]["StartPeriod"]) == ("10001:10001", 120 * 10**9)


def test_the_sbom_and_the_licences_cover_what_is_shipped(files):
    components = json.loads((files / f"{NAME}.cdx.json").read_text())["components"]
    names = {component["name"] for component in components}
    versions = {component["name"]: component["version"] for component in components}
    vendored = ("lz4", "cJSON", "nanopb", "xxHash")
    for library in ("rocksdb", "librdkafka", "jemalloc", "zstd", *vendored, "rust-std", "libstdc++"):
        assert re.fullmatch(r"\d+\.\d+\.\d+", versions[library])
    assert ("zlib" in names) != ("[libz.so" in output("readelf", "--dynamic", tools.ottla()))
    assert versions["rust-librocksdb-sys"].endswith(f"+{versions['rocksdb']}")
    assert {"tokio", "openraft", "rust-librocksdb-sys", "preact", "libssl3"} <= names
    assert not {"proptest", "esbuild", "ottla-node", "libstdc++6"} & names
    text = (files / "THIRD-PARTY-LICENSES.txt").read_text()
    assert "The LevelDB Authors" in text and re.search(r"^uplot \S+ \(LICENSE\)$", text, re.M)
    assert f"libstdc++ {versions['libstdc++']}: GPL-3.0-or-later WITH GCC-exception-3.1" in text.splitlines()
    assert "AGPL" not in text and b"toku_" not in Path(tools.ottla()).read_bytes()


def test_a_wrong_binary_or_a_changed_tree_is_refused(checkout, tmp_path):
    other = "aarch64" if platform.machine() == "x86_64" else "x86_64"
    assert f"is not a program for {other}" in build(checkout, tmp_path, other).stderr
    copy = tmp_path / "copy"
    output("git", "clone", "--shared", checkout, copy)
    (copy / "README.md").write_text("changed")
    assert "the tree has changes" in build(copy, tmp_path).stderr
    # Without Cargo, any attempt to compile first fails with another error.
    without_cargo = {"PATH": "/usr/bin:/bin", "HOME": str(tmp_path)}
    command = ["make", "--assume-old=setup", "--assume-old=setup-tests", "release"]
    refused = subprocess.run(command, cwd=copy, env=without_cargo, capture_output=True, text=True)
    assert refused.returncode and "the tree has changes" in refused.stderr and "cargo" not in refused.stdout
    output("git", "-c", "user.name=test", "-c", "user.email=test@example.com", "commit", "-am", "change", cwd=copy)
    assert "was not built from commit" in build(copy, tmp_path).stderr


@pytest.mark.parametrize(
    "library, version, refusal",
    [
        ("libstdc++.so.6", "GLIBCXX_3.4", "needs a shared libstdc++"),
        ("libgcc_s.so.1", "GCC_14.0.0", "needs the symbol version GCC_14.0.0"),
        ("libm.so.6", "GLIBC_2.38", "needs the symbol version GLIBC_2.38"),
    ],
)
def test_a_binary_that_needs_other_libraries_is_refused(checkout, tmp_path, library, version, refusal):
    commit = output("git", "rev-parse", "HEAD", cwd=checkout).strip()
    (tmp_path / "versions").write_text(f"{version} {{ global: f; }};")
    (tmp_path / "library.c").write_text("void f(void) {}")
    (tmp_path / "main.c").write_text(f'void f(void); char commit[] = "{commit}"; int main(void) {{ f(); }}')
    options = f"-Wl,-soname={library},--version-script=versions"
    output("gcc", "-shared", options, "-o", "library.so", "library.c", cwd=tmp_path)
    output("gcc", "-o", "ottla", "main.c", "library.so", cwd=tmp_path)
    command = [checkout / "deploy/release/build", tmp_path, f"--{platform.machine()}", tmp_path / "ottla"]
    refused = subprocess.run(command, capture_output=True, text=True)
    assert refused.returncode and refusal in refused.stderr


def test_a_system_with_newer_libraries_is_refused(checkout, tmp_path):
    system = tmp_path / "os-release"
    system.write_text('ID=debian\nVERSION_ID="13"\nPRETTY_NAME="Debian GNU/Linux 13 (trixie)"\n')
    script = 'mount --bind "$0" /etc/os-release && make release-preflight'
    command = ["unshare", "--mount", "sh", "-c", script, system]
    refused = subprocess.run(command, cwd=checkout, capture_output=True, text=True)
    assert refused.returncode and re.search(r"build it on Debian 12, .* not Debian GNU/Linux 13", refused.stderr)
    output("make", "release-preflight", cwd=checkout)
