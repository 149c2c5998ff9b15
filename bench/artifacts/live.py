"""Measures a running system: the bytes on a branch's network link, the utilisation of that link, the downtime and
the memory.
"""

import os
import pathlib
import re
import statistics
import time
from collections.abc import Iterator

from bench import measures
from bench.artifacts import branch, releases
from bench.demo import cleanup, story

KBIT_PER_S, THROTTLED_BYTES = 256, 1_000_000
SWITCHES = 9
SHARED_S = 20.0
LARGE_S = 3600.0
_UNTHROTTLED_KBIT_PER_S = 10_000_000
_PEAK = re.compile(r"VmHWM:\s+([0-9]+) kB")


def _measure(case: str, figure: str, value: float) -> measures.Measure:
    return measures.Measure(bench="artifacts", case=case, figure=figure, value=round(value, 3))


class Run:
    """Measures a running branch while its sample application is updated repeatedly."""

    def __init__(self, system: branch.Branch) -> None:
        self._system = system
        self._version = 0
        system.apply(self._upload(self._build(0)), "--wait", "all")
        system.start_customer()

    def _build(self, data_bytes: int) -> pathlib.Path:
        return releases.build(self._system.world.root / "build", str(self._version + 1), data_bytes, seed=self._version)

    def _upload(self, folder: pathlib.Path) -> str:
        """Upload a folder as the next version of the sample application, and return the path of a document that
        uses this version.
        """
        self._version += 1
        words = ("artifact", "put", str(folder), "--name", f"shop/{self._version}")
        command = self._system.world.begin(*words)
        command.wait(LARGE_S)  # longer than the usual limit of a command
        story.good(self._system.world.ended(command, words, time.monotonic()))
        return self._system.document(str(self._version))

    def line_bytes(self, case: str, old: pathlib.Path, new: pathlib.Path) -> measures.Measure:
        """Measure the bytes that are sent to the branch while both of its servers update from the `old` to the
        `new` release.
        """
        carried = 0
        for folder in (old, new):
            document = self._upload(releases.build(folder, str(self._version + 1), 0))
            before = self._system.line_bytes()
            self._system.apply(document, "--wait", "all")
            carried = self._system.line_bytes() - before
        return _measure(case, "line_bytes", carried)

    def throttled(self) -> Iterator[measures.Measure]:
        """Measure how much of a throttled link's bandwidth an artifact download leaves unused. Protocol headers
        count as unused bandwidth.
        """
        system, case = self._system, f"1 MB over {KBIT_PER_S} kbit/s"
        document = self._upload(self._build(THROTTLED_BYTES))
        system.throttle(KBIT_PER_S)
        system.apply(document, "--wait", "none")
        system.until(system.relay_partial_bytes, "the download begins")
        began, first = time.monotonic(), system.relay_partial_bytes()
        system.until(lambda: system.relay_partial_bytes() > 0.98 * THROTTLED_BYTES, "the download ends")
        bytes_per_s = (system.relay_partial_bytes() - first) / (time.monotonic() - began)
        system.await_version(str(self._version))
        system.throttle(_UNTHROTTLED_KBIT_PER_S)
        yield _measure(case, "line_not_used_percent", 100 - 100 * bytes_per_s / (KBIT_PER_S * 125))

    def shared(self) -> Iterator[measures.Measure]:
        """Measure a fast link with a `bandwidth` limit while it carries a release and an upload: the rate with all
        headers, and how much longer a remote command takes than on the idle link.
        """
        system, case = self._system, f"a release and a copy within {KBIT_PER_S} kbit/s"
        world, limit = system.world, f"{KBIT_PER_S}kbit"
        system.apply(system.document(str(self._version), bandwidth=limit), "--wait", "all")
        idle_s = statistics.median(self._command_s() for _ in range(3))
        self._upload(self._build(THROTTLED_BYTES))
        (world.root / "copy").write_bytes(os.urandom(THROTTLED_BYTES))
        words = ("cp", str(world.root / "copy"), "shop2:")
        copy = world.begin(*words)
        system.apply(system.document(str(self._version), bandwidth=limit), "--wait", "none")
        system.until(system.relay_partial_bytes, "the download begins")
        began, before, busy_s = time.monotonic(), system.line_bytes(), []
        while time.monotonic() < began + SHARED_S:
            busy_s.append(self._command_s())
            time.sleep(2)
        kbit_per_s = (system.line_bytes() - before) / 125 / (time.monotonic() - began)
        copy.wait(LARGE_S)
        story.good(world.ended(copy, words, began))
        system.await_version(str(self._version))
        yield _measure(case, "line_kbit_per_s", kbit_per_s)
        yield _measure(case, "added_to_a_command_ms", 1000 * (statistics.median(busy_s) - idle_s))

    def _command_s(self) -> float:
        began = time.monotonic()
        self._system.run("exec", "--on", "n2", "--", "true")
        return time.monotonic() - began

    def downtime(self) -> Iterator[measures.Measure]:
        """Measure the application's downtime when it switches to a new release, and compare it with the downtime of
        a plain restart. The two kinds of change alternate.
        """
        system, switches, restarts = self._system, [], []
        for _ in range(SWITCHES):
            document, since = self._upload(self._build(THROTTLED_BYTES)), time.monotonic()
            system.apply(document, "--wait", "all")
            switches.append(system.downtime_s(since))
            since = time.monotonic()
            system.apply(system.document(str(self._version), run=1), "--wait", "all")
            restarts.append(system.downtime_s(since))
        case = f"median of {SWITCHES}"
        yield _measure(case, "downtime_of_release_ms", 1000 * statistics.median(switches))
        yield _measure(case, "downtime_of_restart_ms", 1000 * statistics.median(restarts))

    def memory(self, size_bytes: int) -> measures.Measure:
        """Ship an artifact of `size_bytes`, and measure how much the peak memory of each process grows. Return the
        largest increase. Only processes that ran throughout the transfer count.
        """
        before = self._peaks()
        self._system.apply(self._upload(self._build(size_bytes)), "--wait", "none")
        self._system.await_version(str(self._version), within_s=LARGE_S)
        growth = max(peak - before[pid] for pid, peak in self._peaks().items() if pid in before)
        return _measure(f"an artifact of {size_bytes >> 20} MiB", "added_memory_bytes", growth)

    def _peaks(self) -> dict[int, int]:
        peaks = {}
        for pid in (process.pid for process in cleanup.belonging(self._system.world.root)):
            try:
                match = _PEAK.search(pathlib.Path(f"/proc/{pid}/status").read_text(encoding="utf-8"))
            except OSError:
                continue
            if match:
                peaks[pid] = int(match[1]) * 1024
        return peaks
