"""Holds back the frames that the lab's switch diverts to TAP devices, and then sends them out of their ports.

Runs in the switch's network namespace, and goes to the background once the devices exist. Each argument is TAP,PORT,MICROSECONDS.
"""

import contextlib
import fcntl
import heapq
import os
import select
import socket
import struct
import subprocess
import sys
import time

TUNSETIFF = 0x400454CA
IFF_TAP_NO_PI = 0x1002

taps: dict[int, tuple[str, float]] = {}
commands = ""
for argument in sys.argv[1:]:
    name, port, microseconds = argument.split(",")
    tap = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(tap, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TAP_NO_PI))
    taps[tap] = (port, int(microseconds) / 1e6)
    # With IPv6, the device would send frames of its own.
    with contextlib.suppress(FileNotFoundError), open(f"/proc/sys/net/ipv6/conf/{name}/disable_ipv6", "w") as setting:
        setting.write("1")
    commands += f"link set {name} txqueuelen 10000 up\n"
subprocess.run(["ip", "-batch", "-"], input=commands, text=True, check=True)
wire = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)

if os.fork():
    os._exit(0)
for stream in (1, 2):
    os.dup2(os.open(os.devnull, os.O_WRONLY), stream)

# A nice value has no effect against other sessions, and a relay that waits for a CPU adds so much
# delay that the VIP's lease lapses. Not every machine permits a real-time priority.
with contextlib.suppress(PermissionError):
    os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))

queue: list[tuple[float, str, bytes]] = []
while True:
    timeout = max(0, queue[0][0] - time.monotonic()) if queue else None
    for tap in select.select(list(taps), [], [], timeout)[0]:
        port, delay = taps[tap]
        heapq.heappush(queue, (time.monotonic() + delay, port, os.read(tap, 65536)))
    while queue and queue[0][0] <= time.monotonic():
        _, port, frame = heapq.heappop(queue)
        # The port is down or gone while its host is off.
        with contextlib.suppress(OSError):
            wire.sendto(frame, (port, int.from_bytes(frame[12:14], "big")))
