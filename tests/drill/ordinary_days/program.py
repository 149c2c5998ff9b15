"""The program of the drill "Ordinary days". It accepts every value, and appends each one that it uses to a journal.

It reads the folder with the Python client if it gets one, and otherwise takes the variable of `kv exec` or of a role.
"""

import argparse
import dataclasses
import itertools
import os
import pathlib
import signal
import socket
import sys
import time

PAUSE_S = 0.2
WORKER_S = 17.0  # after this time, a worker is recycled


@dataclasses.dataclass
class Model:
    price: str


def parse_options():
    parser = argparse.ArgumentParser()
    parser.add_argument("journal", type=pathlib.Path)
    parser.add_argument("name")
    parser.add_argument("--folder")
    parser.add_argument("--directory", help="of the server whose copy of the folder the client reads")
    parser.add_argument("--start", type=float, default=0.0, help="the seconds until the port opens")
    parser.add_argument("--database", type=int, help="a port; the program crashes if its connection ends")
    parser.add_argument("--workers", action="store_true")
    parser.add_argument("--handles-sigterm", action="store_true")
    parser.add_argument("--broken", action="store_true")
    return parser.parse_args()


def follow(options):
    """Return a function that gives the current price."""
    if options.folder is None:
        return lambda: next(text for name, text in os.environ.items() if name.endswith("_PRICE"))
    import tiercast  # noqa: PLC0415 the other programs run without the client

    settings = (tiercast.Local(options.directory) if options.directory else tiercast.Client()).settings(
        options.folder, Model
    )
    return lambda: settings.current.price


def connect(port):
    while True:
        try:
            return socket.create_connection(("127.0.0.1", port), PAUSE_S)
        except OSError:
            time.sleep(PAUSE_S)


def work(options, get_price, until):
    """Run until a time, or until the drill has created the file with which a job finishes."""
    database, used = options.database and connect(options.database), None
    while time.monotonic() < until and not options.journal.with_suffix(f".{options.name}.done").exists():
        if (price := get_price()) != used:
            with options.journal.open("a", encoding="utf-8") as file:
                print(options.name, used := price, file=file)
        try:
            if database and not database.recv(1):
                raise ConnectionError("the database has closed the connection")
        except TimeoutError:
            pass
        time.sleep(PAUSE_S)


def recycle_workers(options, get_price):
    for number in itertools.count():
        if number > 1:
            os.wait()
        if not os.fork():
            work(options, get_price, time.monotonic() + WORKER_S + number % 3)
            sys.exit(0)


def main():
    options = parse_options()
    if options.handles_sigterm:
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    get_price = follow(options)
    time.sleep(options.start)
    if options.broken:
        raise ImportError("the image lacks a library")
    with socket.create_server(("127.0.0.1", 0)):
        recycle_workers(options, get_price) if options.workers else work(options, get_price, float("inf"))


if __name__ == "__main__":
    main()
