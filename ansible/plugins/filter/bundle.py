"""What is wrong with a bundle, before any host gets it."""

from __future__ import annotations

import hashlib
import json
import os
import re
import tarfile
import zlib

DOCUMENTATION = r"""
name: bundle_facts
author: The khactl developers
version_added: "1.0.0"
short_description: Read the manifest of a bundle on the control node
description:
  - Reads only the manifest. The import on the host verifies the binaries against it.
options:
  _input:
    description: The path of an archive from C(khactl bundle create), or of a bundle directory.
    type: str
    required: true
"""

EXAMPLES = r"""
- name: Read a bundle's manifest
  ansible.builtin.set_fact:
    told: "{{ '/srv/khactl/v1.34.3.tar.gz' | khactl.cluster.bundle_facts }}"
"""

RETURN = r"""
_value:
  description:
    - C(problem), empty for a valid bundle; C(folder), whether it is a directory; C(digest), C(kubernetes), C(etcd) and C(arch).
  type: dict
"""

MANIFEST = "manifest.json"
# As khactl has it: a thousand times what a manifest needs.
MANIFEST_BYTES_MAX = 1 << 20
DIGEST = re.compile(r"[0-9a-fA-F]{64}")


def _manifest_of_folder(path):
    with open(os.path.join(path, MANIFEST), "rb") as manifest:
        return manifest.read(MANIFEST_BYTES_MAX + 1)


def _manifest_of_file(path):
    """It stands first, so that nothing else is unpacked."""
    with tarfile.open(path, "r|gz") as archive:
        first = archive.next()
        if first is None or first.name != MANIFEST or not first.isreg():
            raise ValueError("its first entry is not %s" % MANIFEST)
        return archive.extractfile(first).read(MANIFEST_BYTES_MAX + 1)


def bundle_facts(path):
    """The manifest's words and its digest, or what is wrong with the bundle."""
    path = os.path.expanduser(str(path))
    folder = os.path.isdir(path)
    if not os.path.isabs(path):
        return {"problem": "%s is not an absolute path: specify the full path on the control node" % path, "folder": folder}
    try:
        text = _manifest_of_folder(path) if folder else _manifest_of_file(path)
        if len(text) > MANIFEST_BYTES_MAX:
            raise ValueError("its manifest is too large")
        manifest = json.loads(text)
        words = {field: str(manifest[field]) for field in ("kubernetes", "etcd", "arch")}
    except FileNotFoundError as error:
        return {"problem": "%s does not exist on the control node" % error.filename, "folder": folder}
    except (OSError, EOFError, tarfile.TarError, zlib.error, ValueError) as error:
        return {"problem": str(error) or type(error).__name__, "folder": folder}
    except (KeyError, TypeError):
        return {"problem": "its manifest must contain kubernetes, etcd and arch", "folder": folder}
    words.update(problem="", folder=folder, digest=hashlib.sha256(text).hexdigest())
    return words


def _source_problems(told, kubernetes, digest, variable, nodes):
    if told["problem"]:
        return [told["problem"]]
    if nodes == bool(told["etcd"]):
        return ["it is a bundle for %s" % ("the control plane: use `khactl bundle create --nodes`" if nodes else "nodes")]
    problems = []
    if digest and told["digest"] != digest:
        problems.append("its digest is %s, but %s_digest is %s: it is a different or altered bundle" % (told["digest"], variable, digest))
    # Kubelets may be older than the control plane; khactl checks the skew.
    if not nodes and told["kubernetes"] != kubernetes:
        problems.append("it contains Kubernetes %s, but khactl_kubernetes_version is %s" % (told["kubernetes"], kubernetes or "none"))
    return problems


def bundle_problems(hosts, told, kubernetes, digest, nodes=False):
    """Problems as texts for people. `hosts`: inventory_name, arch, and in manifest and nodes_manifest the digests of the installed
    bundles; `told`: what bundle_facts says of the source, or nothing where there is none."""
    variable, manifest = ("khactl_nodes_bundle", "nodes_manifest") if nodes else ("khactl_bundle", "manifest")
    digest = str(digest).lower()
    if digest and not DIGEST.fullmatch(digest):
        return ["%s_digest: %r is not a SHA-256 digest of 64 hexadecimal digits: `khactl bundle create` prints it" % (variable, digest)]
    problems = _source_problems(told, kubernetes, digest, variable, nodes) if told else []
    if problems:
        return ["%s_source: %s" % (variable, problem) for problem in problems]
    wanted = digest or (told or {}).get("digest", "")
    for host in hosts:
        if told and host["arch"] != told["arch"]:
            problems.append("%s has the architecture %s, but the bundle is for %s" % (host["inventory_name"], host["arch"], told["arch"]))
        if wanted and host[manifest] and host[manifest] != wanted:
            problems.append(
                "%s already has a different bundle at that path (digest %s, expected %s): set %s to another directory, "
                "because components may be running from this one" % (host["inventory_name"], host[manifest], wanted, variable)
            )
    return problems


class FilterModule:
    """The collection's filters."""

    def filters(self):
        """By name."""
        return {"bundle_facts": bundle_facts, "bundle_problems": bundle_problems}
