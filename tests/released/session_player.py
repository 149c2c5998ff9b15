"""Runs the steps of a session and records what a script can rely on: exit codes, machine-readable output, and what
programs find.

Prose is never recorded. Of JSON, `essence` keeps the values of the fields in `STABLE`, and `values` keeps all values
except those in `VOLATILE`. Of every other field, only its presence is recorded.
"""

import json
import ssl
import urllib.error
import urllib.request
from collections.abc import Callable
from typing import Any

from tests.released import system

PRESENT = "<present>"
STABLE = frozenset(
    """
    action address author code count coordinator deleted domain domains encoding fqdn health key kind left_out level
    master more name node ok op password role rule same server severity site state status succeeded sync total ttl_s
    type unchanged valid value verdict version base asked ready reachable
    """.split()  # noqa: SIM905 a list would take a line for each word
)
OPAQUE = frozenset({"plan", "difference", "counts", "params", "warnings", "contexts", "programs"})
"""The content of these fields is prose, or depends on timing or the version. The surface check covers their
structure.
"""
VOLATILE = frozenset(
    """
    index digest base_digest id rollout request_id traceparent trace issued started begun until since_s age_s elapsed_s
    converged_after_ms size_bytes program reason detail hint text plan_text message changed title waiting_for programs
    warnings now os kernel uptime_s cpus load memory_bytes memory_available_bytes disks received clock_offset_s
    clock_error_s since certificate_until
    """.split()  # noqa: SIM905 as above
)
"""These fields hold times, random values, measurements of the machine, the version of the program or prose."""
RAW_FORMS = frozenset({"value", "name", "plain"})


def essence(value: Any, field: str = "") -> Any:
    """Return the part of a JSON value that must not change."""
    if field in OPAQUE:
        return PRESENT
    if isinstance(value, dict):
        return {key: essence(item, key) for key, item in value.items()}
    if isinstance(value, list):
        return [essence(item, field) for item in value]
    return value if field in STABLE else PRESENT


def values(value: Any, field: str = "") -> Any:
    """Return a JSON value without the parts that differ from run to run."""
    is_incidental = (field, type(value)) in {
        ("revision", int),
        ("parent", str),
    }  # of the store, and of a connection
    if is_incidental or field == "programs" or (field in VOLATILE and not isinstance(value, dict)):
        return PRESENT
    if isinstance(value, dict):
        return {key: values(item, key) for key, item in value.items()}
    return [values(item, field) for item in value] if isinstance(value, list) else value


class Player:
    """Plays steps on a running system of one server, `c1`."""

    def __init__(self, running: system.System, address: str, keep: Callable[[Any], Any] = essence) -> None:
        self.system, self.address, self.keep = running, address, keep
        self.chapter = ""
        self.steps: dict[str, Any] = {}

    def record(self, name: str, result: dict[str, Any]) -> None:
        """Record a result. A repeated name gets a number."""
        name = f"{self.chapter}: {name}" if self.chapter else name
        unique, number = name, 1
        while unique in self.steps:
            number += 1
            unique = f"{name} #{number}"
        self.steps[unique] = result

    def write(self, name: str, content: Any) -> None:
        (self.system.root / name).write_text(json.dumps(content), encoding="utf-8")

    def command(self, line: str, name: str = "", **options: Any) -> int:
        """Run and record a command, and return its exit code."""
        words = line.split()
        ran = self.system.run(*words, **options)
        result: dict[str, Any] = {"exit": ran.code}
        form = words[words.index("-o") + 1] if "-o" in words else ""
        if form == "json" and ran.out:
            result["json"] = self.keep(json.loads(ran.out))
        elif form in RAW_FORMS:
            result["stdout"] = ran.out
        self.record(name or line, result)
        return ran.code

    def commands(self, text: str) -> None:
        """Run commands that are separated by line ends or by ` | `."""
        for line in text.strip().splitlines():
            for command in line.strip().split(" | "):
                self.command(command)

    def request(self, method: str, path: str, body: Any = None, *, token: bool = True) -> None:
        contexts = json.loads((self.system.root / "contexts.yaml").read_bytes())
        context = contexts["contexts"][contexts["current"]]
        headers = {"Content-Type": "application/json"} | (
            {"Authorization": f"Bearer {context['token']}"} if token else {}
        )
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"https://{self.address}:8443{path}", data, headers, method=method)
        tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cadata=context["ca"]))
        try:
            response = urllib.request.build_opener(urllib.request.ProxyHandler({}), tls).open(request, timeout=60)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            media_type = response.headers.get_content_type()
            result = {
                "status": response.status,
                "media type": media_type,
                "etag": response.headers.get("ETag") or PRESENT,
            }
            if media_type.endswith("json"):
                result["json"] = self.keep(json.load(response))
        self.record(f"{method} {path}", result)

    def report(self, role: str, name: str) -> None:
        """Wait for the lines `key=value` in which a program reports what it has found, and record them."""
        file = self.system.root / f"{role}.report"
        system.until(file.exists, f"{role} has reported")
        lines = file.read_text(encoding="utf-8").replace(str(self.system.root), "ROOT").splitlines()
        file.unlink()
        self.record(name, dict(line.split("=", 1) for line in lines))
