"""Defines the overview of the applications: which version of each runs at which site, and what the sites wait for."""

from collections.abc import Mapping
from typing import Final

import msgspec

from tiercast.api import stages

FAILED: Final = "failed"
WAITING: Final = "waiting"
CURRENT: Final = "current"
NOT_INSTALLED: Final = "not_installed"
STATES: Final = (FAILED, WAITING, CURRENT, NOT_INSTALLED)
"""The states of an application at a site. A site has the first state that applies to one of its servers."""


class Overview(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    application: str = ""
    """Describe only this application."""


class Version(msgspec.Struct, frozen=True, kw_only=True):
    """One version of an application."""

    revision: int
    """The revision that introduced the version, or 0 if that revision is older than the stored history."""
    author: str = ""
    message: str = ""
    artifacts: tuple[str, ...] = ()
    """The names of the artifacts that the application's roles use."""
    first_revision: int = 0
    """The revision with which the release began, if other changes have since given the release this revision."""


class Site(msgspec.Struct, frozen=True, kw_only=True):
    """An application at one site. For an offline site, this is the last known state."""

    site: str
    state: str
    """`failed` if a program has failed or fallen back, `waiting` for another version, `current`, or `not_installed`."""
    revisions: tuple[int, ...]
    """The versions that the site's servers run, oldest first."""
    online: bool
    """Whether all installed servers that run the application are connected."""
    waits_for: str = ""
    """What a waiting site waits for: `rollout` (a paused or stopped one), `freeze`, `window`, `stage`, `connection` or
    `restart`.
    """
    until: float = 0.0
    """When the freeze ends or the maintenance window opens, as Unix time, or 0 if the site waits for neither."""
    artifacts: tuple[str, ...] | None = None
    """The artifacts that the site's programs really run. The field is null if the site's roles use no artifacts."""
    pins: Mapping[str, str] = {}
    """The site's own values of the variables that select the application's artifacts. If the application has no
    artifacts, these are all variables in the site's entry in the application.
    """
    has_fallen_back: bool = False
    """Whether a program runs with its earlier parameters, because those of the site's revision have failed."""
    is_uncertain: bool = False
    """Whether the last report of one of the site's servers does not show what that server runs."""
    missed_revisions: tuple[int, ...] = ()
    """The changes that a waiting site has yet to start, apart from the unfinished releases, oldest first."""
    timezone: str = ""
    """The time zone of the maintenance window, if the site waits for one."""


class Application(msgspec.Struct, frozen=True, kw_only=True):
    """One application, with the sites that have its roles."""

    name: str
    revision: int
    """The application's version in the active document."""
    versions: tuple[Version, ...]
    """The active version, those of the unfinished releases, and those that sites still run or have missed, newest
    first.
    """
    releases: tuple[stages.Release, ...]
    """The unfinished releases, oldest first."""
    sites: tuple[Site, ...]


class ApplicationsView(msgspec.Struct, frozen=True):
    """The applications, sorted by name. The list is empty if the document declares none."""

    applications: tuple[Application, ...]
    own_releases: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    """The IDs of the unfinished releases that the caller's scopes `deploy:NAME` let it control, if there are any."""
