"""Encodes a message in the format of Alertmanager's webhook (version 4) or of Slack's incoming webhooks.

A problem's texts may contain the output of a program, so they never become markup, a mention or a new line.
"""

import datetime as dt
import hashlib
import html
import re
from collections.abc import Mapping, Sequence

import msgspec

from coordinator.config import receivers
from coordinator.mic.problems import outbox
from coordinator.support import wording

ALERTS = 1000  # in one message
SLACK_DETAILED, SLACK_NAMED = 10, 200  # Slack truncates a text after 40,000 characters
FIRING, RESOLVED = "firing", "resolved"
NO_END = "0001-01-01T00:00:00Z"

_COLOUR = re.compile(r"\x1b\[[0-9;:]*[A-Za-z]")


def encode(name: str, receiver: receivers.Receiver, system: str, message: outbox.Message) -> bytes:
    """Return the JSON body of a message to the receiver `name`. `system` identifies this Tiercast system."""
    return msgspec.json.encode(
        _slack(message) if receiver.format == "slack" else _alertmanager(name, system, message)
    )


def _plain(text: str) -> str:
    return "".join(character if character.isprintable() else " " for character in _COLOUR.sub("", text))


def _time(wall: float) -> str:
    return f"{dt.datetime.fromtimestamp(wall, dt.UTC):%Y-%m-%dT%H:%M:%SZ}"


def _alertmanager(name: str, system: str, message: outbox.Message) -> dict[str, object]:
    notices = sorted(message.notices, key=lambda one: not one.is_news)[:ALERTS]
    group_labels = {"alertname": "TiercastProblem", "system": system}
    labels, annotations = [group_labels | _labels(one) for one in notices], list(map(_annotations, notices))
    alerts = [
        {
            "status": RESOLVED if one.is_resolved else FIRING,
            "labels": own_labels,
            "annotations": own_annotations,
            "startsAt": _time(one.problem.since),
            "endsAt": _time(one.ended) if one.is_resolved else NO_END,
            "generatorURL": "",
            "fingerprint": hashlib.sha256(f"{system}/{one.problem.id}".encode()).hexdigest()[:16],
        }
        for one, own_labels, own_annotations in zip(notices, labels, annotations, strict=True)
    ]
    return {
        "version": "4",
        "groupKey": f"{system}/{message.group}",
        "truncatedAlerts": len(message.notices) - len(alerts),
        "status": RESOLVED if all(one.is_resolved for one in message.notices) else FIRING,
        "receiver": name,
        "groupLabels": group_labels,
        "commonLabels": _common(labels),
        "commonAnnotations": _common(annotations),
        "externalURL": "",
        "alerts": alerts,
    }


def _labels(notice: outbox.Notice) -> dict[str, str]:
    fields = ("id", "kind", "severity", "site", "server", "role")
    return {field: _plain(value) for field in fields if (value := getattr(notice.problem, field))}


def _annotations(notice: outbox.Notice) -> dict[str, str]:
    problem = notice.problem
    return {
        "summary": _title(notice),
        "description": _plain(problem.cause),
        "command": _plain(problem.command),
    }


def _title(notice: outbox.Notice) -> str:
    problem = notice.problem
    return _plain(f"{problem.site}: {problem.summary}" if problem.site else problem.summary)


def _common(maps: Sequence[Mapping[str, str]]) -> dict[str, str]:
    return {key: value for key, value in maps[0].items() if all(other.get(key) == value for other in maps)}


def _slack(message: outbox.Message) -> dict[str, object]:
    news = [one for one in message.notices if one.is_news]
    lines = [
        f"resolved: {_title(one)}"
        if one.is_resolved
        else _plain(
            f"{one.problem.severity}: {_title(one)}: {one.problem.cause} (run: {one.problem.command})"
        )
        for one in news[:SLACK_DETAILED]
    ]
    for title, is_resolved in (("more problems at", False), ("also resolved at", True)):
        rest = (one.problem for one in news[SLACK_DETAILED:] if one.is_resolved is is_resolved)
        if places := dict.fromkeys(_plain(problem.site or problem.id) for problem in rest):
            lines.append(f"{title}: {wording.listing(places, SLACK_NAMED)}")
    if remaining := len(message.notices) - len(news):
        lines.append(f"still open: {wording.count(remaining, 'other problem')}")
    text = html.escape("\n".join(lines), quote=False)  # Slack's control characters are exactly &, < and >
    return {"text": text, "mrkdwn": False, "unfurl_links": False, "unfurl_media": False}
