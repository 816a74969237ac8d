"""The spec fields and the files of khactl-fence-agent. No message contains a value, because it may be a password."""

import re

AGENTS = {"fence_ipmilan": ["ip", "password"], "fence_redfish": ["ip", "username", "password", "systems_uri"]}


def _text(value):
    return str(int(value) if isinstance(value, bool) else value)


def fence_files(devices):
    """The path and the content of each node's file."""
    return [
        {
            "path": "/etc/khactl/fencing/%s.conf" % node,
            "content": "\n".join("%s=%s" % (name, _text(value)) for name, value in sorted(options.items())),
        }
        for node, options in devices.items()
    ]


def fence_spec(devices, agent, power_on, settings):
    """The part of the spec. It has only the fields that the inventory asks for, so that an older khactl reads it."""
    actions = {"command": "off", "checkCommand": "check", **({"powerOnCommand": "on"} if power_on else {})}
    fields = {**{field: [*agent, action] for field, action in actions.items() if devices}, **settings}
    return {"spec": {"nodes": {"fencing": fields}}} if fields else {}


def fence_problems(devices, power_on=False):
    """What makes the devices unusable. `khactl node check-fencing` finds the rest."""
    problems, owners = [], {}
    if power_on and not devices:
        problems.append("khactl_fence_power_on needs khactl_fence_devices")
    for node, options in devices.items():
        where = "khactl_fence_devices.%s" % node
        if not re.fullmatch(r"[a-z0-9][a-z0-9.-]*", str(node)):
            problems.append("%s: the key must be a node's name" % where)
        if not isinstance(options, dict) or _text(options.get("agent")) not in AGENTS:
            problems.append("%s needs agent: fence_ipmilan or fence_redfish" % where)
            continue
        problems += ["%s needs %s" % (where, name) for name in AGENTS[_text(options["agent"])] if not options.get(name)]
        if any(re.search(r"[\r\n]", "%s%s" % pair) for pair in options.items()):
            problems.append("%s has a line break in an option" % where)
        owner = owners.setdefault(tuple(_text(options.get(name)) for name in ["ip", "ipport", "target", "systems_uri"]), node)
        if owner != node:
            problems.append("%s names the same machine as %s" % (where, owner))
    return problems


class FilterModule:
    """Ansible's entry point."""

    def filters(self):
        """The filters by name."""
        return {"fence_files": fence_files, "fence_problems": fence_problems, "fence_spec": fence_spec}
