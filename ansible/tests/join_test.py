"""The task that joins a host. Ansible runs it locally, with a script in place of khactl."""

import os
import pathlib
import sys
import tempfile
import unittest

import yaml
from node_test import run

TASKS = pathlib.Path(__file__).resolve().parent.parent / "roles/khactl/tasks/join.yml"

# Records its token, and fails if $CODE is set.
KHACTL = """#!/bin/sh
echo "$KHACTL_TOKEN" >>"$CALLS"
[ -z "$CODE" ] || { echo "error $CODE" >&2; exit 1; }
"""


class Join(unittest.TestCase):
    """The output never has the token."""

    def test_a_failed_join_shows_its_error_but_not_its_token(self):
        hosts = {"quick": {"code": ""}, "stuck": {"code": "KHA2063"}, "refused": {"code": "KHA2002"}}
        common = {
            "ansible_python_interpreter": sys.executable,
            "khactl_timeout_seconds": 1800,
            "khactl_founder": "quick",
            "khactl_self": {"address": "127.0.0.1"},
            "khactl_begun": [],
            "khactl_init": {"skipped": True},
            "khactl_token": {"stdout": '{"token": "secret-token"}'},
        }
        tasks = [task for task in yaml.safe_load(TASKS.read_text()) if task["name"] in ("Join", "Show why a host could not join")]
        with tempfile.TemporaryDirectory() as directory:
            script = pathlib.Path(directory, "khactl")
            script.write_text(KHACTL)
            script.chmod(0o755)
            environment = {
                "PATH": directory + os.pathsep + os.environ["PATH"],
                "CALLS": directory + "/{{ inventory_hostname }}",
                "CODE": "{{ code }}",
            }
            passed, output = run([{"block": tasks, "environment": environment}], common, hosts)
            self.assertEqual(passed, {"quick"}, output)
            calls = {name: pathlib.Path(directory, name).read_text().count("secret-token") for name in hosts}
        self.assertEqual(calls, dict.fromkeys(hosts, 1))
        self.assertIn("error KHA2063", output)
        self.assertNotIn("secret-token", output)
