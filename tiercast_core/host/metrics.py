"""Collects the Prometheus metrics of one process in a private registry.

Each metric has few labels and a limited number of label values. Pass a metric's name without the `tiercast_`
prefix, and with its unit as the last word.
"""

from collections.abc import Iterable, Iterator, Sequence

import prometheus_client
from prometheus_client import metrics_core, registry

from tiercast.api import measurements

NAMESPACE = "tiercast"
CONTENT_TYPE = prometheus_client.CONTENT_TYPE_LATEST


class Metrics:
    """Creates Prometheus gauges, counters and histograms, and exports their values as text."""

    def __init__(self) -> None:
        self._registry = prometheus_client.CollectorRegistry()

    def gauge(self, name: str, text: str, labels: Sequence[str] = ()) -> prometheus_client.Gauge:
        return prometheus_client.Gauge(name, text, labels, namespace=NAMESPACE, registry=self._registry)

    def counter(self, name: str, text: str, labels: Sequence[str] = ()) -> prometheus_client.Counter:
        return prometheus_client.Counter(name, text, labels, namespace=NAMESPACE, registry=self._registry)

    def histogram(
        self, name: str, text: str, labels: Sequence[str] = (), *, buckets: Sequence[float] | None = None
    ) -> prometheus_client.Histogram:
        bounds = prometheus_client.Histogram.DEFAULT_BUCKETS if buckets is None else buckets
        return prometheus_client.Histogram(
            name, text, labels, namespace=NAMESPACE, registry=self._registry, buckets=bounds
        )

    def text(self) -> bytes:
        """Return the metrics in the Prometheus exposition format, for `/metrics`."""
        return prometheus_client.generate_latest(self._registry)


class _ForwardedMetricsCollector(registry.Collector):
    """A Prometheus collector for metrics that another process has measured."""

    def __init__(self, families: Iterable[measurements.Family]) -> None:
        self._families = families

    def collect(self) -> Iterator[metrics_core.Metric]:
        for family in self._families:
            kind = family.kind if family.kind in metrics_core.METRIC_TYPES else "unknown"
            metric = metrics_core.Metric(family.name.removesuffix("_total"), family.help, kind)
            for sample in family.samples:
                metric.add_sample(family.name, dict(sample.labels), sample.value)
            yield metric


def text(families: Iterable[measurements.Family]) -> bytes:
    """Return these metric families in the Prometheus exposition format."""
    collectors = prometheus_client.CollectorRegistry()
    collectors.register(_ForwardedMetricsCollector(families))
    return prometheus_client.generate_latest(collectors)
