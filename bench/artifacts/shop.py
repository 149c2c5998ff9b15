"""A minimal application for the demo and the benchmarks. It responds to every connection with its version.

This file is copied into each release, beside a file called VERSION.
"""

import contextlib
import pathlib
import socket
import sys

PORT = 8090


def serve(address: str) -> None:
    line = pathlib.Path(__file__).with_name("VERSION").read_bytes() + b"\n"
    with socket.create_server((address, PORT)) as listener:
        while True:
            with contextlib.suppress(ConnectionError), listener.accept()[0] as connection:
                connection.sendall(line)


if __name__ == "__main__":
    serve(sys.argv[1])
