"""Finds the totals of a program's HTTP requests in the text format of Prometheus.

The parser of `prometheus_client` is slow, so it sees only the lines that count requests. No histogram bucket is needed.
"""

import collections
import math
import re
import time
from collections.abc import Collection, Iterable, Iterator, Mapping

from tiercast import errors
from tiercast.metrics import comparison

SAMPLES = 20_000  # lines that count requests; parsing them takes a few seconds
LINES_AT_ONCE = 8  # otherwise, a probe in another thread would wait 5 ms for the interpreter after each system call
LINE_BYTES = 16 * 1024  # of such a line, because the parser's time grows faster than the length
DURATIONS = {
    "http_server_requests_seconds": 1.0,  # Micrometer, which Spring Boot uses
    "http_server_request_duration_seconds": 1.0,  # OpenTelemetry
    "http_server_request_duration": 1.0,  # its exporter for Node.js leaves out the units
    "http_server_duration_milliseconds": 0.001,  # its earlier conventions
    "http_server_duration": 0.001,
    "flask_http_request_duration_seconds": 1.0,
    "http_request_duration_seconds": 1.0,  # the exporters for Express and FastAPI
}
"""The histograms and summaries, each with the seconds of its unit. The first one that has samples counts."""
COUNTERS = ("http_requests_total", "haproxy_frontend_http_responses_total")
"""These give the statuses if the durations have none."""
STATUS_LABELS = ("http_response_status_code", "http_status_code", "status_code", "code", "status")
PATH_LABELS = ("uri", "http_route", "http_target", "path", "route", "handler")
MALFORMED = "the response is not in the text format of Prometheus"
NO_METRIC = "the response has no known metric of HTTP requests"

_DURATION, _COUNTER = "|".join(DURATIONS), "|".join(COUNTERS)
_WANTED = re.compile(
    rf"\n[ \t]*((?:(?:{_DURATION})_(?:count|sum)|{_COUNTER}|# TYPE (?:{_DURATION}|{_COUNTER}))[ \t{{][^\n]*)".encode()
)
_STATUS = re.compile(r"[1-5](\d\d|xx)", re.IGNORECASE)


class UnreadableError(errors.TiercastError):
    """The metrics are not known. The message quotes nothing from the response."""


def select_lines(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the lines that `total` needs. Each step is short, so that other threads are not delayed."""
    rest = b"\n"
    for chunk in chunks:
        text = rest + chunk
        end = text.rfind(b"\n")
        yield from _WANTED.findall(text, 0, end)
        rest = text[end:][: LINE_BYTES + 2]
    yield from _WANTED.findall(rest)


def total(lines: Iterable[bytes], ignored_paths: Collection[str] = ()) -> comparison.Reading:
    """Add up the requests for all other paths. Raises `UnreadableError`."""
    sums, with_status, failed = (collections.defaultdict[str, float](float) for _ in range(3))
    is_declared = False
    for number, line in enumerate(lines):
        if number >= SAMPLES:
            raise UnreadableError(f"the response has too many series of requests (limit {SAMPLES} lines)")
        is_declared = True
        if number % LINES_AT_ONCE == LINES_AT_ONCE - 1:
            time.sleep(0)  # lets the other threads run
        if line.startswith(b"#"):
            continue
        name, labels, value = _parse(line)
        value *= not any(labels.get(label) in ignored_paths for label in PATH_LABELS)
        sums[name] += value
        if status := next(filter(_STATUS.fullmatch, (labels.get(label, "") for label in STATUS_LABELS)), ""):
            with_status[name] += value
            failed[name] += value * status.startswith("5")
    if not is_declared:
        raise UnreadableError(NO_METRIC)
    if not sums:  # the program has had no request yet
        return comparison.Reading(comparison.Traffic())
    timed = next((name for name in DURATIONS if {f"{name}_count", f"{name}_sum"} <= sums.keys()), "")
    counts = (f"{name}_count" for name in (timed, *DURATIONS))
    counted = next((name for name in (*counts, *COUNTERS) if name in with_status), "")
    spent_s = sums[f"{timed}_sum"] * DURATIONS.get(timed, 0.0)
    totals = comparison.Traffic(with_status[counted], failed[counted], sums[f"{timed}_count"], spent_s)
    lacking = " or ".join(name for name, found in (("statuses", counted), ("durations", timed)) if not found)
    return comparison.Reading(totals, lacking and f"the metrics have no {lacking} of requests")


def _parse(line: bytes) -> tuple[str, Mapping[str, str], float]:
    from prometheus_client import parser  # noqa: PLC0415 it is optional in the client, and slow to import

    if len(line) > LINE_BYTES:
        raise UnreadableError(f"a line of the response is too long (limit {LINE_BYTES} bytes)")
    try:
        (family,) = parser.text_string_to_metric_families(line.decode(errors="replace"))
        name, labels, value = family.samples[0].name, family.samples[0].labels, float(family.samples[0].value)
    except (ValueError, IndexError, OverflowError):
        raise UnreadableError(MALFORMED) from None
    if math.isnan(value) or not 0 <= value < 2**63:
        raise UnreadableError(MALFORMED)
    return name, labels, value
