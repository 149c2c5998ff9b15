"""`status` of large systems on one screen: nothing that matters is left out, and what is left out is counted."""

import hypothesis
import msgspec
from hypothesis import strategies

from tiercast.api import base
from tiercast_cli.console.output import status_summary
from tiercast_core import names

WORDS = ("converged", "failed", "applying", "stale", "pending", "unknown")


def late(server: str, site: str, sync: str = "applying", reason: str = "") -> base.Blocking:
    return base.Blocking(server, site, sync, reason, 30.0)


def status_view(
    counts: list[dict[str, int]],
    blocking: tuple[base.Blocking, ...] = (),
    absent: tuple[base.Blocking, ...] = (),
) -> base.StatusView:
    """Sites s0, s1, ... with so many servers of each state."""
    order = [*WORDS[1:], "converged"]
    sites = [
        base.SiteView(
            f"s{index}", next(word for word in order if one.get(word)), one, (), ready=one.get("converged", 0)
        )
        for index, one in enumerate(counts)
    ]
    total = sum(sum(one.values()) for one in counts)
    ready = sum(one.get("converged", 0) for one in counts)
    reachable = total - sum(one.get("pending", 0) + one.get("unknown", 0) for one in counts)
    rollout = base.RolloutView(
        "ro-1", names.Version(1, 2), "d", "running", ready, reachable, total, 9.0, None, total, len(counts),
        blocking, absent, 1,
    )  # fmt: skip
    return base.StatusView(names.Version(1, 2), "d", rollout, tuple(sites), (), "active")


def test_a_hundred_sites_fit_on_a_screen_and_the_bad_ones_come_first() -> None:
    counts = [{"converged": 10}] * 97 + [{"converged": 9, "applying": 1}, {"failed": 2, "converged": 8}]
    view = status_view([*counts, {"pending": 10}], blocking=(late("a", "s98", "failed"), late("b", "s97")))
    assert [row[0] for row in status_summary.site_rows(view, every=False)] == ["s98", "s97"]
    assert list(status_summary.notes(view, every=False)) == [
        "converged: 97 sites, 970 servers",
        "offline: s99 (10 servers)",
    ]
    assert len(status_summary.site_rows(view, every=True)) == 99
    assert list(status_summary.notes(view, every=True)) == ["offline: s99 (10 servers)"]


def test_whoever_is_behind_is_named_with_how_long_and_why() -> None:
    view = status_view(
        [{"converged": 1, "applying": 1, "pending": 1}, {"unknown": 1}],
        blocking=(late("a", "s0", reason="role web1 is not ready yet"),),
        absent=(late("b", "s0", "pending", "no link"), late("c", "s1", "unknown", "not enrolled")),
    )
    assert status_summary.server_rows(view) == [
        ("a", "applying", "s0", "30.0 s", "role web1 is not ready yet"),
        ("b", "offline", "s0", "30.0 s", "no link"),
    ]
    assert list(status_summary.notes(view, every=False)) == ["offline: s1 (1 server, for 30.0 s, not enrolled)"]
    assert status_summary.omitted_servers_line(view) == ""


def test_sites_that_are_away_stay_one_line_however_many_they_are() -> None:
    view = status_view([{"pending": 1}] * 40)
    assert list(status_summary.notes(view, every=False)) == [
        "offline: s0 (1 server), s1 (1 server), s2 (1 server), s3 (1 server), s4 (1 server) and 35 more"
    ]
    assert status_summary.site_rows(view, every=False) == []
    assert status_summary.server_rows(view) == []


def test_an_offline_site_is_named_before_the_sites_that_have_not_joined() -> None:
    absent = (late("a", "s9", "pending", "not connected"), late("b", "s0", "unknown", "not enrolled"))
    view = status_view([{"unknown": 1}] * 9 + [{"pending": 1}], absent=absent)
    assert next(status_summary.notes(view, every=False)).startswith("offline: s9 (1 server, for 30.0 s")


@hypothesis.given(
    strategies.lists(
        strategies.dictionaries(strategies.sampled_from(WORDS), strategies.integers(1, 30), min_size=1),
        min_size=1,
        max_size=60,
    )
)
def test_every_server_is_listed_or_counted(counts: list[dict[str, int]]) -> None:
    named = [
        late(f"{site}-{word}-{index}", f"s{site}", word)
        for site, one in enumerate(counts)
        for word, number in one.items()
        if word != "converged"
        for index in range(number)
    ]
    gone = [one for one in named if one.sync in {"pending", "unknown"}]
    here = [one for one in named if one not in gone]
    view = status_view(counts, tuple(here[:50]), tuple(gone[:50]))
    shown = len(status_summary.server_rows(view))
    assert shown <= status_summary.NAMED
    more = status_summary.omitted_servers_line(view)
    left_out = int(more.split()[1]) if more else 0
    away = sum(sum(site.counts.values()) for site in view.sites if status_summary.is_site_offline(site))
    assert view.rollout is not None
    assert view.rollout.ready + shown + left_out + away == view.rollout.asked


def test_whoever_runs_what_it_should_under_an_identity_that_is_off_is_named_too() -> None:
    odd = base.ServerView("c3", "s0", "converged", "ready", "r2", True, "certificate expired", None)
    view = msgspec.structs.replace(status_view([{"converged": 3}]), remarked=(odd,) * 12, remarked_count=15)
    rows = status_summary.server_rows(view)
    assert rows == [("c3", "converged", "s0", "", "certificate expired")] * status_summary.NAMED
    assert status_summary.omitted_servers_line(view) == "and 5 more; see `tiercast status --not-converged`"


def test_a_rollout_that_has_reached_no_server_says_what_it_waits_for() -> None:
    reason = "waiting for the maintenance window of north (opens at 22:00 UTC)"
    following = base.NextRevision(names.Version(1, 43), "running", "converged", 0, 0, 0, reason)
    view = msgspec.structs.replace(status_view([{"converged": 2}]), staged=43, next_revision=following)
    line = f"staged rollout of revision 43: running, {reason}; see `tiercast rollout`"
    assert line in status_summary.notes(view, every=False)


def test_the_headline_counts_canaries_and_is_not_converged_while_two_revisions_run() -> None:
    view = status_view([{"converged": 2}])
    view = msgspec.structs.replace(view, rollout=msgspec.structs.replace(view.rollout, state="converged"))
    following = base.NextRevision(names.Version(1, 43), "paused", "converged", 1, 1, 2, "")
    assert status_summary.overall_state(view) == ("converged", "2/2 servers ready")
    assert status_summary.overall_state(msgspec.structs.replace(view, staged=43, next_revision=following)) == (
        "rollout paused",
        "3/4 servers ready, 1 offline; 2 servers assigned revision 43",
    )
