"""The third-party code in the binary and the image: its SBOM, and its licence texts."""

import dataclasses
import json
import re
import subprocess
import urllib.parse
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import installs

from . import debian

ROOT = Path(__file__).resolve().parents[2]
# Also matches those of the C and C++ libraries that a crate bundles.
LICENCE_FILE = re.compile(r"(un)?licen[sc]es?|copying|copyright|notice", re.IGNORECASE)
SOURCE_SUFFIXES = {".rs", ".py", ".sh", ".h", ".c", ".js", ".json", ".toml", ".yml", ".yaml"}
# broker/log/build.rs does not compile this part of RocksDB, which has licences of its own.
UNCOMPILED = "/rocksdb/utilities/transactions/lock/"
# The GitHub repository and licence of the C or C++ library that a crate bundles.
BUNDLED = {
    "rdkafka-sys": ("confluentinc/librdkafka", "BSD-2-Clause"),
    "rust-librocksdb-sys": ("facebook/rocksdb", "Apache-2.0 OR GPL-2.0-only"),
    "tikv-jemalloc-sys": ("jemalloc/jemalloc", "BSD-2-Clause"),
    "zstd-sys": ("facebook/zstd", "BSD-3-Clause OR GPL-2.0-only"),
}
# Other versioned libraries in a crate's source: the repository, the licence, and the header and macro with the version.
VENDORED = {
    "libz-sys": [("madler/zlib", "Zlib", "src/zlib/zlib.h", "ZLIB_VERSION")],
    "rdkafka-sys": [
        ("lz4/lz4", "BSD-2-Clause", "librdkafka/src/lz4.h", "LZ4_VERSION"),
        ("DaveGamble/cJSON", "MIT", "librdkafka/src/cJSON.h", "CJSON_VERSION"),
        ("nanopb/nanopb", "Zlib", "librdkafka/src/nanopb/pb.h", "NANOPB_VERSION"),
        ("Cyan4973/xxHash", "BSD-2-Clause", "librdkafka/src/rdxxhash.h", "XXH_VERSION"),
    ],
    "rust-librocksdb-sys": [("Cyan4973/xxHash", "BSD-2-Clause", "rocksdb/util/xxhash.h", "XXH_VERSION")],
}


@dataclasses.dataclass(frozen=True)
class Component:
    name: str
    version: str
    url: str
    licence: str = ""
    source: Path | None = None
    authors: str = ""

    def texts(self) -> Iterator[tuple[str, str]]:
        for path in sorted(self.source.rglob("*")) if self.source else ():
            is_licence = path.is_file() and LICENCE_FILE.match(path.name) and path.suffix not in SOURCE_SUFFIXES
            if is_licence and UNCOMPILED not in str(path):
                yield path.name, path.read_text(errors="replace").strip()


def bundled(crate: str, crate_version: str) -> Iterator[Component]:
    """Advisories name the library, not its crate. The crate's version ends with the library's, after a plus sign."""
    if crate.endswith("-sys") and (found := re.search(r"\+\D*([\d.]+)", crate_version)):
        if crate not in BUNDLED:
            raise ValueError(f"{crate} {crate_version} bundles a library; add it to BUNDLED in {__file__}")
        repository, licence = BUNDLED[crate]
        yield Component(repository.split("/")[1], found[1], f"pkg:github/{repository}@{found[1]}", licence)


def standard_library(binary: Path) -> Component:
    found = re.search(rb"rustc version ([\d.]+)", binary.read_bytes())
    if not found:
        raise ValueError(f"{binary} does not name its Rust compiler")
    version = found[1].decode()
    return Component("rust-std", version, f"pkg:github/rust-lang/rust@{version}", "MIT OR Apache-2.0")


def cpp_library(binary: Path) -> Component:
    """It is linked statically, and has the version of the newest GCC that the binary names."""
    versions = [found.decode() for found in re.findall(rb"GCC: \([^)\0]*\) (\d+\.\d+\.\d+)", binary.read_bytes())]
    if not versions:
        raise ValueError(f"{binary} does not name its C++ compiler")
    version = max(versions, key=lambda version: [*map(int, version.split("."))])
    url = f"pkg:generic/{urllib.parse.quote('libstdc++')}@{version}"
    return Component("libstdc++", version, url, "GPL-3.0-or-later WITH GCC-exception-3.1")


def vendored(crate: str, source: Path) -> Iterator[Component]:
    for repository, licence, header, macro in VENDORED.get(crate, ()):
        # The version is one string, or three macros with a number each.
        pattern = rf'^#define {macro}(?:_MAJOR|_MINOR|_RELEASE|_PATCH)? +(?:"\D*)?(\d[\d.]*)'
        version = ".".join(re.findall(pattern, (source / header).read_text(), re.MULTILINE))
        if not version:
            raise ValueError(f"{source / header} lacks {macro}; correct VENDORED in {__file__}")
        yield Component(repository.split("/")[1], version, f"pkg:github/{repository.lower()}@{version}", licence)


def crates(binary: Path, target: str) -> Iterator[Component]:
    """What is linked into the binary: no build scripts, macros or test dependencies."""

    def cargo(*arguments: str) -> str:
        return subprocess.check_output(["cargo", *arguments, "--locked"], cwd=ROOT, text=True)

    tree = cargo("tree", "-p", "ottla-broker", f"--target={target}", "--edges=normal,no-proc-macro", "--prefix=none")
    has_shared_zlib = "[libz.so" in subprocess.check_output(["readelf", "--dynamic", "--wide", binary], text=True)
    linked = set(re.findall(r"^(\S+) v(\S+)", tree, re.MULTILINE))
    for crate in json.loads(cargo("metadata", "--format-version=1", f"--filter-platform={target}"))["packages"]:
        name, version = crate["name"], crate["version"]
        if (name, version) in linked and crate["source"]:
            # Older crates separate the alternatives with a slash.
            licence = re.sub(r" ?/ ?", " OR ", crate["license"] or "")
            url, source = f"pkg:cargo/{name}@{urllib.parse.quote(version)}", Path(crate["manifest_path"]).parent
            yield Component(name, version, url, licence, source, ", ".join(crate["authors"]))
            yield from bundled(name, version)
            # libz-sys compiles its own copy only if it finds no shared zlib, as in a cross build.
            if name != "libz-sys" or not has_shared_zlib:
                yield from vendored(name, source)


def scripts() -> Iterator[Component]:
    """What the console's bundle contains."""
    folder = ROOT / "broker" / "console" / "ui"
    lock = (folder / "package-lock.json").read_bytes()

    def fill(directory: Path, run: Callable[..., None]) -> None:
        for name in ("package.json", "package-lock.json"):
            (directory / name).write_bytes((folder / name).read_bytes())
        run("npm", "ci", "--omit=dev", "--ignore-scripts", "--no-audit", "--no-fund")

    directory = Path(installs.install("tools", "console-bundled", lock, fill, "npm"))
    for path, package in json.loads(lock)["packages"].items():
        if path and not package.get("dev"):
            name, version = path.rsplit("node_modules/", 1)[1], package["version"]
            url = f"pkg:npm/{urllib.parse.quote(name)}@{version}"
            yield Component(name, version, url, package["license"], directory / path)


def of_image(archives: Sequence[Path]) -> Iterator[Component]:
    """Their licences are in the image, in /usr/share/doc."""
    for archive in archives:
        name, version, architecture = (debian.control(archive, key) for key in ("Package", "Version", "Architecture"))
        yield Component(name, version, f"pkg:deb/debian/{name}@{urllib.parse.quote(version)}?arch={architecture}")


def sbom(version: str, commit: str, components: Sequence[Component]) -> str:
    """In CycloneDX 1.6."""

    def entry(component: Component) -> dict[str, Any]:
        fields = {"type": "library", "name": component.name, "version": component.version, "purl": component.url}
        return fields | ({"licenses": [{"expression": component.licence}]} if component.licence else {})

    ottla = {"type": "application", "name": "ottla", "version": version}
    metadata = {"component": ottla | {"properties": [{"name": "commit", "value": commit}]}}
    document = {"bomFormat": "CycloneDX", "specVersion": "1.6", "version": 1, "metadata": metadata}
    return json.dumps(document | {"components": [*map(entry, components)]}, indent=2) + "\n"


def licences(components: Sequence[Component]) -> str:
    """Each text once, under the components that ship it."""
    lines, users = ["Ottla contains the following third-party software.", ""], dict[str, list[str]]()
    for component in sorted(set(components), key=lambda component: component.url):
        label, texts = f"{component.name} {component.version}", [*component.texts()]
        if not texts and not component.licence:
            raise ValueError(f"{label} names no licence")
        authors = f", by {component.authors}" if component.authors and not texts else ""
        lines.append(f"{label}: {component.licence or 'see below'}{authors}")
        for name, text in texts:
            users.setdefault(text, []).append(f"{label} ({name})")
    for text, labels in users.items():
        lines += ["", "=" * 80, *dict.fromkeys(labels), "-" * 80, text]
    return "\n".join(lines) + "\n"
