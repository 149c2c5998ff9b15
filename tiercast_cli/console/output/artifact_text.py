"""Formats artifacts for the terminal: the list of artifacts, the sites that use an artifact, and the artifact
versions that roles run.
"""

from collections.abc import Mapping, Sequence

from tiercast.api import artifacts
from tiercast.common import units, wording
from tiercast_cli.console.output import printing

_ORDER = (artifacts.RUNNING, artifacts.OFFLINE, artifacts.FELL_BACK)


def headline(artifact: artifacts.Artifact) -> str:
    files, size = wording.count(artifact.files, "file"), units.format_size(artifact.size_bytes)
    return f"{artifact.name}, {files}, {size}, digest {printing.short_digest(artifact.digest)}"


def listing(stored: Sequence[artifacts.Artifact]) -> list[str]:
    rows = [
        (
            *(
                one.name,
                printing.short_digest(one.digest),
                f"{one.files:,}",
                units.format_size(one.size_bytes),
            ),
            *(str(one.roles), printing.format_time(one.created), one.author),
        )
        for one in stored
    ]
    return printing.table(("NAME", "DIGEST", "FILES", "SIZE", "ROLES", "UPLOADED", "BY"), rows)


def sites(uses: Sequence[artifacts.SiteUse]) -> list[str]:
    """Return a table of the sites that run an artifact or are waiting for it. The waiting sites come first."""
    ordered = sorted(uses, key=lambda use: (not use.waiting, use.site))
    rows = [
        (use.site, _format_counts(use.counts, name_states=True), _format_counts(use.waiting), use.detail)
        for use in ordered
    ]
    return printing.table(("SITE", "RUNNING", "NOT RUNNING", "DETAIL"), rows)


def versions(counts: artifacts.Versions) -> str:
    """Summarise how many roles run each artifact, as in `shop/2: 243 roles; shop/1: 5 offline, 2 fell back`."""
    return "; ".join(f"{name}: {_format_counts(by_state)}" for name, by_state in counts.items())


def _format_counts(counts: Mapping[str, int], *, name_states: bool = False) -> str:
    states = sorted(counts, key=lambda state: (_ORDER.index(state) if state in _ORDER else len(_ORDER), state))
    return ", ".join(
        wording.count(counts[state], "role")
        if state == artifacts.RUNNING and not name_states
        else f"{counts[state]:,} {state.replace('_', ' ')}"
        for state in states
    )
