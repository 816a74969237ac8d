"""The variables for registries, the proxy, pools and metrics-server. Ansible runs the role's tasks locally, with a script in place of khactl."""

import json
import os
import pathlib
import subprocess
import sys
import tempfile
import unittest

import yaml

COLLECTION = pathlib.Path(__file__).resolve().parent.parent
ROLE = COLLECTION / "roles/khactl"
sys.path.insert(0, str(COLLECTION / "plugins/filter"))

from node_settings import DIRECTORY, kept_settings, node_section, node_setting_problems, pool_bundles, with_kept_settings  # noqa: E402

SECRET = "s3cret {{ $HOME' \\n"
# The spec that `config init` prints; `config show` prints $ACTIVE.
KHACTL = """#!/bin/sh
case "$2" in
  init) echo 'spec: {nodes: {protectHosts: true, apiKeepalive: true, containerd: {standardPaths: true}},
    addons: {metricsServer: {minVersion: v0.9.0}, localStorage: {}}}' ;;
  show) echo "$ACTIVE" ;;
esac
"""


def play(directory, files, variables, *options):
    """Runs task files of the role, with `directory` in place of /etc/khactl. Returns the output and the spec's text."""
    root = pathlib.Path(directory)
    script = root / "khactl"
    script.write_text(KHACTL)
    script.chmod(0o755)
    text = "".join((ROLE / "tasks" / file).read_text().removeprefix("---") for file in files)
    text = text.replace("role_path", repr(str(ROLE))).replace("/etc/khactl", directory)
    text = text.replace("{{ item.path }}", "{{ item.path | replace('/etc/khactl', directory) }}")
    text = text.replace("map(attribute='path')", "map(attribute='path') | map('replace', '/etc/khactl', directory)")
    write = {"ansible.builtin.copy": {"content": "{{ khactl_spec_text }}", "dest": f"{directory}/spec", "mode": "0600"}}
    one = {
        "hosts": "all",
        "connection": "local",
        "gather_facts": False,
        "environment": {"PATH": directory + os.pathsep + os.environ["PATH"], "ACTIVE": "{{ active | default('') }}"},
        "vars_files": [str(ROLE / "vars/main.yml")],
        "tasks": [*yaml.safe_load(text), write],
    }
    common = {"ansible_python_interpreter": sys.executable, "directory": directory, "khactl_cluster_name": "prod", "khactl_nodes_enabled": True}
    defaults = yaml.safe_load((ROLE / "defaults/main.yml").read_text())
    (root / "hosts.yml").write_text(json.dumps({"all": {"hosts": {"cp1": {**defaults, **common, **variables}}}}))
    (root / "play.yml").write_text(json.dumps([one]))
    ended = subprocess.run(
        ["ansible-playbook", "-vvv", "--diff", "-i", "hosts.yml", "play.yml", *options],
        cwd=directory,
        env={**os.environ, "ANSIBLE_HOME": directory, "ANSIBLE_NOCOLOR": "1"},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    assert ended.returncode == 0, ended.stdout
    return ended.stdout, (root / "spec").read_text()


class Filters(unittest.TestCase):
    """The spec gets paths on the members, and nothing that only Ansible reads."""

    def test_the_spec_has_no_secret_and_no_empty_section(self):
        pools = {"arm": {"bundle": "/b/arm/", "arch": "arm64"}, "plain": None, "own": {"bundle": "/b/own"}}
        registries = {"r.test:5000": {"username": "u", "password": SECRET, "caFile": "/ca"}}
        prefix = f"{DIRECTORY}/registry-r.test:5000"
        self.assertEqual(
            node_section({"registries": registries, "pools": pools, "proxy": {}, "containerd": {}}),
            {
                "registries": {"r.test:5000": {"username": "u", "caFile": f"{prefix}.caFile", "passwordFile": f"{prefix}.passwordFile"}},
                "pools": {"arm": {"bundle": "/b/arm/"}, "plain": {}, "own": {"bundle": "/b/own"}},
            },
        )
        self.assertEqual(pool_bundles(pools), [{"pool": "arm", "path": "/b/arm", "source": "", "digest": "", "arch": "arm64"}])

    def test_each_mistake_is_named_without_its_secret(self):
        for settings, expected in [
            ({"registries": ["r.test"]}, "must be a dictionary"),
            ({"registries": {"r.test": "s3cret"}}, "must be a dictionary"),
            ({"registries": {"../s3cret": {}}}, "without a scheme or a path"),
            ({"registries": {"r.test": {"passwordFile": "s3cret"}}}, "absolute path"),
            ({"registries": {"r.test": {"password": "s3cret", "passwordFile": __file__}}}, "either"),
            ({"registries": {"r.test": {"password": 83}}}, "quotes"),
            ({"registries": {"r.test": {"mirrors": ["https://u:s3cret@m.test"]}}}, "login"),
            ({"proxy": {"https": "http://u:s3cret@p.test:3128"}}, "login"),
            ({"pools": {"arm": {"arch": "arm64"}}}, "set bundle"),
            ({"pools": {"arm": {"bundle": "/b", "bundleDigest": "0"}}}, "needs bundleSource"),
        ]:
            (problem,) = node_setting_problems(settings, True)
            self.assertIn(expected, problem)
            self.assertNotIn("s3cret", problem)
        valid = {"registries": {"[fd00::1]:5000": {"caFile": __file__}, "r.test": None}, "pools": {"a": None}}
        self.assertEqual(node_setting_problems(valid, True), [])
        self.assertEqual(node_setting_problems({"proxy": {}, "pools": {"a": {}}}, False), ["khactl_nodes_pools needs khactl_nodes_enabled"])

    def test_only_the_generated_request_limit_is_kept(self):
        def spec(flags):
            return {"spec": {"controlPlane": {"controllerManager": {"extraArgs": flags}}}}

        generated = spec({"kube-api-qps": "200", "kube-api-burst": "300"})
        generated["spec"]["controlPlane"]["apiServer"] = {"extraArgs": {"goaway-chance": "0.001"}}
        generated["spec"]["controlPlane"]["etcd"] = {"compareEvery": "4h"}
        self.assertEqual(with_kept_settings({"spec": {}}, kept_settings(generated)), generated)
        self.assertEqual(kept_settings(spec({"kube-api-qps": "50", "v": "2"})), {})

    def test_the_inventory_overrides_a_kept_setting(self):
        active = {"nodes": {"protectHosts": False, "pools": {"a": {"containerd": {"standardPaths": True}}}}, "addons": {"metricsServer": {"enabled": False}}}
        kept = kept_settings({"spec": active})
        self.assertEqual(kept, {"protectHosts": False, "metricsServer": {"enabled": False}})
        self.assertEqual(kept_settings({"spec": active}, from_backup=True), {})
        own = {"spec": {"nodes": {"protectHosts": True}, "addons": {"metricsServer": {"replicas": 3}}}}
        self.assertEqual(with_kept_settings(own, kept), own)

    def test_an_addon_that_is_written_as_a_switch_keeps_its_state(self):
        for switch in [True, False]:
            own = {"spec": {"addons": {"coredns": switch, "metricsServer": switch}}}
            result = with_kept_settings(own, {"minVersion": "v1.14.7"})
            self.assertEqual(result["spec"]["addons"]["coredns"], {"enabled": switch, "minVersion": "v1.14.7"})
            self.assertEqual(kept_settings(own), {"metricsServer": {"enabled": switch}})

    def test_policies_stay_enforced_if_the_inventory_does_not_mention_them(self):
        active = {"spec": {"addons": {"networkPolicy": {"enabled": True}}}}
        self.assertEqual(with_kept_settings({"spec": {}}, kept_settings(active)), active)

    def test_the_defaults_that_khactl_has_stored_do_not_change_the_file(self):
        active = {
            "controlPlane": {"recommendedFlags": True, "etcd": {"compareEvery": "4h"}},
            "nodes": {"protectHosts": True, "apiKeepalive": True, "containerd": {"standardPaths": True}},
            "addons": {"networkPolicy": {"enabled": True}},
        }
        self.assertEqual(kept_settings({"spec": active}), {})

    def test_a_current_kubernetes_keeps_the_minimum_version_of_coredns(self):
        addons = {"coredns": {"minVersion": "v1.14.7"}}
        for version, active, expected in [("v1.34.3", addons, addons), ("v1.33.4", addons, None), ("v1.34.3", {"coredns": {}}, None)]:
            result = with_kept_settings({"spec": {"controlPlane": {"kubernetesVersion": version}}}, kept_settings({"spec": {"addons": active}}))
            self.assertEqual(result["spec"].get("addons"), expected)


class Tasks(unittest.TestCase):
    """A rerun changes nothing."""

    def test_only_a_new_cluster_gets_the_new_settings(self):
        def spec(member, active):
            with tempfile.TemporaryDirectory() as directory:
                return play(directory, ["kept_settings.yml"], {"khactl_has": {"member": member}, "active": active})[1]

        new = spec("", "")
        found = yaml.safe_load(new)["spec"]
        self.assertEqual(found["addons"]["metricsServer"], {"enabled": True, "minVersion": "v0.9.0"})
        self.assertEqual(found["addons"]["localStorage"], {"enabled": True})
        self.assertNotIn("networkPolicy", found["addons"])
        self.assertTrue(found["nodes"]["protectHosts"] and found["nodes"]["containerd"]["standardPaths"])
        self.assertTrue(found["nodes"]["apiKeepalive"])
        self.assertEqual(spec("0.4.0", new), new)
        released = yaml.safe_load(spec("0.3.0", "spec: {nodes: {bundle: /b}, addons: {coredns: {}}}"))["spec"]
        self.assertEqual((list(released["addons"]), list(released["nodes"])), (["coredns", "kubeProxy"], ["bundle", "controlPlane", "network"]))

    def test_credentials_are_copied_once_privately_and_never_shown(self):
        with tempfile.TemporaryDirectory() as directory:
            source, copies = pathlib.Path(directory, "password"), pathlib.Path(directory, "pull-files")
            source.write_text(SECRET + "\n")
            registries = {"khactl_nodes_registries": {"r.test": {"username": "u", "passwordFile": str(source)}}}
            both = {**registries, "khactl_nodes_proxy": {"https": "http://p.test", "username": "u", "password": "{{ 's3' ~ 'cret' }}"}}
            output, text = play(directory, ["pull_files.yml"], both)
            self.assertNotIn("s3cret", output + text)
            stored = {file.name: (file.read_text(), file.stat().st_mode & 0o777) for file in copies.iterdir()}
            self.assertEqual(stored, {"registry-r.test.passwordFile": (SECRET + "\n", 0o600), "proxy.passwordFile": ("s3cret\n", 0o600)})
            self.assertIn("changed=0", play(directory, ["pull_files.yml"], both)[0])

            source.write_text("other")
            self.assertIn("changed=1", play(directory, ["pull_files.yml"], both, "--check")[0])
            self.assertEqual((copies / "registry-r.test.passwordFile").read_text(), SECRET + "\n")
            play(directory, ["pull_files.yml"], registries)
            self.assertEqual([file.read_text() for file in copies.iterdir()], ["other\n"])
