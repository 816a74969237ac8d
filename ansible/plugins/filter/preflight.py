"""What `khactl preflight` found on a host, for people."""

from __future__ import annotations

import json

DOCUMENTATION = r"""
name: preflight_judged
author: The khactl developers
version_added: "1.0.0"
short_description: Format the findings of khactl preflight and select the blocking ones
description:
  - Parses the result of C(khactl -o json preflight) without contacting any host.
options:
  _input:
    description: The registered result, with C(stdout) and C(stderr).
    type: dict
    required: true
  expected:
    description: Codes of findings that the rollout itself fixes, such as a bundle that it copies later.
    type: list
    elements: str
    required: true
  refused:
    description: Codes of warnings that block this rollout, unless they are expected.
    type: list
    elements: str
    default: []
"""

EXAMPLES = r"""
- name: Evaluate the preflight results
  ansible.builtin.set_fact:
    judged: "{{ found | khactl.cluster.preflight_judged([]) }}"
"""

RETURN = r"""
_value:
  description: The lists C(shown), one line for each finding, problems first, and C(blocking), the lines that block the rollout.
  type: dict
"""

# What is wrong comes first; a screen full of what is well would hide it.
WORDS = {"blocking": "BLOCKS", "warning": "WARNING", "expected": "pending", "info": "info", "ok": "ok"}
ORDER = list(WORDS)


def _line(level, finding):
    text = "%s: %s" % (finding["check"], finding["finding"])
    if finding.get("code"):
        text += " (%s)" % finding["code"]
    if level == "expected":
        text += "; this run provides it"
    elif finding.get("cure"):
        text += "; try: %s" % finding["cure"]
    return "%-7s %s" % (WORDS[level], " | ".join(text.splitlines()))


def _refusal(result):
    """Why there are no findings."""
    lines = str(result.get("stderr") or result.get("msg") or "khactl preflight printed nothing").strip().splitlines()
    try:
        told = json.loads(lines[-1])
        return ["%s (%s); try: %s" % (told["wrong"], told["code"], told["advice"])]
    except (IndexError, ValueError, KeyError, TypeError):
        return lines


def preflight_judged(result, expected, refused=()):
    """Every finding as a line, what is wrong first."""
    try:
        findings = json.loads(result.get("stdout") or "")["findings"]
    except (ValueError, KeyError, TypeError):
        return {"shown": [], "blocking": _refusal(result)}
    lines = {level: [] for level in ORDER}
    for finding in findings:
        level = finding["level"]
        if level == "blocking" and finding.get("code") in expected:
            level = "expected"
        elif level == "warning" and finding.get("code") in set(refused) - set(expected):
            level = "blocking"
        lines[level].append(_line(level, finding))
    return {"shown": [line for level in ORDER for line in lines[level]], "blocking": lines["blocking"]}


class FilterModule:
    """The collection's filters."""

    def filters(self):
        """By name."""
        return {"preflight_judged": preflight_judged}
