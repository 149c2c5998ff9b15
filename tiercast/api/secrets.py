"""Defines the requests and responses for secrets. Only `Put`, `ApplyFolder` and `Value` contain values."""

import msgspec

from tiercast.api import base
from tiercast.api import stages as api_stages


@api_stages.with_options(without=("strand",))
class _Change(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The rollout options of a request that changes secrets."""

    message: str = ""
    dry_run: bool = False


class ProgramUse(msgspec.Struct, frozen=True):
    """The processes of one program that use one version of a secret through their settings."""

    name: str
    program: str
    version: int
    """The version in use, or 0 if the program may use the secret and does not report that."""
    current: int
    """The version that a program gets now, or 0 if the secret has been removed."""
    state: str
    """`current`, `outdated`, `removed` or `unknown`."""
    processes: int
    hosts: tuple[str, ...]
    """The first ten of `host_count` hosts."""
    host_count: int
    is_overridden: bool | msgspec.UnsetType = msgspec.UNSET
    """Is true if the program does not get that version, because an inherited variable has another value."""


class Unconfirmed(msgspec.Struct, frozen=True):
    """A process that uses a secret, and does not work with the current secrets of its folder."""

    name: str
    program: str
    host: str
    state: str
    """`waiting`, `rejected` or `callback_failed`, as in the list of a folder's readers."""


class Programs(msgspec.Struct, frozen=True):
    """The running programs that have reported their secrets. The response to a change describes them before that
    change.
    """

    uses: tuple[ProgramUse, ...] = ()
    omitted: int = 0
    """The number of further uses."""
    collecting_s: float = 0.0
    """After a failover, the time until every running program must have reported."""
    unconfirmed: tuple[Unconfirmed, ...] = ()
    """Only the status lists these, at most 1,000 of them, with the failures first."""


class Put(_Change, frozen=True, kw_only=True):
    """Sets a new value for a secret. If roles use the secret, the new value is rolled out to them, and the request
    accepts the same rollout options as an apply request.
    """

    name: str
    value: bytes

    def __repr__(self) -> str:
        return f"Put(name={self.name!r})"


class Stored(msgspec.Struct, frozen=True):
    """The result of setting a secret, with the version under which the value is stored."""

    name: str
    version: int
    unchanged: bool
    """Whether the secret already had this value."""
    applied: base.Applied | None = None
    """The revision that rolls out the new version of the secret, or None if no role uses the secret."""
    previous: int = 0
    """The version of the secret that was in use before this request, or 0 if there was none."""
    programs: Programs | None = None


class Rotate(_Change, frozen=True, kw_only=True):
    """Gives secrets new generated values, and rolls the values out as one revision."""

    patterns: tuple[str, ...]
    """The names of the secrets, or shell patterns such as `db/*`."""


class NewVersion(msgspec.Struct, frozen=True):
    name: str
    version: int
    in_use: bool
    """Whether a role of the active revision uses the secret."""


class Rotated(msgspec.Struct, frozen=True):
    secrets: tuple[NewVersion, ...]
    applied: base.Applied | None = None
    """The revision that rolls out the new versions, or None if no role uses any of the secrets."""
    programs: Programs | None = None


class ApplyFolder(_Change, frozen=True, kw_only=True):
    """Sets the secrets of a folder of settings together, as `tiercast kv apply` does before it writes the keys."""

    folder: str
    """The absolute name of the folder of keys."""
    names: tuple[str, ...]
    values: tuple[bytes | None, ...]
    """The value for each name. With null, the secret must exist, and keeps its value."""
    new_entries: tuple[str, ...] = ()
    """The absolute names of the entries that are about to become secrets. Every running reader must be able to get
    them.
    """

    def __repr__(self) -> str:
        return f"ApplyFolder(names={self.names!r})"


class FolderSecret(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    version: int
    previous: int
    """The version before the request, or 0 if there was none. It equals `version` if the value is unchanged."""
    author: str = ""
    """If the value changes, the account that has set the previous version."""
    restores: int = 0
    """An earlier version that had the new value, if there is one."""


class FolderApplied(msgspec.Struct, frozen=True, kw_only=True):
    secrets: tuple[FolderSecret, ...] = ()
    applied: base.Applied | None = None
    """The revision that rolls out the new versions, or None if no role uses any of them."""
    programs: Programs | None = None
    is_collecting: bool = False
    """Whether nothing was done, because not all readers have reported since a restart or failover."""


class Remove(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    name: str


class Removed(msgspec.Struct, frozen=True):
    name: str
    versions: int
    """The number of deleted versions."""
    programs: Programs | None = None


class Reveal(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    name: str
    version: int = 0
    """The version of the secret to read, or 0 for the current version."""


class Value(msgspec.Struct, frozen=True):
    name: str
    version: int
    value: bytes

    def __repr__(self) -> str:
        return f"Value(name={self.name!r}, version={self.version})"


class ReadFolder(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Reads the current values of the secrets whose names begin with `prefix`, which must end with a slash."""

    prefix: str
    known: str = ""
    """The field `state` of an earlier response."""


class Folder(msgspec.Struct, frozen=True, kw_only=True):
    state: str
    """Changes whenever a secret in the folder is added, rotated or removed."""
    values: tuple[Value, ...] | None = None
    """Null if `state` is the one that the caller already knows."""
    withheld: tuple[str, ...] = ()
    """The secrets in the folder that single sign-on or a receiver of notifications uses."""
    removed: tuple[str, ...] = ()
    """With `values`, the secrets that the folder has had, and for which a program must not use a default."""


class Query(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    prefix: str = ""
    """Include only the secrets whose names begin with this text."""


class Listed(msgspec.Struct, frozen=True):
    """A secret and its current version."""

    name: str
    version: int
    kept: tuple[int, ...]
    """The versions of the secret that the coordinator still stores."""
    roles: int
    """The number of role instances that use the secret in the active revision."""
    author: str = ""
    created: float = 0.0
    lost: bool = False
    """Whether the active revision uses a version that the store does not have, for example after a recovery."""


class Listing(msgspec.Struct, frozen=True):
    secrets: tuple[Listed, ...]


class Use(msgspec.Struct, frozen=True):
    """Describes which version of a secret one role uses."""

    name: str
    server: str
    role: str
    version: int
    """The version of the secret with which the role runs, as last reported, or 0 if the version is unknown."""
    current: int
    """The secret's version in the active revision, or 0 if the role does not use the secret in that revision."""
    state: str
    """The state of the role's version: `current`, `outdated`, `staged` (newer than the active revision),
    `pending`, `failed` or `unknown`.
    """
    online: bool
    detail: str = ""


class Status(msgspec.Struct, frozen=True):
    uses: tuple[Use, ...]
    programs: Programs | None = None


class Known(msgspec.Struct, frozen=True):
    """A secret that a server has received."""

    name: str
    version: int
    """The highest version that the server has received."""
    is_current: bool
    """Whether the server may know the secret's current value, in which case the secret should be rotated."""
    in_use: bool = True
    """Whether a role of the active revision, or of the rollout in progress, uses the secret."""
