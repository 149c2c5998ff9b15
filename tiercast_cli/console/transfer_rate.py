"""Estimates the rate and the remaining time of a transfer, for progress lines."""

import collections

from tiercast.common import durations, units

RECENT_S = 20.0  # the estimate follows a line whose speed changes


class Rate:
    """Estimates from recent progress, so that bytes from before a resumption do not count."""

    def __init__(self) -> None:
        self._samples = collections.deque[tuple[float, int]]()

    def text(self, done: int, total: int, now: float) -> str:
        """Record the progress, and return a text such as `1.2 MiB/s, 40 s left`. The text is empty until there has
        been progress.
        """
        samples = self._samples
        if samples and done < samples[-1][1]:
            samples.clear()  # the transfer has started again
        samples.append((now, done))
        while len(samples) > 2 and now - samples[1][0] >= RECENT_S:
            samples.popleft()
        began, before = samples[0]
        if now <= began or done <= before:
            return ""
        bytes_per_s = (done - before) / (now - began)
        left = (
            f", {durations.format_duration(max(1, round((total - done) / bytes_per_s)))} left" if done < total else ""
        )
        return f"{units.format_size(round(bytes_per_s))}/s{left}"
