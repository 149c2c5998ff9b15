"""A program with metrics still reports to a coordinator of release 0.13.0, which rejects unknown fields."""

import json
import types

from tiercast import errors
from tiercast.api import readers, request_metrics
from tiercast.settings import reports


class PreviousCoordinator:
    channel = None

    def __init__(self):
        self.accepted = []

    def once(self, _timeout_s):
        return self

    def call(self, ask):
        fields = json.loads(ask.body)
        if "metrics" in fields or "is_worse" in fields["turn"]:
            raise errors.UsageError("unknown field")
        self.accepted.append(fields)
        return types.SimpleNamespace(as_=lambda kind: kind())


def test_a_rejection_for_metrics_reaches_it_as_an_ordinary_rejection():
    turn, metrics = readers.Turn(has_rejected=True, is_worse=True), request_metrics.Summary(is_worse=True)
    ack = readers.Ack(prefix="/kv/till/", id="a", rejected=7, turn=turn, metrics=metrics)
    reports.post_ack(coordinator := PreviousCoordinator(), ack)
    assert [(one["rejected"], one["turn"]) for one in coordinator.accepted] == [(7, {"has_rejected": True})]
