"""Writes the last stage of deploy/Dockerfile as an OCI image archive.

It unpacks Debian's packages and runs none of their programs, so it needs no container runtime, root or emulator.
"""

import gzip
import hashlib
import io
import json
import re
import subprocess
import tarfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from . import debian

ROOT = Path(__file__).resolve().parents[2]
# What the chart's scripts, `kubectl exec` and `kubectl cp` need of the base image.
BASE_PACKAGES = ("base-files", "bash", "coreutils", "dash", "findutils", "grep", "libc-bin", "sed", "tar")
MERGED = ("bin", "sbin", "lib", "lib64")
UNUSED = re.compile(r"usr/share/((man|info|locale|lintian)/|doc/[^/]+/(?!copyright$))")
OCI = "application/vnd.oci.image"


def instructions() -> Iterator[tuple[str, str]]:
    text = (ROOT / "deploy" / "Dockerfile").read_text().replace("\\\n", "")
    for line in text.rsplit("\nFROM ", 1)[1].splitlines()[1:]:
        if line and not line.startswith("#"):
            keyword, _, rest = line.partition(" ")
            yield keyword, rest


def packages(architecture: str, *, fresh: bool = False) -> list[Path]:
    (run,) = [rest for keyword, rest in instructions() if keyword == "RUN"]
    names = run.split("--no-install-recommends")[1].split("&&")[0].split()
    return debian.download("image", architecture, [*BASE_PACKAGES, *names], fresh=fresh)


def configuration() -> dict[str, Any]:
    config: dict[str, Any] = {"Env": ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"]}
    for keyword, rest in instructions():
        match keyword:
            case "USER":
                config["User"] = rest
            case "WORKDIR":
                config["WorkingDir"] = rest
            case "VOLUME":
                config["Volumes"] = {rest: {}}
            case "EXPOSE":
                config["ExposedPorts"] = {f"{port}/tcp": {} for port in rest.split()}
            case "ENTRYPOINT" | "CMD":
                config[keyword.title()] = json.loads(rest)
            case "HEALTHCHECK":
                options, command = rest.split("CMD ")
                config["Healthcheck"] = {"Test": ["CMD", *json.loads(command)]} | {
                    name.title().replace("-", ""): int(number) * (10**9 if unit else 1)
                    for name, number, unit in re.findall(r"--([a-z-]+)=(\d+)(s?)", options)
                }
            case "RUN" | "COPY":
                pass
            case _:
                raise ValueError(f"deploy/Dockerfile: {keyword} is not supported in the last stage")
    return config


class Layer:
    """A file system with a merged /usr."""

    def __init__(self) -> None:
        self.entries: dict[str, tuple[tarfile.TarInfo, bytes]] = {}

    def add(self, path: str, data: bytes | None, mode: int = 0o644, owner: int = 0) -> None:
        """Without data, a directory."""
        name = path.lstrip("/")
        if (parent := name.rpartition("/")[0]) and parent not in self.entries:
            self.add(parent, None, 0o755)
        entry = tarfile.TarInfo(name)
        entry.type, entry.size = (tarfile.DIRTYPE, 0) if data is None else (tarfile.REGTYPE, len(data))
        entry.mode, entry.uid, entry.gid = mode, owner, owner
        self.entries[name] = entry, data or b""

    def unpack(self, package: Path) -> None:
        def merged(name: str) -> str:
            name = name.removeprefix("./")
            return f"usr/{name}" if name.split("/")[0] in MERGED else name

        files = subprocess.check_output(["dpkg-deb", "--fsys-tarfile", package])
        with tarfile.open(fileobj=io.BytesIO(files)) as archive:
            for entry in archive:
                if entry.name == "." or (entry.issym() and entry.name[2:] in MERGED):
                    continue
                file = archive.extractfile(entry) if entry.isfile() else None
                entry.name, entry.mode = merged(entry.name), entry.mode & 0o1777
                entry.linkname = merged(entry.linkname) if entry.islnk() else entry.linkname
                # After the merge, a compatibility link can have the name of its own target.
                if not UNUSED.match(entry.name) and not (entry.issym() and merged(entry.linkname[1:]) == entry.name):
                    self.entries[entry.name] = entry, file.read() if file else b""

    def link_merged_directories(self) -> None:
        for name in MERGED:
            if f"usr/{name}" in self.entries:
                entry = tarfile.TarInfo(name)
                entry.type, entry.linkname, entry.mode = tarfile.SYMTYPE, f"usr/{name}", 0o777
                self.entries[name] = entry, b""

    def to_bytes(self) -> bytes:
        with io.BytesIO() as buffer:
            with tarfile.open(fileobj=buffer, mode="w") as archive:
                for entry, data in self.entries.values():
                    archive.addfile(entry, io.BytesIO(data))
            return buffer.getvalue()


def base_layer(archives: Sequence[Path], uid: int, home: str) -> Layer:
    layer = Layer()
    for package in archives:
        layer.unpack(package)
    layer.link_merged_directories()
    # What the packages' scripts and the Dockerfile's RUN create. Scanners read the status file.
    status = "".join(f"{debian.control(package)}\nStatus: install ok installed\n\n" for package in archives)
    roots = [data for name, (_, data) in layer.entries.items() if name.startswith("usr/share/ca-certificates/mozilla/")]
    layer.add("etc/ssl/certs/ca-certificates.crt", b"\n".join(roots))
    for path, text in {
        "var/lib/dpkg/status": status,
        "etc/passwd": f"root:x:0:0::/root:/bin/bash\nottla:x:{uid}:{uid}::{home}:/usr/sbin/nologin\n",
        "etc/group": f"root:x:0:\nottla:x:{uid}:\n",
        "etc/nsswitch.conf": "passwd: files\ngroup: files\nhosts: files dns\n",
    }.items():
        layer.add(path, text.encode())
    layer.add(home, None, 0o750, uid)
    return layer


def write(
    file: Path,
    binary: Path,
    archives: Sequence[Path],
    tags: Sequence[str],
    *,
    settings: Mapping[str, Any] | None = None,
    documents: Sequence[Path] = (),
    compression: int = 6,
) -> None:
    """`tags` are like ottla:1.2.3, and `settings` add to the Dockerfile's. The architecture is that of the packages."""
    config = configuration() | dict(settings or {})
    top = Layer()
    for source, target in (rest.split()[-2:] for keyword, rest in instructions() if keyword == "COPY"):
        path = binary if source == "/ottla" else ROOT / source
        top.add(target, path.read_bytes(), 0o755 if path.stat().st_mode & 0o100 else 0o644)
    for document in documents:
        top.add(f"usr/share/doc/ottla/{document.name}", document.read_bytes())
    base = base_layer(archives, int(config["User"].split(":")[0]), config["WorkingDir"])
    layers = [base.to_bytes(), top.to_bytes()]
    (architecture,) = {debian.control(package, "Architecture") for package in archives} - {"all"}
    layout = Layer()

    def digest(data: bytes) -> str:
        return f"sha256:{hashlib.sha256(data).hexdigest()}"

    def path_of(descriptor: Mapping[str, Any]) -> str:
        return f"blobs/{descriptor['digest'].replace(':', '/')}"

    def store(kind: str, data: bytes) -> dict[str, Any]:
        descriptor = {"mediaType": f"{OCI}.{kind}", "digest": digest(data), "size": len(data)}
        layout.add(path_of(descriptor), data)
        return descriptor

    platform = {"architecture": architecture, "os": "linux"}
    image = platform | {"config": config, "rootfs": {"type": "layers", "diff_ids": [*map(digest, layers)]}}
    stored = store("config.v1+json", json.dumps(image).encode())
    blobs = [store("layer.v1.tar+gzip", gzip.compress(layer, compression, mtime=0)) for layer in layers]
    manifest = {"schemaVersion": 2, "mediaType": f"{OCI}.manifest.v1+json", "config": stored, "layers": blobs}
    entry = store("manifest.v1+json", json.dumps(manifest).encode()) | {"platform": platform}
    names = [
        {"io.containerd.image.name": f"docker.io/library/{tag}", "org.opencontainers.image.ref.name": tag}
        for tag in tags
    ]
    for name, content in {
        "oci-layout": {"imageLayoutVersion": "1.0.0"},
        "index.json": {"schemaVersion": 2, "manifests": [entry | {"annotations": name} for name in names]},
        # For `docker load`.
        "manifest.json": [{"Config": path_of(stored), "RepoTags": [*tags], "Layers": [*map(path_of, blobs)]}],
    }.items():
        layout.add(name, json.dumps(content).encode())
    file.write_bytes(layout.to_bytes())
