"""Prints a CycloneDX bill of materials of the crates that are linked into the packaged programs.

Usage: python3 packaging/sbom.py RUST-TARGET

It reads `cargo tree`, because `cargo metadata` would add the dependencies that only the tests' features turn on.
"""

import json
import re
import subprocess
import sys
import tomllib
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote

REPOSITORY = Path(__file__).resolve().parent.parent
PACKAGED = ("khactl", "khactl-agent", "khactl-vip", "khactl-node")
PRODUCT = "khactl"


class Crate(NamedTuple):
    name: str
    version: str
    license: str

    @property
    def ref(self) -> str:
        return f"{self.name}@{self.version}"


def tree(target: str) -> Iterator[tuple[int, Crate]]:
    """Yields each crate after the one that depends on it, with its depth."""
    command = ["cargo", "tree", "--locked", "--color=never", f"--target={target}", "--edges=normal,no-proc-macro"]
    command += ["--prefix=depth", "--format=|{l}|{p}", *(f"--package={name}" for name in PACKAGED)]
    for line in filter(None, subprocess.check_output(command, cwd=REPOSITORY, text=True).splitlines()):
        depth, terms, package = line.split("|", 2)
        name, version = package.split()[:2]
        # Older crates separate alternative licenses with a slash, which SPDX does not allow.
        yield int(depth), Crate(name, version.removeprefix("v"), re.sub(" */ *", " OR ", terms))


def component(crate: Crate, checksum: str | None) -> dict[str, object]:
    entry: dict[str, object] = {"type": "library", "bom-ref": crate.ref, "name": crate.name, "version": crate.version}
    if crate.license:
        entry["licenses"] = [{"expression": crate.license}]
    # The workspace's own crates have no checksum, and must not be mistaken for published ones of the same name.
    if checksum:
        entry["purl"] = f"pkg:cargo/{crate.name}@{quote(crate.version)}"
        entry["hashes"] = [{"alg": "SHA-256", "content": checksum}]
    return entry


def bill(target: str) -> dict[str, object]:
    locked = tomllib.loads((REPOSITORY / "Cargo.lock").read_text())["package"]
    checksums = {(package["name"], package["version"]): package.get("checksum") for package in locked}
    crates: set[Crate] = set()
    dependencies: dict[str, set[str]] = {PRODUCT: set()}
    path = [PRODUCT]
    for depth, crate in tree(target):
        crates.add(crate)
        dependencies[path[depth]].add(crate.ref)
        dependencies.setdefault(crate.ref, set())
        path[depth + 1 :] = [crate.ref]

    version = next(crate.version for crate in crates if crate.name == PRODUCT)
    contents = {
        "metadata": {
            "component": {"type": "application", "bom-ref": PRODUCT, "name": PRODUCT, "version": version},
            "properties": [{"name": "khactl:target", "value": target}],
        },
        "components": [component(crate, checksums[crate.name, crate.version]) for crate in sorted(crates)],
        "dependencies": [{"ref": ref, "dependsOn": sorted(refs)} for ref, refs in sorted(dependencies.items())],
    }
    # GitHub's attestation requires a serial number. Deriving it from the contents keeps the file reproducible.
    serial = uuid.uuid5(uuid.NAMESPACE_OID, json.dumps(contents))
    return {"bomFormat": "CycloneDX", "specVersion": "1.5", "serialNumber": serial.urn, "version": 1, **contents}


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    print(json.dumps(bill(sys.argv[1]), indent=2))
