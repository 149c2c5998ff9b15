"""Defines the requests and responses with which an administrator upgrades Tiercast itself."""

from typing import Final

import msgspec

from tiercast.api import stages as stage_types

CURRENT: Final = "current"
WAITING: Final = "waiting"
UPGRADING: Final = "upgrading"
FAILED: Final = "failed"
OFFLINE: Final = "offline"
UNMANAGED: Final = "unmanaged"
NOT_ENROLLED: Final = "not enrolled"


@stage_types.with_options(
    "stages", "stage_s", "by", "window", "at_once", "replace", "skip_frozen", "message", "dry_run"
)
class Upgrade(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Rolls out a release. The rollout options mean the same as in an apply, but the default stages are `1,rest`."""

    version: str = ""
    """The version of the release, which must be stored as the artifact `tiercast-release/VERSION`."""
    rollback: bool = False
    """Return to the release from before the last upgrade, without stages and windows unless the request sets them."""
    message: str = ""
    dry_run: bool = False
    refresh: bool = False
    """Also replace the outdated worker processes of each server after its upgrade. That restarts their programs, in
    their maintenance windows and with `keep`. Without `version`, the release stays the same.
    """


class Look(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    pass


class Release(msgspec.Struct, frozen=True):
    """A stored release."""

    version: str
    artifact: str
    digest: str


class ServerRelease(msgspec.Struct, frozen=True):
    """The version that one server last reported, and its progress towards the release of the system."""

    server: str
    site: str
    state: str
    """One of `current`, `waiting`, `upgrading`, `failed`, `offline` (and not yet upgraded), `unmanaged` (not
    installed from a release) and `not enrolled`.
    """
    version: str = ""
    platform: str = ""
    """The architecture and the version of Python, such as `x86_64-3.11`. It is empty for an unmanaged server."""
    old_workers: dict[str, str] = {}
    """The version of each worker process that runs another version than its server agent."""
    detail: str = ""


class UpgradeView(msgspec.Struct, frozen=True):
    """The release of the system, and the version of each server."""

    version: str
    """The version that all servers should run in the end, or an empty string if no upgrade has set one."""
    previous: str = ""
    """The version to which a rollback returns, or an empty string if that is the version that was installed by hand."""
    revision: int = 0
    """The revision of an upgrade that is still in its stages, or 0."""
    servers: tuple[ServerRelease, ...] = ()
    refresh: bool | None = None
    """Whether the outdated worker processes are being replaced. It is None if the coordinator cannot do that."""
