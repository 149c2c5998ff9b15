"""The differences between releases that CHANGELOG.md and docs/old-releases.md name. Any other difference fails a
replay.
"""

from typing import Any, NamedTuple

from tests.released import releases


class Correction(NamedTuple):
    """A wrong result of a release. Later versions give `result` in every mode."""

    release: releases.Release
    step: str
    result: dict[str, Any]
    note: str
    """The words of the upgrade notes that name the correction."""


CORRECTIONS = (
    Correction(
        releases.V0_1,
        "failed: roles -o json",
        {"exit": 0, "json": {"counts": {"ic": {"ready": 2}, "process": {"ready": 1, "refused": 1}}}},
        "the state of each role",
    ),
    Correction(releases.V0_2, "validate javascript.json", {"exit": 0}, "A reference that cannot be resolved"),
    Correction(releases.V0_2, "paused: apply other.json --dry-run", {"exit": 4}, "`--dry-run` is rejected whenever"),
)


MODE_0_2 = {
    (
        r"(empty|in_progress): (rollout (show|pause|resume|retry|abort)|history|programs)|migration: migration show"
    ): "They refer to the most recent staged rollout",
    r"(paused|failed_stage|migration): (rollout )?status --exit-code": "Only the state of the servers counts",
    r"unconfirmed: (apply|programs|(rollout )?status)": "Default stages with `--confirm`",
    r"offline: (restart|logs|programs while)": "`restart` and `logs` with an offline server",
    r"rollback of the revision that opened a site": "A rollback, or an API request without `allow_removals`",
    r"locked: kv lock": "`kv lock` leaves background processes",
    r"switchover: ": "exits with an error status when a switchover stops it",
    r"locked: certificate": "The subject of a program's certificate",
}
"""The steps in which 0.2.0 and 0.3.0 differ, and the words of the row that names the difference in the table of mode
0.2.
"""


def corrected(release: releases.Release, recorded: dict[str, Any]) -> dict[str, Any]:
    """Return the results that 0.3.0 must give for the recorded steps of a release."""
    return recorded | {one.step: one.result for one in CORRECTIONS if one.release == release and one.step in recorded}


STOPPED_SERVER = "A server that was stopped keeps the `level` of its last report"
"""The words of the upgrade notes that name the one result which 0.4.0 corrected."""


def expected(release: releases.Release, recorded: dict[str, Any]) -> dict[str, Any]:
    """Return the results that 0.4.0 and later versions must give for the recorded steps of a release."""
    results, step = corrected(release, recorded), "offline: servers -o json"
    if step in results:
        online, stopped = results[step]["json"]
        results[step] = results[step] | {"json": [online, stopped | {"level": "ready"}]}
    return results


SOURCE_FILES = "every route that takes a document accepts `source.files`"
"""The words of the upgrade notes that name the one result which 0.10.0 corrected."""


def corrected_in_0_10(results: dict[str, Any]) -> dict[str, Any]:
    """Replace the rejection of a request that the manual of every release describes."""
    step = "POST /api/admin/v1/cfg/validate"
    accepted = {"status": 200, "media type": "application/json", "json": {"valid": False}}
    return results | {step: accepted} if step in results else results
