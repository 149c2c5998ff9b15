"""A client that continuously connects to the sample application. For each call, it prints the time and the
response, or `failed`.
"""

import socket
import sys
import time

FAILED = "failed"
PAUSE_S = 0.02


def call(address: str, port: int) -> str:
    try:
        with socket.create_connection((address, port), 5.0) as connection:
            return connection.recv(100).decode().strip() or FAILED
    except OSError:
        return FAILED


if __name__ == "__main__":
    while True:
        print(f"{time.monotonic():.3f} {call(sys.argv[1], int(sys.argv[2]))}", flush=True)
        time.sleep(PAUSE_S)
