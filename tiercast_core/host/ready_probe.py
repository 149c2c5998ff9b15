"""Asks this machine's coordinator whether it is ready.

A container runs the probe every few seconds, and imports are most of its cost. This module therefore imports neither
the command line nor the socket's protocol.
"""

import json
import socket

RESPONSE_S = 5.0


def report(path: str) -> int:
    """Print the response of the coordinator at a control socket, and return the exit code."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as link, link.makefile("rb") as responses:
        link.settimeout(RESPONSE_S)
        try:
            link.connect(path)
            link.sendall(b'{"verb": "ready"}\n')
            response = json.loads(responses.readline())
            obstacle = response["detail"] or response["told"]
        except FileNotFoundError, ConnectionRefusedError:
            obstacle = "no coordinator is running in this directory"
        except (OSError, ValueError) as error:
            from tiercast.common import redaction  # noqa: PLC0415 only where something went wrong

            obstacle = f"the coordinator does not respond: {redaction.reason(error)}"
    print(f"not ready: {obstacle}" if obstacle else "ready")  # noqa: T201 without click
    return 1 if obstacle else 0
