"""Implements `server check`, which checks whether this machine is suitable as a server.

The command changes nothing. It writes one file to time the disk, and deletes that file again. Every check reports
`ok`, `warn` or `fail`, and every warning or failure has a hint.
"""

import contextlib
import errno
import os
import pathlib
import resource
import shutil
import socket
import statistics
import time

import msgspec

from nodeagent.main import join_client
from tiercast import errors
from tiercast.common import endpoints, limits, redaction, settings
from tiercast_core import effects
from tiercast_core.host import machine_addresses
from tiercast_core.support import dns_names

OK, WARN, FAIL = "ok", "warn", "fail"
PORTS = {
    limits.PORT_SHELL: "the server agent",
    limits.PORT_MIC: "the coordinator",
    limits.PORT_IC: "the site relay",
    limits.PORT_RAFT: "the store",
    limits.PORT_WS: "the web role",
}
SANE_S = 1_750_000_000.0  # an earlier clock is wrong: this program was released later
SKEW_WARN_S, SKEW_FAIL_S = 5.0, 300.0  # MIC refuses a join above the second value
FREE_FAIL_BYTES, FREE_WARN_BYTES = 256 * 1024 * 1024, 2 * 1024 * 1024 * 1024
FSYNC_WARN_MS, FSYNC_FAIL_MS = 20.0, 500.0  # MIC commits with three disks; etcd warns above 10
FSYNCS = 20
FSYNC_BYTES = 4096
DESCRIPTORS_FAIL, DESCRIPTORS_WARN = 1024, 8192  # a parent of 4,096 links needs one for each
_IN_MEMORY = frozenset({"tmpfs", "ramfs"})


class CheckOptions(msgspec.Struct, frozen=True):
    """The options of `tiercast server check`: the server's directory, its address, and another server whose clock
    is compared with this machine's.
    """

    root: pathlib.Path
    """The directory that the server will use."""
    address: str | None
    at: join_client.ServerAddress | None
    local_address: str | None = None


class CheckResult(msgspec.Struct, frozen=True):
    """The result of one check."""

    what: str
    state: str
    detail: str
    hint: str = ""


def run_checks(request: CheckOptions, clock: effects.Clock) -> tuple[CheckResult, ...]:
    """Check this machine's address, ports, clock, directory, disk and open-file limit, and return one row per
    check. A failed check does not stop the others.
    """
    rows = [*_check_address(request.address), *_check_clocks(request, clock), _check_directory(request.root)]
    return (*rows, _check_space(request.root), *_check_disk(request.root), _check_open_file_limit())


def exit_code(rows: tuple[CheckResult, ...]) -> int:
    """Return 1 if any check failed, and 0 otherwise."""
    return int(any(row.state == FAIL for row in rows))


def as_json(rows: tuple[CheckResult, ...]) -> str:
    return msgspec.json.encode({"ok": not exit_code(rows), "checks": rows}).decode()


def as_table(rows: tuple[CheckResult, ...]) -> str:
    """Format the results as a table, with a hint below each warning or failure."""
    width = max(len(row.what) for row in rows)
    lines = []
    for row in rows:
        lines.append(f"{row.what.ljust(width)}  {row.state.ljust(4)}  {row.detail}")
        if row.hint and row.state != OK:
            lines.append(f"{' ' * width}        {row.hint}")
    return "\n".join(lines)


# --- address and ports ------------------------------------------------------------------------------------------------


def _check_address(address: str | None) -> list[CheckResult]:
    if address is None:
        return [
            CheckResult(
                "address",
                WARN,
                "no address was given, so the ports were not checked",
                "pass this machine's address with --address",
            )
        ]
    if dns_names.is_name(address):
        if problem := dns_names.find_problem(address) or machine_addresses.find_name_problem(address):
            return [CheckResult("address", FAIL, problem, "list the addresses of this machine with `ip address`")]
        ports = (_check_port(dns_names.WILDCARD, port, owner) for port, owner in PORTS.items())
        return [CheckResult("address", OK, f"{address} resolves to an address of this machine"), *ports]
    if not endpoints.is_address(address) or _try_bind(address, 0) is not None:
        hint = "list the addresses of this machine with `ip address`"
        return [CheckResult("address", FAIL, f"{address} is not an address of this machine", hint)]
    if address in {"0.0.0.0", "::"}:  # noqa: S104 it is refused
        hint = "pass the specific address at which other servers will reach this machine"
        return [CheckResult("address", FAIL, f"{address} is the wildcard address", hint)]
    loopback = address.startswith("127.") or address == "::1"
    address_row = CheckResult("address", OK, f"{address} is an address of this machine")
    if loopback:
        address_row = CheckResult(
            "address",
            WARN,
            f"{address} can only be reached from this machine",
            "unless this is a test, pass an address that other servers can reach",
        )
    return [address_row, *(_check_port(address, port, owner) for port, owner in PORTS.items())]


def _check_port(address: str, port: int, owner: str) -> CheckResult:
    error = _try_bind(address, port)
    if error is None:
        return CheckResult(f"port {port}", OK, f"available for {owner}")
    if error.errno == errno.EADDRINUSE:
        hint = f"find the process that uses the port with `ss -lptn 'sport = :{port}'`"
        return CheckResult(f"port {port}", FAIL, f"already in use, but needed for {owner}", hint)
    return CheckResult(
        f"port {port}",
        FAIL,
        f"cannot be opened: {(error.strerror or str(error)).lower()}",
        f"fix the cause of the error, because {owner} needs this port",
    )


def _try_bind(address: str, port: int) -> OSError | None:
    try:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind((address, port))
            probe.listen(1)
    except OSError as error:
        return error
    return None


# --- clock ------------------------------------------------------------------------------------------------------------


def _check_clocks(request: CheckOptions, clock: effects.Clock) -> list[CheckResult]:
    wall = clock.wall()
    rows = [CheckResult("clock", OK, time.strftime("%Y-%m-%d %H:%M:%SZ", time.gmtime(wall)))]
    if wall < SANE_S:
        hint = "set the clock, and keep it synchronized with chrony or systemd-timesyncd"
        rows = [CheckResult("clock", FAIL, f"the clock is wrong: {rows[0].detail}", hint)]
    if request.at is not None:
        rows.append(_compare_clocks(request.at, request.local_address, clock))
    return rows


def _compare_clocks(place: join_client.ServerAddress, local_address: str | None, clock: effects.Clock) -> CheckResult:
    """Compare this machine's clock with the clock of a server. The server's identity is not verified."""
    name = f"clock of {place}"
    try:
        before = clock.wall()
        with join_client.JoinConnection(place, local_address) as connection:
            skew_s = connection.greeting.wall - (before + clock.wall()) / 2
    except errors.TiercastError as error:
        return CheckResult(
            name,
            FAIL,
            error.message,
            "check that the address and port belong to a running coordinator, site relay or server agent",
        )
    detail = f"{abs(skew_s):.1f} s {'ahead of' if skew_s > 0 else 'behind'} this machine"
    hint = "keep both clocks synchronized with chrony or systemd-timesyncd"
    state = FAIL if abs(skew_s) > SKEW_FAIL_S else WARN if abs(skew_s) > SKEW_WARN_S else OK
    return CheckResult(name, state, detail, hint)


# --- disk and descriptors ---------------------------------------------------------------------------------------------


def _nearest_existing(root: pathlib.Path) -> pathlib.Path:
    """Return the directory if it exists, and otherwise its nearest existing parent."""
    while not root.is_dir() and root != root.parent:
        root = root.parent
    return root


def _check_directory(root: pathlib.Path) -> CheckResult:
    try:
        settings.ServerDirectoryLayout(root).check()
    except errors.UsageError as error:
        return CheckResult("directory", FAIL, error.message, error.hint)
    return CheckResult("directory", OK, str(root))


def _check_space(root: pathlib.Path) -> CheckResult:
    place = _nearest_existing(root)
    free = shutil.disk_usage(place).free
    detail = f"{free / 2**30:.1f} GiB free at {place}"
    hint = (
        "a server needs about 100 MiB for its configuration cache and logs; a coordinator needs a few GiB for its store"
    )
    return CheckResult(
        "disk space", FAIL if free < FREE_FAIL_BYTES else WARN if free < FREE_WARN_BYTES else OK, detail, hint
    )


def _check_disk(root: pathlib.Path) -> list[CheckResult]:
    place = _nearest_existing(root)
    kind = _file_system(place)
    rows = [CheckResult("file system", OK, f"{kind} at {place}")]
    if kind in _IN_MEMORY:
        hint = "the server would lose its identity at every reboot; choose another directory with --dir"
        rows = [CheckResult("file system", FAIL, f"{kind} at {place}: in memory only", hint)]
    try:
        took_ms = _fsync_ms(place)
    except OSError as error:
        return [
            *rows,
            CheckResult(
                "fsync",
                FAIL,
                f"failed in {place}: {redaction.reason(error)}",
                "run `dmesg` to check for disk errors",
            ),
        ]
    hint = "the coordinator waits for three disk syncs in each apply, so a slow disk makes every change slow"
    state = FAIL if took_ms > FSYNC_FAIL_MS else WARN if took_ms > FSYNC_WARN_MS else OK
    return [*rows, CheckResult("fsync", state, f"{took_ms:.1f} ms (median of {FSYNCS})", hint)]


def _fsync_ms(place: pathlib.Path) -> float:
    """Return the median duration of an fsync in the directory. Raises `OSError` on failure."""
    probe = place / f".tiercast-check.{os.getpid()}"
    durations_ms = []
    descriptor = os.open(probe, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    try:
        for _ in range(FSYNCS):
            os.write(descriptor, bytes(FSYNC_BYTES))
            started_at = time.perf_counter()
            os.fsync(descriptor)
            durations_ms.append(time.perf_counter() - started_at)
    finally:
        os.close(descriptor)
        with contextlib.suppress(OSError):
            probe.unlink()
    return statistics.median(durations_ms) * 1000


def _file_system(place: pathlib.Path) -> str:
    """Return the type of the file system that contains the path."""
    result, kind, path = "", "unknown", str(place.resolve())
    for line in pathlib.Path("/proc/self/mounts").read_text(encoding="utf-8", errors="replace").splitlines():
        _device, mount_point, fstype, *_ = line.split(" ")
        mount_point = mount_point.replace("\\040", " ")
        inside = path == mount_point or path.startswith(mount_point.rstrip("/") + "/")
        if inside and len(mount_point) >= len(result):
            result, kind = mount_point, fstype
    return kind


def _check_open_file_limit() -> CheckResult:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    limit_text = "unlimited" if soft == resource.RLIM_INFINITY else str(soft)
    hint = f"raise the limit, for example with LimitNOFILE=65536 in the systemd unit (the hard limit is {hard})"
    enough = soft == resource.RLIM_INFINITY or soft >= DESCRIPTORS_WARN
    state = OK if enough else WARN if soft >= DESCRIPTORS_FAIL else FAIL
    return CheckResult("descriptors", state, f"{limit_text} per process", hint)
