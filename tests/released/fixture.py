"""A running fixture, and the differences between what it holds and what its manifest expects."""

import contextlib
import hashlib
import json
import subprocess
from collections.abc import Callable, Iterator
from typing import Any

from tests.released import system


class Check:
    """One fixture."""

    def __init__(self, running: system.System, manifest: dict[str, Any]) -> None:
        self.system, self.manifest = running, manifest
        self.found = manifest.get("found", {})
        self.differences: list[str] = []
        self.compared = 0
        self.joining: list[subprocess.Popen[bytes]] = []

    def same(self, expected: Any, got: Any, where: str) -> None:
        """Everything expected must be there; more may be."""
        if isinstance(expected, dict) and isinstance(got, dict):
            for key, value in expected.items():
                if key in got:
                    self.same(value, got[key], f"{where}.{key}")
                else:
                    self.fail(f"{where}.{key} is missing")
        elif isinstance(expected, list) and isinstance(got, list) and len(expected) == len(got):
            for number, (one, other) in enumerate(zip(expected, got, strict=True)):
                self.same(one, other, f"{where}[{number}]")
        elif isinstance(expected, list) and isinstance(got, list):
            self.fail(f"{where}: {len(got)} items instead of {len(expected)}")
        else:
            self.compared += 1
            if expected != got:
                self.fail(f"{where}: {short(got)} instead of {short(expected)}")

    def fail(self, what: str) -> None:
        self.differences.append(what)

    @contextlib.contextmanager
    def part(self, name: str) -> Iterator[None]:
        """A failure in one part does not stop the others."""
        try:
            yield
        except Exception as wrong:  # noqa: BLE001 any failure of a later program is a result
            self.fail(f"{name}: {type(wrong).__name__}: {wrong}")


Part = Callable[[Check], None]


def short(value: Any) -> str:
    text = json.dumps(value, ensure_ascii=False)
    return text if len(text) <= 120 else f"{text[:117]}..."


def without(one: dict[str, Any], name: str) -> dict[str, Any]:
    return {key: value for key, value in one.items() if key != name}


def sha256(text: str | bytes) -> str:
    return hashlib.sha256(text.encode() if isinstance(text, str) else text).hexdigest()
