"""Lists the ways in which a change of configuration has caused a public outage. Each is reduced to one fault of a small
web service, which `service.py` has under the same name.
"""

from typing import NamedTuple


class Mechanism(NamedTuple):
    fault: str
    summary: str
    is_generated: bool = False
    """Whether a program writes the value with `client.put`. Otherwise, a user runs `kv apply`."""
    watch_s: float = 200.0
    """The least time from the write to the result."""
    is_release: bool = False
    """Whether the rule is in the role's parameters, and a user runs `apply`."""

    @property
    def system(self):
        """The system in which the mechanism runs. Only the mechanisms of `programs` run at the same time."""
        return "releases" if self.is_release else "machines" if self.fault in {"unplug", "panic"} else "programs"


OUTAGES = {
    "google-2009": Mechanism("match_everything", "Every response is wrong, but has the status 200."),
    "facebook-2010": Mechanism("skip_cache", "Every request asks a shared database, which can serve two such sites."),
    "cloudflare-2013": Mechanism("leak", "Memory grows until the process is killed after 90 s."),
    "google-2014": Mechanism("fail_100", "Every request fails.", is_generated=True),
    "cloudflare-2019": Mechanism("hog_worker", "Each request holds the only worker for 10 s, and probes wait too."),
    "fastly-2021": Mechanism("fail_85", "85% of the requests fail.", is_generated=True),
    "facebook-2021": Mechanism("unplug", "The program takes its machine's network interface down."),
    "crowdstrike-2024": Mechanism("panic", "The machine crashes 1 s after each start, and boots 20 s later."),
    "google-2025": Mechanism("crash", "The first request crashes the program.", is_generated=True),
    "azure-2025": Mechanism(
        "crash_late", "The program crashes after five minutes, and then at each start.", is_generated=True, watch_s=400
    ),
    "cloudflare-2025-11": Mechanism("overflow", "A list doubles, and exceeds a limit.", is_generated=True),
    "cloudflare-2025-12": Mechanism("fail_28", "28% of the requests fail."),
}
RELEASES = {
    f"release-{name}": Mechanism(fault, summary, watch_s=60, is_release=True)
    for name, fault, summary in (
        ("crash", "crash", "The first request crashes the new version."),
        ("hang", "hang", "The new version never answers."),
        ("errors", "fail_28", "28% of the requests fail."),
        ("cut-off", "unplug", "The new version takes its machine's network interface down."),
    )
}
CONTROLS = {
    "release-harmless": Mechanism("", "A good release, which must reach every site.", watch_s=60, is_release=True),
    "harmless": Mechanism("", "A good change, which must reach every site."),
    "slow": Mechanism("crawl", "Each request takes 3 s, and probes do not wait."),
}
"""These run only if they are named."""
ALL = OUTAGES | RELEASES | CONTROLS
