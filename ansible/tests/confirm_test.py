"""The confirmation of a spec. Ansible runs the role's tasks locally, with a script in place of khactl."""

import hashlib
import json
import os
import pathlib
import subprocess
import sys
import tempfile
import unittest

import yaml

ROLE = pathlib.Path(__file__).resolve().parent.parent / "roles/khactl"
WARNING = "this removes or turns off settings of cluster prod: spec.backup"
# Records each command and its input, and prints $DIFFERENCE for `config diff`.
KHACTL = """#!/bin/sh
cd "$(dirname "$0")"
echo "$*" >>commands
case "$*" in *diff*) cat >spec; echo "$DIFFERENCE" ;; esac
"""


def play(tasks, warnings, **variables):
    """Runs a task file of the role. Returns the ended run, khactl's commands and the compared spec."""
    with tempfile.TemporaryDirectory() as directory:
        root = pathlib.Path(directory)
        (root / "khactl").write_text(KHACTL)
        (root / "khactl").chmod(0o755)
        difference = {"changes": [{"path": "spec.backup"}], **({"warnings": warnings} if warnings else {})}
        one = {
            "hosts": "all",
            "connection": "local",
            "gather_facts": False,
            "vars_files": [str(ROLE / "vars/main.yml")],
            "tasks": [{"ansible.builtin.import_tasks": str(ROLE / "tasks" / tasks)}],
        }
        host = {
            **yaml.safe_load((ROLE / "defaults/main.yml").read_text()),
            "ansible_python_interpreter": sys.executable,
            "khactl_cluster_name": "prod",
            "khactl_founder": "cp1",
            "khactl_is_member": True,
            "khactl_has": {"spec": ""},
            **variables,
        }
        (root / "hosts.yml").write_text(json.dumps({"all": {"hosts": {"cp1": host}}}))
        (root / "play.yml").write_text(json.dumps([one]))
        environment = {
            "ANSIBLE_HOME": directory,
            "DIFFERENCE": json.dumps(difference),
            "PATH": directory + os.pathsep + os.environ["PATH"],
        }
        ended = subprocess.run(
            ["ansible-playbook", "-i", "hosts.yml", "play.yml"],
            cwd=directory,
            env={**os.environ, **environment},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        assert (root / "spec").exists(), ended.stdout
        return ended, (root / "commands").read_text().splitlines(), (root / "spec").read_text()


class Confirmation(unittest.TestCase):
    """Nothing is turned off without khactl_confirm_spec."""

    def test_only_a_confirmed_removal_is_applied(self):
        apply = "config apply -f /etc/khactl/cluster.yaml"
        for warnings, variables, succeeds, applied in [
            ([], {}, True, [apply]),
            ([WARNING], {}, False, []),
            ([WARNING], {"khactl_confirm_spec": "true"}, True, [apply + " --yes"]),
            ([WARNING], {"khactl_skip_unconfirmed_spec": True}, True, []),
        ]:
            ended, commands, _ = play("configure.yml", warnings, **variables)
            self.assertEqual((ended.returncode == 0, commands[1:]), (succeeds, applied), ended.stdout)
            self.assertEqual("spec.backup" in ended.stdout, bool(warnings), ended.stdout)
            self.assertEqual("khactl_confirm_spec=true" in ended.stdout, not applied, ended.stdout)

    def test_the_review_reads_an_unchanged_spec_from_its_file_and_passes_a_null_on(self):
        spec = {"controlPlane": {"apiServer": {"extraArgs": {"profiling": None}}}}
        ended, commands, text = play("review.yml", [], khactl_spec=spec)
        self.assertEqual((ended.returncode, commands), (0, ["-o json config diff -f /dev/stdin"]), ended.stdout)
        self.assertEqual(yaml.safe_load(text)["spec"], spec)
        # The command module adds a newline to its input.
        has = {"spec": hashlib.sha256(text[:-1].encode()).hexdigest()}
        ended, commands, _ = play("review.yml", [WARNING], khactl_spec=spec, khactl_has=has)
        self.assertEqual(commands, ["-o json config diff -f /etc/khactl/cluster.yaml"])
        self.assertNotEqual(ended.returncode, 0, ended.stdout)
        self.assertIn("khactl_confirm_spec=true", ended.stdout)
