"""writer.py ADDRESS CREDENTIALS NAME [--reconnect]

Creates the ConfigMaps NAME-1, NAME-2, ... through the API at that address, and waits for each answer without a timeout.
For each answer, it prints the name, the HTTP status, and how many seconds the API server's clock is ahead.
CREDENTIALS is a PEM file with the client's certificate and key, and the CA.
"""

import itertools
import json
import socket
import ssl
import sys
import time
from email.utils import parsedate_to_datetime
from http.client import HTTPException, HTTPSConnection

PATH = "/api/v1/namespaces/default/configmaps"
PAUSE_SECONDS = 0.5
# TCP keepalives end the wait if the peer is gone, as they do in Kubernetes' own clients.
KEEPALIVE_SECONDS = 15


def connect(connection: HTTPSConnection) -> None:
    connection.connect()
    connection.sock.settimeout(None)
    connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL):
        connection.sock.setsockopt(socket.IPPROTO_TCP, option, KEEPALIVE_SECONDS)


def write(connection: HTTPSConnection, name: str) -> None:
    if connection.sock is None:
        connect(connection)
    body = json.dumps({"metadata": {"name": name}})
    connection.request("POST", PATH, body, {"Content-Type": "application/json"})
    response = connection.getresponse()
    response.read()
    ahead = parsedate_to_datetime(response.headers["Date"]).timestamp() - time.time()
    print(name, response.status, round(ahead), flush=True)


def main() -> None:
    address, credentials, prefix, *options = sys.argv[1:]
    context = ssl.create_default_context(cafile=credentials)
    context.load_cert_chain(credentials)
    connection = HTTPSConnection(address, timeout=KEEPALIVE_SECONDS, context=context)
    for number in itertools.count(1):
        try:
            write(connection, f"{prefix}-{number}")
        except (OSError, HTTPException) as error:
            print(time.strftime("%T"), number, repr(error), file=sys.stderr)
            connection.close()
        if "--reconnect" in options:
            connection.close()
        time.sleep(PAUSE_SECONDS)


if __name__ == "__main__":
    main()
