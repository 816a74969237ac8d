"""The retries of the task that joins a host. Ansible runs it locally, with a script in place of khactl."""

import os
import pathlib
import sys
import tempfile
import unittest

import yaml
from node_test import run

TASKS = pathlib.Path(__file__).resolve().parent.parent / "roles/khactl/tasks/join.yml"

# Records its token, and fails with $CODE the first $FAILURES times.
KHACTL = """#!/bin/sh
echo "$KHACTL_TOKEN" >>"$CALLS"
[ "$(wc -l <"$CALLS")" -gt "$FAILURES" ] || { echo "error $CODE" >&2; exit 1; }
"""


class Join(unittest.TestCase):
    """A slow join has all of khactl_timeout_seconds."""

    def test_only_a_step_timeout_is_retried_and_only_within_the_time_limit(self):
        hosts = {
            "quick": {"code": "", "failures": 0},
            "slow": {"code": "KHA2063", "failures": 2},
            "stuck": {"code": "KHA2063", "failures": 9},
            "short": {"code": "KHA2063", "failures": 9, "khactl_timeout_seconds": 600},
            "expired": {"code": "KHA2063 not ready after 30m", "failures": 9},
            "refused": {"code": "KHA2002", "failures": 9},
        }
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
                "FAILURES": "{{ failures }}",
            }
            passed, output = run([{"block": tasks, "environment": environment}], common, hosts)
            self.assertEqual(passed, {"quick", "slow"}, output)
            calls = {name: pathlib.Path(directory, name).read_text().count("secret-token") for name in hosts}
        self.assertEqual(calls, {"quick": 1, "slow": 3, "stuck": 3, "short": 1, "expired": 1, "refused": 1})
        self.assertIn("error KHA2063", output)
        self.assertNotIn("secret-token", output)
