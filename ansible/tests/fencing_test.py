"""The files that the role writes for khactl-fence-agent."""

import pathlib
import runpy
import unittest

filters = runpy.run_path(str(pathlib.Path(__file__).parent.parent / "plugins/filter/fencing.py"))
IPMI = {"agent": "fence_ipmilan", "ip": "10.78.0.31", "password": "s3cret $x="}


class Fencing(unittest.TestCase):
    """Mistakes are found before a host changes."""

    def test_values_stay_text_and_booleans_become_digits(self):
        [file] = filters["fence_files"]({"n1": {**IPMI, "lanplus": False}})
        self.assertEqual(file["path"], "/etc/khactl/fencing/n1.conf")
        self.assertEqual(file["content"], "agent=fence_ipmilan\nip=10.78.0.31\nlanplus=0\npassword=s3cret $x=")

    def test_a_mistake_names_its_node_and_no_value(self):
        self.assertEqual(filters["fence_problems"]({"n1": IPMI, "n2": {**IPMI, "ipport": 624}}), [])
        for devices, words in [
            ({"../n1": IPMI}, "a node's name"),
            ({"n1": "s3cret"}, "needs agent"),
            ({"n1": {**IPMI, "password": ""}}, "needs password"),
            ({"n1": {**IPMI, "agent": "fence_redfish", "username": "u"}}, "needs systems_uri"),
            ({"n1": {**IPMI, "password": "s3cret\nip=10.78.0.32"}}, "line break"),
            ({"n0": IPMI, "n1": IPMI}, "the same machine as n0"),
        ]:
            [problem] = filters["fence_problems"](devices)
            self.assertRegex(problem, f"n1.*{words}")
            self.assertNotIn("s3cret", problem)

    def test_the_spec_has_only_what_the_inventory_asks_for(self):
        plain = {"command": ["agent", "off"], "checkCommand": ["agent", "check"]}
        self.assertEqual(filters["fence_spec"]({}, ["agent"], False, {}), {})
        for devices, power_on, settings, fields in [
            ({"n1": IPMI}, False, {}, plain),
            ({"n1": IPMI}, True, {"maxFenced": 2}, {**plain, "powerOnCommand": ["agent", "on"], "maxFenced": 2}),
            ({}, False, {"command": ["own"]}, {"command": ["own"]}),
        ]:
            self.assertEqual(filters["fence_spec"](devices, ["agent"], power_on, settings), {"spec": {"nodes": {"fencing": fields}}})

    def test_power_on_needs_devices(self):
        self.assertEqual(filters["fence_problems"]({}, True), ["khactl_fence_power_on needs khactl_fence_devices"])
