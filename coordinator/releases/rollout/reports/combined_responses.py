"""Combines the responses for the releases of one change. A field that can describe only one release describes the
first.
"""

from collections.abc import Iterable, Sequence

import msgspec

from tiercast.api import base, forecast


def combine_applied(parts: Sequence[base.Applied]) -> base.Applied:
    """Return the response to a change that has several releases."""
    if len(parts) == 1:
        return parts[0]
    releases = [one for one in parts if not one.only_ends_rollout]
    changed = [one for one in releases if not one.unchanged]
    return msgspec.structs.replace(
        (changed or releases)[0],
        plan_text=_text((one.applications, one.plan_text) for one in parts),
        warnings=tuple(dict.fromkeys(warning for one in parts for warning in one.warnings)),
        left_out=sum(one.left_out for one in parts),
        forecast=combine_forecasts([one.forecast for one in parts]),
        parts=tuple(parts),
    )


def combine_plans(parts: Sequence[base.Planned], whole: base.Planned) -> base.Planned:
    """Return the plan of a change that has several releases. `whole` describes the difference that they
    make together.
    """
    return msgspec.structs.replace(
        whole,
        text=_text((one.applications, one.text) for one in parts),
        findings=tuple(dict.fromkeys(finding for one in parts for finding in one.findings)),
        left_out=sum(one.left_out for one in parts),
        forecast=combine_forecasts([one.forecast for one in parts]),
        applications=tuple(sorted({name for one in parts for name in one.applications})),
        parts=tuple(parts),
        overwrites=tuple(dict.fromkeys(found for one in parts for found in one.overwrites)),
        obstacles=tuple(dict.fromkeys(found for one in parts for found in one.obstacles or ())) or msgspec.UNSET,
        replaces=tuple(dict.fromkeys(found for one in parts for found in one.replaces or ())) or msgspec.UNSET,
    )


def applied_after_undo(undo: base.Applied, applied: base.Applied) -> base.Applied:
    """Return the response to a change that needs an undo first. The undo is a change, even if nothing follows it."""
    text, predicted = _after_undo(undo, applied.plan_text, applied.forecast)
    return msgspec.structs.replace(applied, plan_text=text, forecast=predicted, unchanged=False)


def plan_after_undo(undo: base.Applied, planned: base.Planned) -> base.Planned:
    """Return the plan of a change that needs an undo first."""
    text, predicted = _after_undo(undo, planned.text, planned.forecast)
    verdict = "direct" if planned.verdict == "unchanged" else planned.verdict
    return msgspec.structs.replace(planned, text=text, forecast=predicted, verdict=verdict)


def _after_undo(
    undo: base.Applied, text: str, predicted: forecast.Forecast | None
) -> tuple[str, forecast.Forecast | None]:
    """Return the text and the forecast of a change, preceded by those of the undo that the change needs first."""
    if predicted is not None and undo.forecast is not None:
        returning = (group for group in undo.forecast.restarts if group.cause == forecast.CHANGE)
        predicted = msgspec.structs.replace(predicted, restarts=(*returning, *predicted.restarts))
    return f"{undo.plan_text}\n{text}", predicted


def _text(parts: Iterable[tuple[Sequence[str], str]]) -> str:
    return "\n".join(f"{_heading(names)}\n{text.rstrip()}\n" for names, text in parts)


def _heading(names: Sequence[str]) -> str:
    if len(names) == 1:
        return f"Application {names[0]}:"
    return f"Applications {', '.join(names)}:" if names else "All applications:"


def combine_forecasts(found: Sequence[forecast.Forecast | None]) -> forecast.Forecast | None:
    """Return one forecast for several tracks. If two of them cover an application, the later one describes it."""
    known = [one for one in found if one is not None]
    if len(known) <= 1:
        return next(iter(known), None)
    last = {name: one for one in known for name in one.applications}
    early = [one.early for one in known if one.early is not None]
    return forecast.Forecast(
        revision=known[0].revision,
        policy=known[0].policy,
        restarts=tuple(
            group
            for one in known
            for group in one.restarts
            if group.cause == forecast.CHANGE or last.get(group.application, one) is one
        ),
        notes=tuple(dict.fromkeys(note for one in known for note in one.notes)),
        early=max(early, key=lambda one: one.servers, default=None),
        messages={number: text for one in known for number, text in one.messages.items()},
        left_out=sum(one.left_out for one in known),
        first_revisions={number: first for one in known for number, first in one.first_revisions.items()},
        postponed_fixes=tuple(sorted({site for one in known for site in one.postponed_fixes})),
        applications=tuple(sorted(last)),
    )
