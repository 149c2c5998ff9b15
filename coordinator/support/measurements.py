"""Metrics as values: a server and MIC send them as JSON, and `host.metrics` writes them for Prometheus.

Names begin with `tiercast_` and follow the conventions of Prometheus: base units, `_total` for what only rises.
"""

import re
from collections.abc import Iterable, Mapping

import msgspec

PREFIX = "tiercast_"
_NAME = re.compile(r"tiercast_[a-z0-9_]{1,100}", re.ASCII)
_LABEL = re.compile(r"[a-z][a-z0-9_]{0,62}", re.ASCII)
RESTARTS = ("crash", "change", "probe", "request", "lost")
"""Why a program was restarted. Each is 0 from the start on: Prometheus sees no rise where a series begins."""


class Sample(msgspec.Struct, frozen=True, omit_defaults=True):
    """One value."""

    value: float
    labels: Mapping[str, str] = {}


class Family(msgspec.Struct, frozen=True):
    """A metric with all its values."""

    name: str
    """With prefix and suffix."""
    kind: str
    """`gauge` or `counter`."""
    help: str
    samples: tuple[Sample, ...]

    @property
    def usable(self) -> bool:
        """Whether names are such as Prometheus reads, and of this system: what another program sent may be anything."""
        labels = {label for sample in self.samples for label in sample.labels}
        counts = self.name.endswith("_total") == (self.kind == "counter")
        return counts and bool(_NAME.fullmatch(self.name)) and all(map(_LABEL.fullmatch, labels))


def value(name: str, text: str, number: float) -> Family:
    """A metric without labels."""
    return labelled(name, text, [({}, number)])


def values(name: str, text: str, label: str, numbers: Mapping[str, float]) -> Family:
    """A metric with one label."""
    return labelled(name, text, [({label: word}, number) for word, number in numbers.items()])


def labelled(name: str, text: str, numbers: Iterable[tuple[Mapping[str, str], float]]) -> Family:
    """A metric with several labels. One whose name ends in `_total` only rises."""
    samples = tuple(Sample(float(number), labels) for labels, number in numbers)
    return Family(PREFIX + name, "counter" if name.endswith("_total") else "gauge", text, samples)


class Counts(msgspec.Struct, frozen=True, omit_defaults=True):
    """What MIC adds up of a server's own metrics."""

    restarts: Mapping[str, Mapping[str, int]] = {}
    """By role and reason; roles whose program was never restarted are left out."""
    certificate_until: float = 0.0
    """Seconds since 1970; 0: not known."""
