"""A read-only image registry. It forks into the background once it listens.

Arguments: the directory that images.sh built, HOST:PORT.
"""

import hashlib
import os
import re
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

REQUEST = re.compile(r"/v2/e2e/([\w-]+)/(blobs|manifests)/([\w.:-]+)(?:\?.*)?")


class Registry(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        request = REQUEST.fullmatch(self.path)
        if not request:
            return self.send_error(404)
        name, kind, reference = request.groups()
        path = Path(f"blobs/{reference}" if reference.startswith("sha256:") else f"manifests/{name}:{reference}")
        if not path.is_file():
            return self.send_error(404)
        body = path.read_bytes()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        if kind == "manifests":
            self.send_header("Content-Type", "application/vnd.oci.image.manifest.v1+json")
            self.send_header("Docker-Content-Digest", "sha256:" + hashlib.sha256(body).hexdigest())
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(body)

    do_HEAD = do_GET


if __name__ == "__main__":
    os.chdir(sys.argv[1])
    host, port = sys.argv[2].split(":")
    server = ThreadingHTTPServer((host, int(port)), Registry)
    if os.fork() == 0:
        os.setsid()
        server.serve_forever()
