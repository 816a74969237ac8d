"""What the collection's filter says of inventories, good and bad. Needs nothing but Python."""

import importlib.util
import pathlib
import unittest

FILTER = pathlib.Path(__file__).parent.parent / "plugins" / "filter" / "inventory.py"
_spec = importlib.util.spec_from_file_location("inventory", FILTER)
_inventory = importlib.util.module_from_spec(_spec)
_spec.loader.exec_module(_inventory)


def hosts(count, **changes):
    """That many good hosts; `changes` are of the last one."""
    made = [
        {"inventory_name": "cp%d" % at, "name": "cp%d" % at, "address": "10.77.0.%d" % (10 + at), "role": "control-plane"}
        for at in range(1, count + 1)
    ]
    made[-1].update(changes)
    return made


def judged(inventory, vip=("10.77.0.100/24",), cluster=None, endpoint=""):
    """Problems and warnings. Without `cluster` the run leaves no host out."""
    names = [host["inventory_name"] for host in inventory]
    found = _inventory.inventory_problems(inventory, list(vip), cluster or names, endpoint)
    return found["problems"], found["warnings"]


class Inventory(unittest.TestCase):
    """Each bad input is named; good ones are not."""

    def only(self, problems, words):
        """There is one problem, and it says so."""
        self.assertEqual(len(problems), 1, problems)
        self.assertIn(words, problems[0])

    def test_odd_numbers_are_fine(self):
        for count in (3, 5, 7, 9):
            self.assertEqual(judged(hosts(count)), ([], []))

    def test_even_numbers_and_one_are_warned_about(self):
        self.assertIn("tolerate the loss of none", judged(hosts(2))[1][0])
        self.assertIn("4 hosts tolerate the loss of 1", judged(hosts(4))[1][0])
        self.assertIn("no failover", judged(hosts(1))[1][0])

    def test_hosts_that_the_run_leaves_out_count(self):
        self.assertEqual(judged(hosts(2), cluster=["cp1", "cp2", "cp3"]), ([], []))
        self.assertIn("4 hosts tolerate the loss of 1", judged(hosts(3), cluster=["cp1", "cp2", "cp3", "cp4"])[1][0])

    def test_duplicates_are_named_with_both_hosts(self):
        self.only(judged(hosts(3, address="10.77.0.11"))[0], "cp1 and cp3 have the same address 10.77.0.11")
        self.only(judged(hosts(3, name="cp1"))[0], "cp1 and cp3 have the same name cp1")

    def test_a_vip_outside_the_network_or_on_a_host_is_refused(self):
        self.only(judged(hosts(3, address="10.99.0.13"))[0], "not in the network of cp3")
        self.only(judged(hosts(3, address="10.77.0.100"))[0], "address of the host cp3")

    def test_a_vip_must_be_one(self):
        self.only(judged(hosts(3), ["10.77.0.100"])[0], "lacks its network's prefix length")
        self.only(judged(hosts(3), ["nonsense/24"])[0], "not an address")
        self.only(judged(hosts(3), [])[0], "a VIP is required")

    def test_an_endpoint_makes_the_vip_optional(self):
        self.assertEqual(judged(hosts(3), [], endpoint="api.example.org")[0], [])

    def test_names_and_addresses_must_be_such(self):
        self.only(judged(hosts(3, name="CP_3"))[0], "not a valid host name")
        self.only(judged(hosts(3, address="cp3.example"))[0], "is not an IP address")

    def test_someone_must_run_the_control_plane(self):
        self.only(judged(hosts(1, role="witness"))[0], "every host is a witness")

    def test_contradictory_node_settings_are_refused(self):
        groups = {"khactl_hosts": ["cp1"], "khactl_managed_nodes": ["n1"], "khactl_workers": ["w1"]}
        nodes = {"bundle": "/nodes"}
        problems = _inventory.node_problems
        self.assertEqual(problems(groups, nodes, False), [])
        self.assertEqual(problems({"khactl_hosts": ["cp1"]}, None, True), [])
        self.assertEqual(problems(groups, {**nodes, "controlPlane": "none"}, True), [])
        self.only(problems(groups, None, False), "set khactl_nodes_enabled")
        self.only(problems(groups, nodes, True), "cannot both run a kubelet")
        for name in ("cp1", "w1"):
            self.only(problems({**groups, "khactl_managed_nodes": [name]}, nodes, False), "%s is in both" % name)

    def test_ten_hosts_are_too_many(self):
        self.assertIn("at most 9", judged(hosts(10))[0][0])


if __name__ == "__main__":
    unittest.main()
