"""Formats the trace of a rollout as tables or as OpenTelemetry spans (OTLP in JSON)."""

import hashlib
from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

from tiercast.api import traces
from tiercast_cli.console import session
from tiercast_cli.console.output import printing
from tiercast_core import program
from tiercast_core.support import trace_context

SITES = 20  # listed in the table; -o json has all
_WORDS = {
    "plan": "plan",
    "commit": "commit",
    "link": "network round trip",
    "store": "store and forward",
    "start": "until ready",
    "all": "until ready, including network",
}


def lines(console: session.Session, view: traces.TraceView) -> list[str]:
    """Format a rollout's trace as two tables: the steps on the path to the slowest server, and the timing of each
    site.
    """
    head = f"revision {view.version.revision}  {console.coloured(view.state)} after {_ms(view.total_ms)}"
    steps = [(step.tier, step.name, _WORDS.get(step.what, step.what), _ms(step.took_ms)) for step in view.critical]
    rows = [
        (site.site, f"{site.ready} of {site.servers}", _ms(site.first_ms), _ms(site.last_ms), site.slowest)
        for site in view.sites[:SITES]
    ]
    site_table = printing.table(("SITE", "READY", "FIRST", "LAST", "SLOWEST"), rows) if rows else []
    more = len(view.sites) - len(rows)
    return [
        f"{head}  rollout {session.clean(view.rollout)}",
        *printing.table(("TIER", "NAME", "STEP", "TOOK"), steps),
        *([""] if site_table else []),
        *site_table,
        *([f"and {printing.count(more, 'faster site')}; use -o json to list all"] if more else []),
    ]


def _ms(took_ms: float) -> str:
    return f"{took_ms:.1f} ms" if took_ms < 10 else f"{took_ms:.0f} ms"


def otlp(view: traces.TraceView) -> str:
    """Format a rollout's trace as OTLP JSON, which can be posted to `/v1/traces` of an OpenTelemetry collector.

    All timestamps are based on the coordinator's clock. Each step starts at the time when the previous step on the
    same path ends.
    """
    scope = {"name": "tiercast", "version": program.VERSION}
    spans = {"scopeSpans": [{"scope": scope, "spans": list(_spans(view))}]}
    resource = {"attributes": [_attribute("service.name", "tiercast")]}
    whole = {"resourceSpans": [{"resource": resource, **spans}]}
    return msgspec.json.format(msgspec.json.encode(whole), indent=2).decode()


def _spans(view: traces.TraceView) -> Iterator[dict[str, Any]]:
    cause = trace_context.parse_traceparent(view.caused_by)
    own = trace_context.parse_traceparent(view.traceparent)
    trace = hashlib.sha256(view.rollout.encode()).hexdigest()[:32] if own is None else own.trace
    root = trace_context.derive_span_id(view.rollout)
    before = [step for step in view.critical if step.tier == "mic"]
    begun_ms = view.started * 1000 - sum(step.took_ms for step in before if step.what == "plan")

    def span(name: tuple[str, ...], above: str, start_ms: float, took_ms: float) -> dict[str, Any]:
        return {
            "traceId": trace,
            "spanId": trace_context.derive_span_id(view.rollout, *name),
            "parentSpanId": above,
            "name": " ".join(name),
            "kind": 1,
            "startTimeUnixNano": str(round(start_ms * 1e6)),
            "endTimeUnixNano": str(round((start_ms + took_ms) * 1e6)),
        }

    def laid(steps: Sequence[traces.Step], above: str, start_ms: float, *name: str) -> Iterator[dict[str, Any]]:
        for step in steps:
            yield span((*name, step.tier, step.name, step.what), above, start_ms, step.took_ms)
            start_ms += step.took_ms

    whole = span((f"rollout of revision {view.version.revision}",), "", begun_ms, view.total_ms)
    attributes = [_attribute("tiercast.rollout", view.rollout), _attribute("tiercast.state", view.state)]
    yield {
        **whole,
        "spanId": root,
        "parentSpanId": "" if cause is None else cause.span,
        "attributes": attributes,
    }
    yield from laid(before, root, begun_ms)
    active_ms = begun_ms + sum(step.took_ms for step in before)
    for site in view.sites:
        site_span = span(("site", site.site), root, active_ms, site.last_ms)
        yield site_span
        yield from laid(site.steps, site_span["spanId"], active_ms, site.site)


def _attribute(key: str, value: str) -> dict[str, Any]:
    return {"key": key, "value": {"stringValue": value}}
