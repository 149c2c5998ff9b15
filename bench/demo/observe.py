"""Observes running programs from outside: what they serve on their ports, and which process holds a port.

The module does not rely on Tiercast's own status. It queries programs with their own protocols, and reads /proc.
Each check runs once, without retries, so the demo fails if Tiercast reports `ready` too early.
"""

import contextlib
import http.client
import pathlib
import socket
import threading
import urllib.request
from collections.abc import Callable, Iterable, Mapping
from typing import Self

import msgspec

from bench.demo import addresses, documents
from tiercast import errors
from tiercast.common import redaction
from tiercast_core.host import procfs

TIMEOUT_S = 20.0  # for a program on a busy machine
WATCH_EVERY_S = 0.1
_LISTENING = b"0A"  # state of a socket in /proc/net/tcp

Endpoint = tuple[str, int]


class UnseenError(errors.TiercastError):
    """A check of the demo or of a benchmark failed, because the system did not behave as expected."""


class Process(msgspec.Struct, frozen=True):
    """Identifies a process permanently. A pid alone is not enough, because the kernel reuses pids."""

    pid: int
    start_ticks: int


def line(address: str, port: int) -> str:
    """Connect to a program and return the line of text that it sends. Raises `OSError` on failure."""
    with socket.create_connection((address, port), TIMEOUT_S) as connected:
        data = b""
        while piece := connected.recv(4096):
            data += piece
    return data.decode("utf-8", "replace").strip()


def page(address: str, port: int) -> str:
    """Fetch the page `/` from a web server. Raises `OSError` on failure."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(f"http://{address}:{port}/", timeout=TIMEOUT_S) as answer:
            data: bytes = answer.read(65536)
    except http.client.HTTPException as error:
        raise ConnectionError(redaction.reason(error)) from error
    return data.decode("utf-8", "replace").strip()


def answer(program: documents.Program) -> str:
    """Return the output of a running program. Raises `OSError` on failure."""
    address = addresses.PLACES[program.server].address
    match program:
        case documents.Greeter():
            return line(address, program.port)
        case documents.Web():
            return page(address, program.port)


def answers(endpoint: Endpoint) -> bool:
    """Return whether a process accepts connections at this address and port."""
    try:
        with socket.create_connection(endpoint, TIMEOUT_S):
            return True
    except OSError:
        return False


# --- processes that hold a port ---------------------------------------------------------------------------------------


def holders(endpoints: Iterable[Endpoint]) -> dict[Endpoint, Process]:
    """Return the process that listens on each port, according to the kernel's tables. Free ports are omitted."""
    inodes = _listening()
    wanted = {inodes[endpoint]: endpoint for endpoint in endpoints if endpoint in inodes}
    result: dict[Endpoint, Process] = {}
    for stat in procfs.processes():
        for inode in _sockets(stat.pid):
            if inode in wanted:
                # a fork shares its parent's sockets; the older process holds the port
                oldest, process = result.get(wanted[inode]), Process(stat.pid, stat.start_ticks)
                if oldest is None or process.start_ticks < oldest.start_ticks:
                    result[wanted[inode]] = process
    return result


def _listening() -> dict[Endpoint, bytes]:
    result = {}
    for row in pathlib.Path("/proc/net/tcp").read_bytes().splitlines()[1:]:
        fields = row.split()
        if fields[3] == _LISTENING:
            address, port = fields[1].split(b":")
            number = bytes.fromhex(address.decode())[::-1]  # the kernel prints it in the machine's byte order
            result[socket.inet_ntoa(number), int(port, 16)] = fields[9]
    return result


def _sockets(pid: int) -> Iterable[bytes]:
    try:
        links = list(pathlib.Path(f"/proc/{pid}/fd").iterdir())
    except OSError:
        return
    for link in links:
        try:
            target = str(link.readlink())
        except OSError:
            continue
        if target.startswith("socket:["):
            yield target[8:-1].encode()


def holder(endpoint: Endpoint) -> Process:
    """Return the process that listens at this address and port. Raises `UnseenError` if there is none."""
    result = holders([endpoint])
    if endpoint not in result:
        raise UnseenError(f"nothing listens on {endpoint[0]}:{endpoint[1]}")
    return result[endpoint]


def resident_kib(pid: int) -> int:
    """Return the resident memory of a process in KiB."""
    for row in pathlib.Path(f"/proc/{pid}/status").read_text(encoding="ascii", errors="replace").splitlines():
        if row.startswith("VmRSS:"):
            return int(row.split()[1])
    return 0


# --- all programs of a revision ---------------------------------------------------------------------------------------


def endpoint(program: documents.Program) -> Endpoint:
    return addresses.PLACES[program.server].address, program.port


def seen(programs: documents.Programs, revision: int) -> Mapping[str, Process]:
    """Check the output of every program, and return the programs' processes. Raises `UnseenError` at the first
    wrong output.
    """
    for role, program in programs.items():
        expected = program.answer(role, revision)
        where = f"{role} on {program.server} ({':'.join(map(str, endpoint(program)))})"
        try:
            text = answer(program)
        except OSError as error:
            raise UnseenError(f"{where} does not respond: {redaction.reason(error)}") from error
        if text != expected:
            raise UnseenError(f"{where} responded with {text!r} instead of {expected!r}")
    listeners = holders(endpoint(program) for program in programs.values())
    return {role: listeners[endpoint(program)] for role, program in programs.items()}


class Watch:
    """Polls a value in a thread, and records each change in order."""

    def __init__(self, poll: Callable[[], object]) -> None:
        self._poll = poll
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self.seen: list[object] = []

    def __enter__(self) -> Self:
        self._once()  # record the value before the thread starts
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        self._thread.join()
        self._once()  # record the last value too

    def _run(self) -> None:
        while not self._over.wait(WATCH_EVERY_S):
            self._once()

    def _once(self) -> None:
        with contextlib.suppress(OSError):
            value = self._poll()
            if value is not None and (not self.seen or self.seen[-1] != value):
                self.seen.append(value)
