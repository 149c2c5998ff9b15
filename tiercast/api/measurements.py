"""Represents metrics as values. Servers and the coordinator send them as JSON, and `host.metrics` renders them
for Prometheus.

Names start with `tiercast_` and follow the Prometheus conventions: base units, and the suffix `_total` for
counters.
"""

import re
from collections.abc import Iterable, Mapping

import msgspec

PREFIX = "tiercast_"
_NAME = re.compile(r"tiercast_[a-z0-9_]{1,100}", re.ASCII)
_LABEL = re.compile(r"[a-z][a-z0-9_]{0,62}", re.ASCII)
RESTARTS = ("crash", "change", "probe", "request", "lost")
"""The reasons for restarting a program. Each counter is exported as 0 from the start, because Prometheus cannot
detect an increase at the first sample of a series.
"""


class Sample(msgspec.Struct, frozen=True, omit_defaults=True):
    """One value of a metric, with its labels."""

    value: float
    labels: Mapping[str, str] = {}


class Family(msgspec.Struct, frozen=True):
    """A metric with all its values."""

    name: str
    """The full name, including prefix and suffix."""
    kind: str
    """The Prometheus type of the metric: `gauge` or `counter`."""
    help: str
    samples: tuple[Sample, ...]

    @property
    def is_valid(self) -> bool:
        """Return whether the metric's name and label names are valid for Prometheus, and the name starts with
        `tiercast_`. Check this for every metric that is received from another process.
        """
        labels = {label for sample in self.samples for label in sample.labels}
        counts = self.name.endswith("_total") == (self.kind == "counter")
        return counts and bool(_NAME.fullmatch(self.name)) and all(map(_LABEL.fullmatch, labels))


def value(name: str, text: str, number: float) -> Family:
    """Create a metric without labels."""
    return labelled_values(name, text, [({}, number)])


def single_label_metric(name: str, text: str, label: str, numbers: Mapping[str, float]) -> Family:
    """Create a metric with one label."""
    return labelled_values(name, text, [({label: word}, number) for word, number in numbers.items()])


def labelled_values(name: str, text: str, numbers: Iterable[tuple[Mapping[str, str], float]]) -> Family:
    """Create a metric with several labels. The metric is a counter if its name ends in `_total`."""
    samples = tuple(Sample(float(number), labels) for labels, number in numbers)
    return Family(PREFIX + name, "counter" if name.endswith("_total") else "gauge", text, samples)


class ServerMetrics(msgspec.Struct, frozen=True, omit_defaults=True):
    """The metrics of one server that the coordinator collects for the metrics of the whole system."""

    restarts: Mapping[str, Mapping[str, int]] = {}
    """The number of restarts by role and reason. Roles whose program was never restarted are omitted."""
    certificate_until: float = 0.0
    """When the certificate expires, as Unix time, or 0 if unknown."""
