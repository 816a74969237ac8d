"""A CSI driver for tests, with one attachable volume. It runs in Pods, as `driver.py controller` and `driver.py node NAME`.

All nodes share this script's directory, which stands for a SAN:

  disk       The volume.
  attached   The name of the only node that may mount it.
"""

import concurrent.futures
import json
import os
import pathlib
import re
import ssl
import subprocess
import sys
import time
import urllib.request
from typing import Any

NAME = "san.test"
SAN = pathlib.Path(__file__).parent
ATTACHED = SAN / "attached"
SOCKET = "/var/lib/kubelet/plugins_registry/san.sock"
ACCOUNT = pathlib.Path("/var/run/secrets/kubernetes.io/serviceaccount")


def message(*fields: str) -> bytes:
    """A protobuf message of short strings, numbered from 1."""
    return b"".join(bytes([number << 3 | 2, len(text)]) + text.encode() for number, text in enumerate(fields, 1))


def answer(node: str, method: str, request: bytes) -> bytes:
    """Serves the kubelet's registration and CSI's node service. An empty message means success, or no optional capability."""
    if method in ("NodePublishVolume", "NodeUnpublishVolume"):
        [path] = re.findall(rb"/var/lib/kubelet/pods/[!-~]*?/mount", request)
        target = pathlib.Path(path.decode())
        is_mounted = target.exists() and target.samefile(SAN / "disk")
        if method == "NodeUnpublishVolume":
            if is_mounted:
                subprocess.run(["/bin/umount", target], check=True)
        elif ATTACHED.read_text() != node:
            raise PermissionError(f"the volume is not attached to {node}")
        elif not is_mounted:
            target.mkdir(parents=True, exist_ok=True)
            subprocess.run(["/bin/mount", "--bind", SAN / "disk", target], check=True)
    return {"GetInfo": message("CSIPlugin", NAME, SOCKET, "1.0.0"), "NodeGetInfo": message(node)}.get(method, b"")


def serve_node(node: str) -> None:
    import grpc  # type: ignore[import-not-found]

    class Handler:
        def service(self, call: Any) -> Any:
            return grpc.unary_unary_rpc_method_handler(lambda request, _: answer(node, call.method.split("/")[-1], request))

    server = grpc.server(concurrent.futures.ThreadPoolExecutor(2), [Handler()])
    server.add_insecure_port(f"unix:{SOCKET}")
    server.start()
    server.wait_for_termination()


def call_api(path: str, patch: object = None) -> Any:
    request = urllib.request.Request(
        f"https://{os.environ['KUBERNETES_SERVICE_HOST']}/apis/storage.k8s.io/v1/volumeattachments/{path}",
        json.dumps(patch).encode() if patch else None,
        {"Authorization": f"Bearer {(ACCOUNT / 'token').read_text()}", "Content-Type": "application/merge-patch+json"},
        method="PATCH" if patch else "GET",
    )
    with urllib.request.urlopen(request, timeout=5, context=ssl.create_default_context(cafile=ACCOUNT / "ca.crt")) as response:
        return json.load(response)


def reconcile(attachment: Any) -> None:
    """Does the work of both the external attacher and a driver's controller."""
    name, node = attachment["metadata"]["name"], attachment["spec"]["nodeName"]
    if "deletionTimestamp" in attachment["metadata"]:
        if ATTACHED.read_text() == node:
            ATTACHED.write_text("")
        call_api(name, {"metadata": {"finalizers": None}})
    elif not attachment["status"]["attached"] and ATTACHED.read_text() in ("", node):
        call_api(name, {"metadata": {"finalizers": [f"{NAME}/attached"]}})
        ATTACHED.write_text(node)
        call_api(f"{name}/status", {"status": {"attached": True}})


def control() -> None:
    while True:
        try:
            for attachment in call_api("")["items"]:
                reconcile(attachment)
        except OSError as error:
            print(error, file=sys.stderr)
        time.sleep(1)


if __name__ == "__main__":
    if sys.argv[1] == "node":
        serve_node(sys.argv[2])
    else:
        control()
