"""Prints the license texts and notices of the crates that are linked into the packaged programs.

Usage: python3 packaging/licenses.py RUST-TARGET
"""

import json
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

from sbom import REPOSITORY, tree

NOTICE = re.compile("licen[cs]e|copying|copyright|notice", re.IGNORECASE)


def texts(directory: Path) -> set[str]:
    """Searches subdirectories too, because some crates bundle a C library."""
    files = (path for path in directory.rglob("*") if NOTICE.match(path.name) and path.suffix != ".rs")
    return {path.read_text("utf-8", errors="replace").strip() for path in files if path.is_file()}


def notices(target: str) -> str:
    command = ["cargo", "metadata", "--locked", "--format-version=1", f"--filter-platform={target}"]
    metadata = json.loads(subprocess.check_output(command, cwd=REPOSITORY))
    packages = {(package["name"], package["version"]): package for package in metadata["packages"]}
    users: defaultdict[str, list[str]] = defaultdict(list)
    for crate in sorted({crate for _, crate in tree(target)}):
        package = packages[crate.name, crate.version]
        if package["source"] is None:
            continue
        missing = f"The published crate has no license file. See {package['repository'] or 'its source code'}."
        for text in sorted(texts(Path(package["manifest_path"]).parent)) or [missing]:
            users[text].append(f"{crate.name} {crate.version} ({crate.license})")
    return "\n\n".join("\n".join(["=" * 80, *names, "", text]) for text, names in users.items())


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    print(notices(sys.argv[1]))
