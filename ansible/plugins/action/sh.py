"""The action khactl.cluster.sh: gives a host's shell a script as it is.

A module, be it only ansible.builtin.command, brings Ansible's own program to the host, which computes for half a second on each before it
begins. A look at three hosts, or a question to an agent, takes a tenth of that.

    khactl.cluster.sh:
      cmd: khactl -o json status

It gives rc, stdout and stdout_lines: what the script says at either output, and nothing that the login or sudo has to say before it. In check
mode it is left out, unless the task says `check_mode: false`.
"""

import re
import shlex

from ansible.errors import AnsibleActionFail
from ansible.plugins.action import ActionBase

# What comes before it is the login's, or sudo's.
BEGINS = "khactl.cluster.sh begins"


class ActionModule(ActionBase):
    """One such task on one host."""

    _supports_check_mode = True

    def run(self, tmp=None, task_vars=None):
        """Ansible's own signature."""
        result = super().run(tmp, task_vars)
        if set(self._task.args) != {"cmd"}:
            raise AnsibleActionFail("khactl.cluster.sh accepts only the parameter cmd")
        if self._task.check_mode:
            return {**result, "skipped": True}
        # Whether errors would come apart from the rest depends on the connection's terminal.
        script = "exec 2>&1; echo '%s'\n%s" % (BEGINS, self._task.args["cmd"])
        command = "%s /bin/sh -c %s" % (self._compute_environment_string(), shlex.quote(script))
        ended = self._low_level_execute_command(command.strip())
        stdout = re.split(re.escape(BEGINS) + r"\r?\n", ended["stdout"], maxsplit=1)[-1]
        result.update(rc=ended["rc"], stdout=stdout, stdout_lines=stdout.splitlines(), changed=True)
        if result["rc"] != 0:
            result.update(failed=True, msg="the script exited with code %d" % result["rc"])
        return result
