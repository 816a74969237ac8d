"""The spec stays out of other users' reach and out of Ansible's output. The tasks run locally."""

import json
import os
import pathlib
import subprocess
import sys
import tempfile
import unittest

import yaml

ROLE = pathlib.Path(__file__).resolve().parent.parent / "roles/khactl"
SECRET = "value-of-a-token"
# Prints the changed value as khactl does, and fails to apply it.
KHACTL = f"""#!/bin/sh
case "$*" in
  *diff*) cat >/dev/null; echo '{{"changes": [{{"after": "{SECRET}"}}]}}' ;;
  *) echo "extraEnv.TOKEN: {SECRET}"; echo "error KHA2360: the cause" >&2; exit 1 ;;
esac
"""


class PrivateSpec(unittest.TestCase):
    """Each test has a directory with the spec's file."""

    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.root = pathlib.Path(directory.name)
        self.file = self.root / "cluster.yaml"
        (self.root / "khactl").write_text(KHACTL)
        (self.root / "khactl").chmod(0o755)

    def play(self, tasks, *options):
        """Runs task files of the role verbosely, and checks that the output lacks the secret."""
        host = {
            "ansible_connection": "local",
            "ansible_python_interpreter": sys.executable,
            "khactl_cluster_name": "prod",
            "khactl_founder": "cp1",
            "khactl_is_member": True,
            "khactl_has": {"spec": ""},
            "khactl_spec": {"controlPlane": {"apiServer": {"extraEnv": {"TOKEN": SECRET}}}},
        }
        roles = [{"name": str(ROLE), "tasks_from": name} for name in tasks]
        steps = [{"ansible.builtin.include_role": role} for role in roles]
        (self.root / "hosts.yml").write_text(json.dumps({"all": {"hosts": {"cp1": host}}}))
        (self.root / "play.yml").write_text(
            json.dumps([{"hosts": "all", "gather_facts": False, "tasks": steps}])
        )
        file = f"--extra-vars=khactl_spec_file={self.file}"
        path = str(self.root) + os.pathsep + os.environ["PATH"]
        ended = subprocess.run(
            ["ansible-playbook", "-vvv", "--diff", "-i", "hosts.yml", file, "play.yml", *options],
            cwd=self.root,
            env={**os.environ, "ANSIBLE_HOME": str(self.root), "PATH": path},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        self.assertNotIn(SECRET, ended.stdout)
        return ended

    def test_the_file_is_private_also_if_an_earlier_run_wrote_it(self):
        self.assertIn("changed=1", self.play(["protect_spec", "write_spec"], "--check").stdout)
        self.assertFalse(self.file.exists())
        self.play(["protect_spec", "write_spec"])
        written = self.file.stat()
        self.assertEqual(written.st_mode & 0o777, 0o600)
        self.assertIn(SECRET, self.file.read_text())
        self.file.chmod(0o644)
        self.assertIn("changed=1", self.play(["protect_spec", "write_spec"]).stdout)
        now = self.file.stat()
        self.assertEqual((now.st_mode, now.st_mtime_ns), (written.st_mode, written.st_mtime_ns))

    def test_errors_are_shown_without_the_values(self):
        ended = self.play(["review", "configure"])
        self.assertNotEqual(ended.returncode, 0)
        self.assertIn("error KHA2360: the cause", ended.stdout)
        self.file = self.root / "khactl" / "cluster.yaml"
        self.assertIn("was not written: mkdir", self.play(["write_spec"]).stdout)

    def test_every_task_with_the_spec_as_its_input_is_hidden_and_not_staged(self):
        files = ROLE.glob("tasks/*.yml")
        tasks = [task for file in files for task in yaml.safe_load(file.read_text())]
        users = [task for task in tasks if "{{ khactl_spec_text }}" in json.dumps(task)]
        self.assertTrue(users)
        for task in users:
            settings = (task.get("no_log"), task.get("vars", {}).get("ansible_pipelining"))
            self.assertEqual(settings, (True, True), task["name"])
