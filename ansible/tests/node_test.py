"""The checks of the role khactl_node. Ansible evaluates them on given facts, and contacts no host."""

import json
import os
import pathlib
import re
import subprocess
import tempfile
import unittest

import yaml

ROLE = pathlib.Path(__file__).resolve().parent.parent / "roles/khactl_node"


def task(file, name):
    """One task of the role."""
    (found,) = [one for one in yaml.safe_load((ROLE / "tasks" / file).read_text()) if one["name"] == name]
    return found


def run(tasks, common, hosts):
    """The hosts that pass the tasks, and the output."""
    defaults = yaml.safe_load((ROLE / "defaults/main.yml").read_text())
    inventory = {"khactl_hosts": {"vars": {**defaults, **common}, "hosts": hosts}}
    play = {"hosts": "all", "connection": "local", "gather_facts": False, "vars_files": [str(ROLE / "vars/main.yml")], "tasks": tasks}
    with tempfile.TemporaryDirectory() as directory:
        pathlib.Path(directory, "hosts.yml").write_text(json.dumps(inventory))
        pathlib.Path(directory, "play.yml").write_text(json.dumps([play]))
        output = subprocess.run(
            ["ansible-playbook", "-i", "hosts.yml", "play.yml"],
            cwd=directory,
            env={**os.environ, "ANSIBLE_HOME": directory, "ANSIBLE_NOCOLOR": "1"},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        ).stdout
    return set(re.findall(r"^(\w+) +: .* failed=0", output, re.MULTILINE)), output


class Node(unittest.TestCase):
    """Mistakes are found before a node changes."""

    def test_the_second_address_is_the_hosts_own_in_the_other_family(self):
        addresses = " 10.77.0.11/24 10.77.0.12/24 fd77::100/64 fd77::11/64"
        common = {
            "khactl_kubernetes_version": "v1.34.3",
            "khactl_address": "10.77.0.11",
            "khactl_vip_addresses": ["fd77::100/64"],
            "khactl_node_inspection": {"stdout": json.dumps({"joined": True, "addresses": addresses})},
        }
        second = {"single": "", "dual": "fd77::11", "vip": "fd77::100", "foreign": "fd77::1", "same": "10.77.0.12"}
        tasks = [task("check.yml", name) for name in ["Record the host's state", "Refuse a host that cannot be a node"]]
        tasks.append({"ansible.builtin.debug": {"msg": "{{ khactl_node_flags[0] }}"}})
        passed, output = run(tasks, common, {name: {"khactl_node_second_address": value} for name, value in second.items()})
        self.assertEqual(passed, {"single", "dual"}, output)
        self.assertCountEqual(re.findall(r'--node-ip=(.*)"', output), ["10.77.0.11", "10.77.0.11,fd77::11"])

    def test_containerd_1_is_refused_before_the_drain(self):
        def node(version, runtime, *ignored):
            return {
                "khactl_kubernetes_version": version,
                "khactl_node_cluster": {"kubernetes_version": version},
                "khactl_node_read": {"stdout_lines": [f"node|v1.37.0|True|||{runtime}"]},
                "khactl_node_ignore_preflight_errors": ignored,
            }

        hosts = {
            "old": node("v1.38.0", "containerd://1.6.20~ds1"),
            "ignored": node("v1.38.0", "containerd://1.7.28", "ContainerRuntimeVersion"),
            "earlier": node("v1.37.3", "containerd://1.6.20~ds1"),
            "new": node("v1.38.0", "containerd://2.1.4"),
            "other": node("v1.38.0", "cri-o://1.38.0"),
        }
        tasks = [task("upgrade_read.yml", "Record the Node's state"), task("upgrade_validate.yml", "Refuse a node that cannot be upgraded")]
        passed, output = run(tasks, {"khactl_node_installation": {"stdout": "path=/usr/local/bin/kubelet ;"}}, hosts)
        self.assertEqual(passed, set(hosts) - {"old"}, output)
        self.assertIn("old runs containerd://1.6.20~ds1", output)
