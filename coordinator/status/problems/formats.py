"""Encodes a message in the format of its receiver. The module is pure."""

import datetime as dt
import email.message
import email.policy
import email.utils
import hashlib
import html
from collections.abc import Callable, Mapping, Sequence

import msgspec

from coordinator.status.problems import outbox, texts
from tiercast.api import problems
from tiercast_core.document import receivers

ALERTS, BRIEF_ALERTS = 1000, 10  # in one message to a webhook
SLACK_BYTES = 2000  # Discord has the lowest limit among the services that accept Slack's format
TEAMS_BYTES = 12_000  # Teams accepts about 28 KB, measured after its own processing
MAIL_BYTES = 50_000
BRIEF_BYTES = 500
ALERT_LIFETIME_S = 86400.0  # so that the loss of the coordinator resolves no alert in Alertmanager
TEST_LIFETIME_S = 60.0  # longer than the default `group_wait` of Alertmanager
MISSED_HEARTBEATS = 3
FIRING, RESOLVED = "firing", "resolved"
NO_END = "0001-01-01T00:00:00Z"

_Lines = Sequence[tuple[str, str]]


def encode(
    name: str,
    receiver: receivers.Receiver,
    system: str,
    message: outbox.Message,
    web_url: str = "",
    wall: float = 0.0,
) -> bytes:
    """Return the body of a message to the receiver `name`. `system` identifies this Tiercast system, and `web_url` is
    the address of its web UI.
    """
    match receiver.format:
        case "alertmanager":
            return msgspec.json.encode(_alertmanager_webhook_body(name, system, message, web_url))
        case "alertmanager-api":
            return msgspec.json.encode(_alertmanager_api_alerts(receiver, system, message, web_url, wall))
        case "slack":
            text = _slack_text(_lines_within_limit(message, web_url, _slack_text, SLACK_BYTES))
            return msgspec.json.encode({"text": text, "mrkdwn": False, "unfurl_links": False, "unfurl_media": False})
        case "teams":
            return _teams_card(_lines_within_limit(message, web_url, _paragraphs, TEAMS_BYTES))
        case "email":
            lines = _lines_within_limit(message, web_url, _paragraphs, MAIL_BYTES)
            return _mail(f"{system}/{name}", receiver, message, lines)


# --- Alertmanager ---------------------------------------------------------------------------------------------------


def _alertmanager_webhook_body(name: str, system: str, message: outbox.Message, web_url: str) -> dict[str, object]:
    """Return what Alertmanager sends to a webhook (version 4)."""
    notices = sorted(message.notices, key=lambda one: not one.needs_sending)
    notices = notices[: BRIEF_ALERTS if message.is_brief else ALERTS]
    labels = [_labels(system, one.problem) for one in notices]
    annotations = [_annotations(one, is_brief=message.is_brief) for one in notices]
    alerts = [
        {
            "status": RESOLVED if one.is_resolved else FIRING,
            "labels": own_labels,
            "annotations": own_annotations,
            "startsAt": _time(one.problem.since),
            "endsAt": _time(one.ended) if one.is_resolved else NO_END,
            "generatorURL": texts.link(web_url, one.problem),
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
        "groupLabels": {key: labels[0][key] for key in ("alertname", "system")},
        "commonLabels": _common_entries(labels),
        "commonAnnotations": _common_entries(annotations),
        "externalURL": web_url,
        "alerts": alerts,
    }


def _alertmanager_api_alerts(
    receiver: receivers.Receiver, system: str, message: outbox.Message, web_url: str, wall: float
) -> list[dict[str, object]]:
    """Return what Alertmanager accepts at `/api/v2/alerts`. It identifies an alert by its labels, so a warning that
    has become critical is ended explicitly.
    """
    lifetime_s = {
        outbox.TEST: TEST_LIFETIME_S,
        outbox.HEARTBEAT: MISSED_HEARTBEATS * max(receiver.heartbeat_s, outbox.QUIET_S),
    }
    alerts: list[dict[str, object]] = []
    for notice in message.notices:
        problem = notice.problem
        end = notice.ended if notice.is_resolved else wall + lifetime_s.get(problem.kind, ALERT_LIFETIME_S)
        ends = {problem.severity: end}
        if notice.was_warning and not notice.is_sent:
            ends[problems.WARNING] = notice.changed
        alerts += [
            {
                "labels": _labels(system, problem) | {"severity": severity},
                "annotations": _annotations(notice, is_brief=message.is_brief),
                "startsAt": _time(min(problem.since, own_end)),  # the clock may have been set back
                "endsAt": _time(own_end),
                **({"generatorURL": texts.link(web_url, problem)} if web_url else {}),
            }
            for severity, own_end in ends.items()
        ]
    return alerts


def _time(wall: float) -> str:
    return f"{dt.datetime.fromtimestamp(wall, dt.UTC):%Y-%m-%dT%H:%M:%SZ}"


def _labels(system: str, problem: problems.OpenProblem) -> dict[str, str]:
    name = "TiercastHeartbeat" if problem.kind == outbox.HEARTBEAT else "TiercastProblem"
    fields = ("id", "kind", "severity", "site", "server", "role")
    own = {field: texts.sanitize_line(value) for field in fields if (value := getattr(problem, field))}
    own |= {"application": ",".join(problem.applications)} if problem.applications else {}
    return {"alertname": name, "system": system} | own


def _annotations(notice: outbox.Notice, *, is_brief: bool) -> dict[str, str]:
    problem = notice.problem
    return {
        "summary": texts.title(notice),
        "description": outbox.OMITTED if is_brief else texts.sanitize_line(problem.cause),
        "command": texts.sanitize_line(problem.command),
    }


def _common_entries(maps: Sequence[Mapping[str, str]]) -> dict[str, str]:
    return {key: value for key, value in maps[0].items() if all(other.get(key) == value for other in maps)}


# --- text for people ------------------------------------------------------------------------------------------------


def _lines_within_limit(
    message: outbox.Message, web_url: str, join: Callable[[_Lines], str], limit_bytes: int
) -> _Lines:
    limit_bytes = BRIEF_BYTES if message.is_brief else limit_bytes
    return texts.lines(message, web_url, lambda lines: len(join(lines).encode()) <= limit_bytes)


def _slack_text(lines: _Lines) -> str:
    text = "\n".join(f"{line} {link}" if link else line for line, link in lines)
    return html.escape(text, quote=False)  # Slack's control characters are exactly &, < and >


def _paragraphs(lines: _Lines) -> str:
    return "\n\n".join(f"{line}\n{link}" if link else line for line, link in lines)


def _teams_card(lines: _Lines) -> bytes:
    """Return an Adaptive Card. Unlike a `TextBlock`, a `TextRun` does not interpret Markdown."""
    body = []
    for line, link in lines:
        runs: list[dict[str, object]] = [{"type": "TextRun", "text": f"{line} " if link else line}]
        if link:
            action = {"type": "Action.OpenUrl", "url": link}
            runs.append({"type": "TextRun", "text": "Open in Tiercast", "selectAction": action})
        body.append({"type": "RichTextBlock", "inlines": runs})
    card = {"type": "AdaptiveCard", "version": "1.2", "body": body, "msteams": {"width": "Full"}}
    attachment = {"contentType": "application/vnd.microsoft.card.adaptive", "content": card}
    return msgspec.json.encode({"type": "message", "attachments": [attachment]})


def _mail(origin: str, receiver: receivers.Receiver, message: outbox.Message, lines: _Lines) -> bytes:
    """Return an e-mail. Its ID and its date depend only on its updates, so that a mailbox recognises a repetition."""
    updates = [one for one in message.notices if one.needs_sending]
    first, text = min(updates, key=lambda one: one.is_resolved), _paragraphs(lines)
    events = sorted((one.problem.id, one.problem.severity, one.is_resolved, one.changed) for one in updates)
    identifier = hashlib.sha256(msgspec.json.encode((origin, message.group, events))).hexdigest()[:32]
    written = max(one.changed for one in updates)
    mail = email.message.EmailMessage(email.policy.SMTP.clone(cte_type="7bit"))
    mail["From"], mail["To"] = receiver.sender, ", ".join(receiver.to)
    mail["Subject"] = f"[Tiercast] {texts.title_with_severity(first)}" + (
        f" (and {len(updates) - 1} more)" if updates[1:] else ""
    )
    mail["Date"] = email.utils.format_datetime(dt.datetime.fromtimestamp(written, dt.UTC))
    mail["Message-ID"] = f"<{identifier}@{receiver.sender.rpartition('@')[2]}>"
    mail["Auto-Submitted"] = "auto-generated"  # so that nobody sends an out-of-office reply
    mail.set_content(text, cte="quoted-printable")
    return mail.as_bytes()
