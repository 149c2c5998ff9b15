"""The steps that check `teams`, the fixture of 0.6.0: a head office, and a branch of one server after a power cut.

- A release of the application `shop` waits for its weekly window, and a later release of `signs` has finished. The
  branch therefore runs two revisions.
- The branch owes a further release of `signs`, which is paused, fails at the branch and has `auto_revert`.
- Two artifacts share a file, which the head office and its backup store once.
- A delivered outbox entry has its sender's ID.
"""

import itertools
from typing import Any

from tests.released import changed_behaviour, check_0_1, check_0_3, check_0_4, check_0_5, fixture, system

RELEASE_FIELDS = ("version", "digest", "state", "stage_s", "keep", "window", "auto_revert")


def count_links(running: system.System) -> list[int]:
    """Return the number of hard links of the shared file in each artifact of the head office."""
    return [path.stat().st_nlink for path in running.directory("c1").glob("artifacts/*/files/shared")]


def send_command(running: system.System, value: str) -> tuple[object, ...]:
    return ("kv", "send", "sales/", value, "--id", "receipt-1", "--dir", running.directory("n1"))


def describe_releases(running: system.System) -> dict[str, Any]:
    """Return the state and the policy of each application's last release."""
    reports = {
        name: running.ask("rollout", "show", "--app", name, codes=check_0_1.SETTLED) for name in ("shop", "signs")
    }
    return {name: {field: report[field] for field in RELEASE_FIELDS} for name, report in reports.items()}


def _list_starts(check: fixture.Check, role: str) -> list[str]:
    """Return what a role has started with since the fixture was created. Repeated starts of a version count once."""
    lines = check_0_3.new_lives(check, role)
    return [line for line, _ in itertools.groupby(lines)]


def _expect_starts(check: fixture.Check, role: str, expected: list[str]) -> None:
    system.until(lambda: _list_starts(check, role)[-1:] == expected[-1:], f"{role} starts with {expected[-1]}")
    check.same(expected, _list_starts(check, role), f"the starts of {role}")


def start_branch(check: fixture.Check) -> None:
    """Without a coordinator, each application starts on its own revision."""
    check.system.start("n1", check.manifest["servers"]["n1"])
    _expect_starts(check, "shop", ["old maps/1"])
    _expect_starts(check, "n1-signs", ["sale"])


def repeat_entry(check: fixture.Check) -> None:
    """A repeated ID returns the first entry, and is rejected with another value."""
    running = check.system
    check.same(check.manifest["entry"], running.do(*send_command(running, "paid")).out, "the repeated entry")
    check.same(4, running.run(*send_command(running, "refunded")).code, "exit code for another value")


def compare_releases(check: fixture.Check) -> None:
    """Both releases keep their state and policy, and neither starts when the branch returns."""
    running = check.system
    system.until(lambda: running.ask("servers", "--site", "north")[0]["sync"] == "held", "the branch waits")
    check.same(check.manifest["releases"], describe_releases(running), "the releases")
    _expect_starts(check, "c1-signs", ["winter"])
    _expect_starts(check, "n1-signs", ["sale"])


def end_mode(check: fixture.Check) -> None:
    """The mode that kept two results of 0.6.0 has ended with one event."""
    check.same(
        ["ended the compatibility mode 0.6-commands"], changed_behaviour.upgrade_events(check), "events of the upgrade"
    )


def revert_owed_release(check: fixture.Check) -> None:
    """The resumed release fails at the branch and is reverted everywhere, without a restart of the shop."""
    check.system.do("rollout", "resume", "--revision", check.manifest["owed_revision"], codes=(0, 6))
    _expect_starts(check, "c1-signs", ["winter", "sale"])
    _expect_starts(check, "n1-signs", ["sale", "winter", "sale"])
    check.same(["old maps/1"], check_0_3.new_lives(check, "shop"), "the starts of the shop")


def open_window(check: fixture.Check) -> None:
    """The shop's release has survived the revert."""
    check.system.do("server", "open-window", "--dir", check.system.directory("n1"))
    _expect_starts(check, "shop", ["old maps/1", "new maps/1"])
    check.system.converged()
    check.same(["paid"], check_0_5.values(check.system, "sales/"), "the entries")


def restore_backup(check: fixture.Check) -> None:
    """The archive alone brings back both artifacts."""
    check_0_4.restore_head_office(check)
    check_0_3.artifacts(check)


def parts(_name: str, more: fixture.Part) -> tuple[fixture.Part, ...]:
    """Return the steps for the fixture, in order."""
    offline = (check_0_5.unpacked, start_branch, repeat_entry)
    stored = (check_0_4.head_office, check_0_4.history, check_0_4.source, check_0_3.artifacts)
    changes = (compare_releases, end_mode, revert_owed_release, open_window)
    return (*offline, *stored, *changes, more, restore_backup, check_0_1.end)
