"""Formats the unfinished releases, and the sentence with which `apply` ends."""

from collections.abc import Iterator, Sequence

import msgspec

from tiercast.api import base, stages
from tiercast.common import wording
from tiercast_cli.console import session
from tiercast_cli.console.output import printing

HEAD = ("RELEASE", "STATE", "BY", "CHANGE", "RUNNING", "WAITING", "FAILED")
SITES = 3  # that are named; more are counted
MESSAGE_CHARACTERS = 40


def app_option_text(applications: Sequence[str]) -> str:
    """Return the option that limits a command to the application of a release. A joint release has no such option."""
    return f" --app {applications[0]}" if len(applications) == 1 and applications[0] else ""


def one_per_release(revisions: Sequence[base.RevisionView]) -> list[base.RevisionView]:
    """Leave out the revisions that a staged release has had because other changes passed it. What remains is the
    revision with which the release became active, or else its first one.
    """
    listed = [
        msgspec.structs.replace(one, state="prepared") if one.continues_in else one
        for one in revisions
        if not (one.activated_as or (one.first_revision and one.state in {"prepared", "withdrawn"}))
    ]
    return listed or list(revisions[:1])  # a short page may have nothing else


def _format_revision(release: stages.Release) -> str:
    return wording.revision(release.current_revision or release.revision, release.revision)


def format_outcome(revision: base.RevisionView) -> str:
    """Format the outcome of a revision. A change that has passed an undone release was not undone for that reason."""
    is_foreign = revision.outcome_of and revision.outcome in {"aborted", "reverted"}
    outcome = "replaced" if revision.replaced and revision.outcome == "aborted" else revision.outcome
    return f"revision {revision.outcome_of} {outcome}" if is_foreign else outcome


def table(console: session.Session, releases: Sequence[stages.Release]) -> list[str]:
    """Format one row for each release, with the sites that run it, wait for it or have failed."""
    named = any(one.applications for one in releases)
    head = (*HEAD[:2], "APPLICATION", *HEAD[2:]) if named else HEAD
    rows = [
        (
            _format_revision(one).removeprefix("revision "),
            one.state,
            *([", ".join(one.applications) or "all"] if named else []),
            one.author,
            _subject(one),
            wording.listing(one.sites.running, SITES),
            wording.listing(_waiting_site_labels(one.sites), SITES),
            wording.listing(one.sites.failed, SITES),
        )
        for one in releases
    ]
    return printing.colour_column(console, printing.table(head, rows), 1) if rows else []


def _subject(release: stages.Release) -> str:
    return wording.shorten(release.message, MESSAGE_CHARACTERS) or wording.listing(release.programs, 2)


def _waiting_site_labels(sites: stages.Sites) -> list[str]:
    offline = frozenset(sites.offline)
    return [
        *(f"{site} ({'partly ' if site in sites.begun else ''}offline)" for site in sites.offline),
        *(site for site in sites.waiting if site not in offline),
    ]


def halted_lines(releases: Sequence[stages.Release], shown: str) -> Iterator[str]:
    """Yield the cause and the next command for each halted release other than the one with the ID `shown`."""
    for one in releases:
        if one.id != shown and one.state != stages.RUNNING:
            action, which = "resume" if one.state == stages.PAUSED else "retry", f"--revision {one.revision}"
            yield (
                f"{_format_revision(one)} is {one.state} ({one.reason}); continue it with "
                f"`tiercast rollout {action} {which}`, or undo it with `tiercast rollout abort {which}`"
            )


def status_sentence(change: stages.Release, releases: Sequence[stages.Release]) -> str:
    """Return a sentence such as `b002 runs this change`, after a line about the other unfinished releases."""
    sites, parts = change.sites, []
    if sites.failed:
        parts.append(f"this change has failed at {_sites(sites.failed)}")
    if sites.running:
        parts.append(
            f"{_sites(sites.running)} {'runs' if len(sites.running) == 1 else 'run'} {'it' if parts else 'this change'}"
        )
    if sites.waiting:
        parts.append(f"{'it' if parts else 'this change'} waits for {_waiting_sites(sites)}")
    if sites.not_installed:
        parts.append(
            f"{_sites(sites.not_installed)} {'is' if len(sites.not_installed) == 1 else 'are'} not installed yet"
        )
    others = (_describe_other_release(one) for one in releases if one.id != change.id)
    lines = "; ".join(filter(None, others)), "; ".join(parts) or "this change restarts no program"
    return "\n".join(filter(None, lines))


def format_name(release: stages.Release) -> str:
    """Return a name such as `revision 3 (new prices)`."""
    return _format_revision(release) + (f" ({text})" if (text := _subject(release)) else "")


def _describe_other_release(release: stages.Release) -> str:
    subject = format_name(release)
    if release.sites.failed:
        return f"{subject} has failed at {_sites(release.sites.failed)}"
    if release.state != stages.RUNNING:
        return f"{subject} is still {release.state}"
    return f"{subject} still waits for {_waiting_sites(release.sites)}" if release.sites.waiting else ""


def _waiting_sites(sites: stages.Sites) -> str:
    if len(sites.waiting) <= SITES:
        return ", ".join(_waiting_site_labels(sites))
    return _sites(sites.waiting) + (f" ({len(sites.offline)} offline)" if sites.offline else "")


def _sites(sites: Sequence[str]) -> str:
    return ", ".join(sites) if len(sites) <= SITES else wording.count(len(sites), "site")
