"""The measurements of scripts/benchmarks/backup. It runs inside an idle lab host: MIB ROUNDS TOOLS BUNDLE."""

import base64
import http.client
import json
import os
import re
import shutil
import ssl
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

MIB, ROUNDS, TOOLS, BUNDLE = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3], sys.argv[4]
WORK = Path("/var/lib/khactl/bench")
PKI = "/var/lib/khactl/pki/khad"
ETCDCTL = f"etcdctl --endpoints https://127.0.0.1:2379 --cacert {PKI}/etcd-ca.crt --cert {PKI}/etcd-client.crt --key {PKI}/etcd-client.key"
QUOTA = (2 * MIB + 1024) << 20
WRITES_PER_SECOND, WRITERS, LAG_SECONDS = 200, 4, 20
DEADLINE_SECONDS = 600
# The manually started components run beside the cluster's own.
HAND_PORTS = {"kube-apiserver": 16443, "kube-controller-manager": 20257, "kube-scheduler": 20259}


def sh(script: str) -> str:
    return subprocess.run(["bash", "-eo", "pipefail", "-c", script], check=True, stdout=subprocess.PIPE, text=True).stdout


def timed(action: Callable[..., object], *arguments: object) -> float:
    os.sync()
    began = time.monotonic()
    action(*arguments)
    return time.monotonic() - began


def until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"bench-backup: timed out waiting until {what}")
        time.sleep(0.1)


class Etcd:
    """One connection to the JSON gateway of the host's etcd."""

    def __init__(self) -> None:
        context = ssl.create_default_context(cafile=f"{PKI}/etcd-ca.crt")
        context.load_cert_chain(f"{PKI}/etcd-client.crt", f"{PKI}/etcd-client.key")
        self.connection = http.client.HTTPSConnection("127.0.0.1", 2379, context=context)

    def call(self, path: str, body: object) -> Any:
        self.connection.request("POST", f"/v3/{path}", json.dumps(body))
        answer = json.load(self.connection.getresponse())
        if "header" not in answer:
            raise RuntimeError(f"etcd: {answer}")
        return answer

    def put(self, keys: Iterable[str]) -> int:
        """Writes the keys in one transaction, and returns its revision."""
        puts = [{"requestPut": {"key": encoded(f"/bench/{key}"), "value": encoded(value(key))}} for key in keys]
        return int(self.call("kv/txn", {"success": puts})["header"]["revision"])


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def value(name: str) -> str:
    """About 1.8 KiB, like a ConfigMap: mostly repeated text, with 256 random bytes."""
    settings = "".join(f"service.{name}.option-{number}=enabled\\n" for number in range(32))
    return f'{{"kind":"ConfigMap","metadata":{{"name":"{name}"}},"data":{{"token":"{os.urandom(256).hex()}","settings":"{settings}"}}}}'


def write_spec(backup: dict[str, object]) -> None:
    version = json.loads(Path(BUNDLE, "manifest.json").read_text())["kubernetes"]
    control_plane = {"kubernetesVersion": version, "bundle": BUNDLE, "etcd": {"extraArgs": {"quota-backend-bytes": str(QUOTA)}}}
    spec = {"vip": {"addresses": ["10.77.0.100/24"]}, "controlPlane": control_plane, **backup}
    Path("cluster.yaml").write_text(json.dumps({"apiVersion": "khactl.io/v1alpha1", "kind": "Cluster", "metadata": {"name": "bench"}, "spec": spec}))


def fill() -> None:
    etcd, batch = Etcd(), 0
    while int(etcd.call("maintenance/status", {})["dbSize"]) < MIB << 20:
        etcd.put(f"{batch:06}-{number:03}" for number in range(128))
        batch += 1


def hand_arguments(program: str) -> list[str]:
    """The running component's arguments, changed so that it connects only to manually started components."""
    # The kernel keeps 15 characters of a process name.
    pid = sh(f"pgrep -xo {program[:15]}").strip()
    arguments = [f"--secure-port={HAND_PORTS[program]}", "--bind-address=127.0.0.1"]
    for word in Path(f"/proc/{pid}/cmdline").read_text().rstrip("\0").split("\0")[1:]:
        flag, _, path = word.partition("=")
        if flag.endswith("kubeconfig"):
            copy = WORK / f"{program}.conf"
            copy.write_text(re.sub(r"server: .*", f"server: https://127.0.0.1:{HAND_PORTS['kube-apiserver']}", Path(path).read_text()))
            arguments.append(f"{flag}={copy}")
        elif not flag.startswith(("--etcd-", "--secure-port", "--bind-address")):
            arguments.append(word)
    return arguments


def start(command: list[str], cleanup: ExitStack) -> None:
    with open("hand.log", "a", encoding="utf-8") as log:
        process = cleanup.enter_context(subprocess.Popen(command, stderr=log))
    cleanup.callback(process.kill)


def await_ready(program: str, path: str) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    until(f"{program} is ready", lambda: responds(http.client.HTTPSConnection("127.0.0.1", HAND_PORTS[program], context=context), path))


def restore_by_hand(arguments: dict[str, list[str]], cleanup: ExitStack) -> None:
    """Until all four components are ready, which as in khactl does not require leadership. The cluster idles meanwhile."""
    client, peer = "http://127.0.0.1:12379", "http://127.0.0.1:12380"
    member = f"--name hand --data-dir hand --initial-cluster hand={peer} --initial-advertise-peer-urls {peer}"
    sh("age -d -i key hand.zst.age | zstd -dq > hand.db")
    sh(f"etcdutl snapshot restore hand.db {member} --bump-revision 1000000000 --mark-compacted 2> hand.log")
    etcd = f"etcd {member} --listen-client-urls {client} --advertise-client-urls {client} --listen-peer-urls {peer} --quota-backend-bytes {QUOTA}"
    start(etcd.split(), cleanup)
    until("etcd is ready", lambda: responds(http.client.HTTPConnection("127.0.0.1", 12379), "/health"))
    start(["kube-apiserver", *arguments["kube-apiserver"], f"--etcd-servers={client}"], cleanup)
    await_ready("kube-apiserver", "/readyz")
    controllers = ["kube-controller-manager", "kube-scheduler"]
    for program in controllers:
        start([program, *arguments[program]], cleanup)
    for program in controllers:
        await_ready(program, "/healthz")


def responds(connection: http.client.HTTPConnection, path: str) -> bool:
    try:
        connection.request("GET", path)
        return connection.getresponse().status == 200
    except (OSError, http.client.HTTPException):
        return False
    finally:
        connection.close()


def shipped_revision() -> int:
    listing = json.loads(sh("khactl -o json backup list"))[0]
    return max((found["to_revision"] for found in listing["ranges"]), default=0)


def segment_lag() -> tuple[list[float], float]:
    """For each write, the seconds until the target has it; and the write rate that was achieved."""
    writes: list[tuple[int, float]] = []
    sightings: list[tuple[int, float]] = []
    began = time.monotonic()

    def write(writer: int) -> None:
        etcd = Etcd()
        for number in range(writer, WRITES_PER_SECOND * LAG_SECONDS, WRITERS):
            time.sleep(max(0, began + number / WRITES_PER_SECOND - time.monotonic()))
            writes.append((etcd.put([f"lag-{number}"]), time.monotonic()))

    def caught_up() -> bool:
        sightings.append((shipped_revision(), time.monotonic()))
        return not any(writer.is_alive() for writer in writers) and sightings[-1][0] >= max(writes)[0]

    writers = [threading.Thread(target=write, args=(writer,)) for writer in range(WRITERS)]
    for writer in writers:
        writer.start()
    until("all writes are shipped", caught_up)
    lags = [next(seen for shipped, seen in sightings if shipped >= revision) - written for revision, written in writes]
    return lags, len(writes) / (max(writes)[1] - began)


def peak_rss_mib() -> float:
    return int(sh("grep VmHWM /proc/$(pgrep -xo khad)/status").split()[1]) / 1024


def compare(what: str, our_times: list[float], hand_times: list[float]) -> None:
    ours, by_hand = statistics.median(our_times), statistics.median(hand_times)
    print(f"{what}: khactl {ours:.2f} s, by hand {by_hand:.2f} s, ratio {ours / by_hand:.2f}", flush=True)


def main() -> None:
    os.environ["PATH"] += f":{TOOLS}"
    WORK.mkdir()
    os.chdir(WORK)
    recipient = json.loads(sh("khactl -o json backup keygen --out key"))["recipient"]
    write_spec({})
    sh("khactl init -f cluster.yaml")
    fill()
    print(f"database: {MIB} MiB; medians of {ROUNDS} rounds", flush=True)

    ours, by_hand = [], []
    for _ in range(ROUNDS):
        sh("rm -f archive hand.zst.age")
        save = f"{ETCDCTL} snapshot save hand.db 2> hand.log; zstd -1 -qc hand.db | age -r {recipient} > hand.zst.age; sync hand.zst.age; rm hand.db"
        by_hand.append(timed(sh, save))
        ours.append(timed(sh, f"khactl backup create --out archive --recipient {recipient}"))
    compare("backup", ours, by_hand)
    print(f"archive: khactl {Path('archive').stat().st_size >> 20} MiB, by hand {Path('hand.zst.age').stat().st_size >> 20} MiB", flush=True)

    ours, by_hand, peaks = [], [], []
    for _ in range(ROUNDS):
        with ExitStack() as cleanup:
            by_hand.append(timed(restore_by_hand, {program: hand_arguments(program) for program in HAND_PORTS}, cleanup))
        shutil.rmtree("hand")
        os.remove("hand.db")
        peaks.append(peak_rss_mib())
        sh("khactl reset --yes --force")
        ours.append(timed(sh, "khactl backup restore archive --key key --yes > restore.log"))
    compare("restore on a clean host", ours, by_hand)
    print(sh("grep ': finished' restore.log"), end="", flush=True)

    (WORK / "target").mkdir()
    write_spec({"backup": {"recipients": [recipient], "targets": {"local": {"directory": str(WORK / "target")}}}})
    sh("khactl config apply -f cluster.yaml")
    until("the first full backup is stored", shipped_revision)
    lags, rate = segment_lag()
    print(f"segment lag at {rate:.0f} writes/s: median {statistics.median(lags):.1f} s, maximum {max(lags):.1f} s")
    print(f"khad's peak RSS: {max(*peaks, peak_rss_mib()):.0f} MiB")


main()
