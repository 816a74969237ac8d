"""Turns the variables for registries, the proxy and pools into spec fields, files and bundles."""

from __future__ import annotations

import copy
import os
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any

DOCUMENTATION = r"""
name: node_section
author: The khactl developers
version_added: "1.3.0"
short_description: Build the fields of spec.nodes from the role's variables
description:
  - Replaces passwords and the control node's paths with paths on the members, and drops the fields that only Ansible reads.
options:
  _input:
    description: The dictionaries registries, proxy, pools, containerd and kubelet.
    type: dict
    required: true
"""

EXAMPLES = r"""
- name: Show the fields
  ansible.builtin.debug:
    msg: "{{ {'proxy': {'https': 'http://proxy.example.org:3128'}} | khactl.cluster.node_section }}"
"""

RETURN = r"""
_value:
  description: The fields that are set. They contain no secret.
  type: dict
"""

Settings = Mapping[str, Any]

# As DEFAULT_COREDNS_SINCE in crates/model/src/releases.rs.
COREDNS_SINCE = 34
# Each with its section below spec.controlPlane, and its value in a new spec.
KEPT_FLAGS = {
    "kube-api-qps": (["controllerManager", "extraArgs"], "200"),
    "kube-api-burst": (["controllerManager", "extraArgs"], "300"),
    "goaway-chance": (["apiServer", "extraArgs"], "0.001"),
    "compareEvery": (["etcd"], "4h"),
}
METRICS_SERVER_SINCE = 34
KEPT_BY_KHACTL = ("protectHosts", "apiKeepalive", "standardPaths", "compareEvery", "networkPolicy")
KEPT_ADDONS = ("metricsServer", "localStorage", "networkPolicy")
# On the members. The role owns everything in it.
DIRECTORY = "/etc/khactl/pull-files"
FILE_FIELDS = ("caFile", "certFile", "keyFile", "passwordFile")
BUNDLE_FIELDS = ("bundleSource", "bundleDigest", "arch")
REGISTRY = re.compile(r"[A-Za-z0-9_\[][A-Za-z0-9_.:\[\]-]*")
URL_WITH_LOGIN = re.compile(r"(\w+://)?[^/]*@")


def _servers(settings: Settings) -> Iterator[tuple[str, str, Any]]:
    """Each registry and the proxy: its variable, the prefix of its files' names, and its fields."""
    for name, fields in settings.get("registries", {}).items():
        yield f"khactl_nodes_registries[{name!r}]", f"registry-{name}", fields or {}
    yield "khactl_nodes_proxy", "proxy", settings.get("proxy", {})


def _files(prefix: str, fields: Settings) -> dict[str, dict[str, Any]]:
    files = {field: {"source": os.path.expanduser(str(fields[field]))} for field in FILE_FIELDS if field in fields}
    if "password" in fields:
        files["passwordFile"] = {"content": fields["password"]}
    return {field: {"path": f"{DIRECTORY}/{prefix}.{field}", **file} for field, file in files.items()}


def _on_members(prefix: str, fields: Settings) -> dict[str, Any]:
    plain = {field: value for field, value in fields.items() if field != "password"}
    return {**plain, **{field: file["path"] for field, file in _files(prefix, fields).items()}}


def node_section(settings: Settings) -> dict[str, Any]:
    """The fields of `spec.nodes`. Empty settings add none, so that an older khactl reads the spec."""
    section = {
        **settings,
        "registries": {name: _on_members(f"registry-{name}", fields or {}) for name, fields in settings.get("registries", {}).items()},
        "proxy": _on_members("proxy", settings.get("proxy", {})),
        "pools": {
            name: {field: value for field, value in (pool or {}).items() if field not in BUNDLE_FIELDS}
            for name, pool in settings.get("pools", {}).items()
        },
    }
    return {field: value for field, value in section.items() if value}


def pull_files(settings: Settings) -> list[dict[str, Any]]:
    """The files for the members. Each has a `path`, and either a `source` on the control node or its `content`."""
    return [file for _, prefix, fields in _servers(settings) for file in _files(prefix, fields).values()]


def pool_bundles(pools: Settings) -> list[dict[str, str]]:
    """The pools' bundles that Ansible copies or downloads."""
    return [
        {
            "pool": name,
            "path": str(pool["bundle"]).rstrip("/"),
            "source": os.path.expanduser(str(pool.get("bundleSource", ""))),
            "digest": str(pool.get("bundleDigest", "")).lower(),
            "arch": str(pool.get("arch", "")),
        }
        for name, pool in pools.items()
        if pool and ("bundleSource" in pool or "arch" in pool)
    ]


def _server_problems(fields: Any) -> Iterator[str]:
    if not isinstance(fields, Mapping):
        yield "it must be a dictionary"
        return
    if "password" in fields and "passwordFile" in fields:
        yield "set either password or passwordFile"
    # A string from the vault is not a `str` in every release of Ansible.
    if isinstance(fields.get("password", ""), (int, float, list, Mapping, type(None))):
        yield "its password is not text: put it in quotes"
    for field, file in _files("", fields).items():
        if "source" in file and not (os.path.isabs(file["source"]) and os.path.isfile(file["source"])):
            # The value may be the secret itself.
            yield f"its {field} is not the absolute path of a file on the control node"
    mirrors = fields.get("mirrors")
    urls = [fields.get("http"), fields.get("https"), *(mirrors if isinstance(mirrors, list) else [mirrors])]
    if any(URL_WITH_LOGIN.match(str(url)) for url in urls):
        yield "a URL contains a login: use username and password instead"


def node_setting_problems(settings: Settings, nodes_enabled: bool) -> list[str]:
    """The mistakes that khactl cannot find in the spec, or only after a secret has been written there. No text quotes a secret."""
    given = {f"khactl_nodes_{name}": value for name, value in settings.items() if value != {}}
    problems = [f"{name} must be a dictionary" for name, value in given.items() if not isinstance(value, Mapping)]
    if not nodes_enabled:
        problems += [f"{name} needs khactl_nodes_enabled" for name in given]
    if problems:
        return problems
    for name in settings.get("registries", {}):
        if not REGISTRY.fullmatch(str(name)):
            return ["khactl_nodes_registries: each key must be a host with an optional port, without a scheme or a path"]
    for variable, _, fields in _servers(settings):
        problems += [f"{variable}: {text}" for text in _server_problems(fields)]
    for name, pool in settings.get("pools", {}).items():
        variable, fields = f"khactl_nodes_pools[{name!r}]", pool or {}
        if not isinstance(fields, Mapping):
            problems.append(f"{variable}: it must be a dictionary")
        elif any(field in fields for field in BUNDLE_FIELDS) and not os.path.isabs(str(fields.get("bundle"))):
            problems.append(f"{variable}: set bundle to the absolute path at which the members get its bundle")
        elif "bundleDigest" in fields and not pool_bundles({name: fields}):
            problems.append(f"{variable}: bundleDigest needs bundleSource or arch")
    return problems


def as_section(value: object) -> dict[str, Any]:
    """A section of the spec. An add-on may be written as only its switch."""
    if value is None:
        return {}
    return value if isinstance(value, dict) else {"enabled": value}


def kept_settings(document: Settings | None, from_backup: bool = False) -> dict[str, Any]:
    """The settings of a spec that khactl writes only into new specs. `from_backup` omits those that a restore takes from its backup."""
    spec = (document or {}).get("spec", {})
    nodes = spec.get("nodes") or {}
    addons = {name: as_section(value) for name, value in (spec.get("addons") or {}).items()}
    kept = {name: nodes.get(name) for name in ["protectHosts", "apiKeepalive"]}
    kept["standardPaths"] = (nodes.get("containerd") or {}).get("standardPaths")
    for name, (path, value) in KEPT_FLAGS.items():
        flags = spec
        for key in ["controlPlane", *path]:
            flags = flags.get(key) or {}
        # Other values came from the inventory, and go when it no longer has them.
        kept[name] = value if str(flags.get(name)) == value else None
    kept["minVersion"] = (addons.get("coredns") or {}).get("minVersion")
    kept.update({name: {"enabled": (addons[name] or {}).get("enabled", True)} for name in KEPT_ADDONS if name in addons})
    if (addons.get("metricsServer") or {}).get("minVersion"):
        kept["metricsServer"] = {"enabled": addons["metricsServer"].get("enabled", True), "minVersion": addons["metricsServer"]["minVersion"]}
    # With this field, khactl is new enough to keep them itself.
    if "recommendedFlags" in (spec.get("controlPlane") or {}):
        kept.update(dict.fromkeys(KEPT_BY_KHACTL))
    return {name: value for name, value in kept.items() if value is not None and (name in KEPT_FLAGS or not from_backup)}


def with_kept_settings(document: Settings, kept: Settings) -> dict[str, Any]:
    """Adds the result of `kept_settings` where the inventory sets nothing. They come last, so that a rerun writes the same text."""
    parents = {"protectHosts": ["nodes"], "apiKeepalive": ["nodes"], "standardPaths": ["nodes", "containerd"], "minVersion": ["addons", "coredns"]}
    parents.update({name: ["addons"] for name in KEPT_ADDONS})
    parents.update({flag: ["controlPlane", *path] for flag, (path, _) in KEPT_FLAGS.items()})
    result = copy.deepcopy(dict(document))
    minor = re.match(r"v?1\.(\d+)", str((result["spec"].get("controlPlane") or {}).get("kubernetesVersion")))
    for name in sorted(kept):
        # As in `khactl config init`, an older Kubernetes keeps kubeadm's CoreDNS.
        if name == "minVersion" and minor and int(minor[1]) < COREDNS_SINCE:
            continue
        section = result["spec"]
        for parent in parents[name]:
            section[parent] = as_section(section.get(parent))
            section = section[parent]
        value = kept[name]
        if name == "metricsServer" and minor and int(minor[1]) < METRICS_SERVER_SINCE:
            value = {"enabled": value["enabled"]}
        section.setdefault(name, value)
    return result


class FilterModule:
    """The collection's filters."""

    def filters(self) -> dict[str, Callable[..., Any]]:
        """By name."""
        return {
            "kept_settings": kept_settings,
            "node_section": node_section,
            "node_setting_problems": node_setting_problems,
            "pool_bundles": pool_bundles,
            "pull_files": pull_files,
            "with_kept_settings": with_kept_settings,
        }
