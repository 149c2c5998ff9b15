"""A program that writes numbers to whichever redis takes them, and remembers what was acknowledged."""

import socket
import threading
from collections.abc import Sequence
from typing import Self


class Writer:
    """Counts upwards on whichever redis takes it, and remembers the last number that one acknowledged."""

    def __init__(self, addresses: Sequence[str]) -> None:
        self.acknowledged = 0
        self._addresses = addresses
        self.by: set[str] = set()
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        self._thread.join()

    def _run(self) -> None:
        doubtful = False  # whether the last number may be written though no answer came
        while doubtful or not self._over.is_set():
            for address in self._addresses:
                number = self.acknowledged + 1
                answer = ask(address, f"SET n{number} {number}")
                doubtful = doubtful or not answer
                if answer == "+OK":
                    self.acknowledged, doubtful = number, False
                    self.by.add(address)


def ask(address: str, words: str) -> str:
    """One line of an answer; empty where there is none."""
    try:
        with socket.create_connection((address, 6379), 1.0) as connection:
            connection.sendall(words.encode() + b"\r\n")
            return connection.recv(4096).decode().split("\r\n")[0]
    except OSError:
        return ""
