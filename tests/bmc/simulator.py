"""A BMC for one machine, served by pyghmi (IPMI) or sushy-tools (Redfish). `scripts/harness/bmc` runs it.

The files in its directory:

  power      The machine is on while this exists. It may be a symbolic link.
  boot       The shell script that powers the machine on.
  stuck      While this exists, a request is acknowledged and not carried out.
  requests   Gets a line for each request to change the power.
  options    The options for khactl-fence-agent. It appears when the BMC listens.
"""

import pathlib
import secrets
import subprocess
import sys
from dataclasses import dataclass

USER = "fencer"


@dataclass
class Machine:
    """What the BMC controls."""

    directory: pathlib.Path
    off_command: list[str]
    switching: subprocess.Popen[bytes] | None = None

    def is_on(self) -> bool:
        return self.is_switching() or (self.directory / "power").exists()

    def is_switching(self) -> bool:
        return self.switching is not None and self.switching.poll() is None

    def request(self, action: str) -> None:
        """Like a real BMC, it answers before the power has changed."""
        with (self.directory / "requests").open("a") as requests:
            print(action, file=requests)
        command = {"off": self.off_command, "on": ["sh", str(self.directory / "boot")]}.get(action)
        if command and not (self.directory / "stuck").exists() and not self.is_switching():
            self.switching = subprocess.Popen(command)

    def publish(self, **options: object) -> None:
        new = self.directory / "options.new"
        new.touch(0o600)
        new.write_text("".join(f"{name}={value}\n" for name, value in options.items()))
        new.rename(self.directory / "options")


def serve_ipmi(machine: Machine, address: str, port: int, password: str) -> None:
    from pyghmi.ipmi.bmc import Bmc  # type: ignore[import-not-found]

    bmc = Bmc({USER: password}, port=port, address=f"::ffff:{address}")
    bmc.get_power_state = lambda: int(machine.is_on())
    for action in ["off", "on", "cycle", "reset", "shutdown"]:
        setattr(bmc, f"power_{action}", lambda action=action: machine.request(action))
    machine.publish(agent="fence_ipmilan", ip=address, ipport=port, username=USER, password=password, cipher=3)
    bmc.listen()


def serve_redfish(machine: Machine, address: str, port: int, password: str) -> None:
    import bcrypt  # type: ignore[import-not-found]
    from sushy_tools.emulator.main import app  # type: ignore[import-not-found]
    from werkzeug.serving import make_server  # type: ignore[import-not-found]

    users, certificate, key = (machine.directory / name for name in ["users", "bmc.crt", "bmc.key"])
    users.write_text(f"{USER}:{bcrypt.hashpw(password.encode(), bcrypt.gensalt(4)).decode()}\n")
    create = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=bmc".split()
    subprocess.run([*create, "-addext", f"subjectAltName=IP:{address}", "-keyout", key, "-out", certificate], check=True)
    settings = {"FAKE_DRIVER": True, "AUTH_FILE": str(users), "STATE_DIR": str(machine.directory), "FEATURE_SET": "minimum"}
    app.configure(extra_config={f"SUSHY_EMULATOR_{name}": value for name, value in settings.items()})
    app.systems.get_power_state = lambda _: "On" if machine.is_on() else "Off"
    app.systems.set_power_state = lambda _, state: machine.request({"ForceOff": "off", "On": "on"}.get(state, str(state)))
    server = make_server(address, port, app, threaded=True, ssl_context=(str(certificate), str(key)))
    system = f"/redfish/v1/Systems/{app.systems.systems[0]}"
    machine.publish(
        agent="fence_redfish", ip=address, ipport=port, username=USER, password=password, systems_uri=system, ca_file=certificate
    )
    server.serve_forever()


def main() -> None:
    protocol, address, port, directory, *off_command = sys.argv[1:]
    serve = {"ipmi": serve_ipmi, "redfish": serve_redfish}[protocol]
    # IPMI allows 20 characters. These would break a script that does not treat the password as text.
    password = f"$x \"'\\{secrets.token_hex(6)}="
    serve(Machine(pathlib.Path(directory), off_command), address, int(port), password)


if __name__ == "__main__":
    main()
