"""A program's requests on a virtual clock, for the tests of the code that compares metrics."""

from tiercast.metrics import comparison


class Counters:
    """The totals of one process, which answers ten requests a second by default."""

    def __init__(self):
        self._totals = comparison.Traffic()

    def serve(self, duration_s, *, rate=10, failing=0.0, mean_s=0.01):
        requests = rate * duration_s
        new = comparison.Traffic(requests, requests * failing, requests, requests * mean_s)
        self._totals = comparison.add_up((self._totals, new))
        return comparison.Reading(self._totals)
