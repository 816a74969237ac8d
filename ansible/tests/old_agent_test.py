"""The script with which the packages and the playbook refuse a khad older than 0.7.0."""

import pathlib
import subprocess
import tempfile
import unittest

SCRIPT = pathlib.Path(__file__).resolve().parent.parent / "roles/khactl/files/refuse-old-agent"
MEMBER = ["var/lib/khactl/state/member.json"]

# The script runs the binary of a process, so a shell script cannot stand in for khad.
KHAD = r"""
#include <stdio.h>
int main(int count, char **words) { count > 1 ? puts("khad " VERSION) : getchar(); }
"""


def check(version, files, config=None, path="usr/bin/khad", state="running"):
    """Runs the script as dpkg does, below a directory that has these files and this khad."""
    with tempfile.TemporaryDirectory() as directory:
        root = pathlib.Path(directory).resolve()
        contents = dict.fromkeys([path, *files], "")
        if config:
            contents["etc/khactl/khad.yaml"] = config
        for name, text in contents.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(text)
        khad = root / path
        khad.unlink()
        build = ["cc", f'-DVERSION="{version}"', "-xc", "-o", khad, "-"]
        subprocess.run(build, input=KHAD, text=True, check=True)
        with subprocess.Popen([khad], stdin=subprocess.PIPE) as process:
            if state == "stopped":
                process.communicate()
            elif state == "deleted":
                khad.unlink()
            environment = {"DPKG_ROOT": str(root), "PATH": "/usr/bin:/bin"}
            command = ["sh", "-eu", SCRIPT]
            return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


class OldAgent(unittest.TestCase):
    """Only a member with an old khad that runs is refused."""

    def test_a_member_is_refused_with_both_ways(self):
        for outcome in [
            check("0.1.0", MEMBER),
            check("0.6.0", MEMBER, path="usr/local/bin/khad", state="deleted"),
            check("0.6.0", ["srv/data/state/member.json"], config='dataDir: "/srv/data"\n'),
        ]:
            self.assertEqual(outcome.returncode, 1, outcome)
            for part in ["runs khad 0.", "to 0.7.0, one at a time", "systemctl stop khad"]:
                self.assertIn(part, outcome.stderr)

    def test_other_hosts_pass_silently(self):
        for outcome in [
            check("0.7.0", MEMBER),
            check("0.10.0", MEMBER),
            check("0.6.0", MEMBER, state="stopped"),
            check("0.6.0", MEMBER, path="lab/khad"),
            check("0.6.0", []),
            check("0.6.0", [*MEMBER, "var/lib/khactl/state/departed.json"]),
        ]:
            self.assertEqual((outcome.returncode, outcome.stderr), (0, ""), outcome)

    def test_rpm_finds_no_macro_in_it(self):
        self.assertNotIn("%", SCRIPT.read_text())
