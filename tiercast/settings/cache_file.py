"""Keeps a program's last valid settings in a file, for a start during an outage or with invalid keys."""

import glob
import hashlib
import logging
import os
import pathlib
import tempfile
import threading
from typing import TypeVar

import msgspec

from tiercast.common import redaction
from tiercast.connection.portable import ownership

FOLDER_VARIABLE = "TIERCAST_SETTINGS_CACHE"
"""The folder in which a role's main command keeps its settings."""
_LOG = logging.getLogger("tiercast")


class Previous(msgspec.Struct, frozen=True):
    """The good keys that a change has replaced. If one returns before `until`, the change has been withdrawn."""

    keys: dict[str, str | None]
    until: float
    """A Unix time."""
    revision: int = 0


class Unproven(msgspec.Struct, frozen=True, omit_defaults=True):
    """Values that are newer than the good ones. Only the cache for secrets has their secrets."""

    keys: dict[str, str | None]
    revision: int
    secrets: dict[str, str | None] = {}
    versions: dict[str, int] = {}

    def __repr__(self) -> str:
        return f"Unproven({self.revision})"


class LongestStart(msgspec.Struct, frozen=True):
    """The longest time that a supervised program has needed to become ready."""

    name: str
    """A digest of the command and the probe to which the time applies."""
    seconds: int


class Cached(msgspec.Struct, frozen=True, omit_defaults=True):
    """The keys of a folder at one store revision. The server agent saves a role's values in the same format."""

    prefix: str
    revision: int
    keys: dict[str, str | None]
    is_provisional: bool = False
    """Whether a supervisor has saved the keys before they had proved to work."""
    previous: Previous | None = None
    recent: tuple[Unproven, ...] = ()
    """The values with which the program has worked since, but only briefly. The newest come first."""
    is_service: bool = False
    """Whether the program is known to keep running, so that a failed start may be repeated with other values."""
    is_untried: bool = False
    """Whether the keys were saved by a command that does not see how its program fares."""
    last_read: Unproven | None = None
    """What such a command has read, if the file already had a program's good values."""
    longest_start: LongestStart | None = None

    def has_same_content(self, other: "Cached | None") -> bool:
        """Return whether writing this over another file would only change the revision or the time."""
        return other is not None and _content(self) == _content(other)


def _content(cached: Cached) -> Cached:
    replace = msgspec.structs.replace
    return replace(
        cached,
        revision=0,
        previous=cached.previous and Previous(cached.previous.keys, 0.0),
        recent=tuple(replace(one, revision=0) for one in cached.recent),
        last_read=cached.last_read and replace(cached.last_read, revision=0),
    )


class CachedWithSecrets(Cached, frozen=True, kw_only=True):
    """It has the keys too, because a password is useless with the user name of another revision."""

    secrets_prefix: str
    secrets: dict[str, str | None]
    versions: dict[str, int]

    def __repr__(self) -> str:
        return f"CachedWithSecrets({self.prefix!r})"


_C = TypeVar("_C", bound=Cached)


class SecretCache:
    """The file that has a program's secrets, without encryption, for as long as its token is not known to be bad."""

    def __init__(self, path: pathlib.Path, prefix: str, secrets_prefix: str) -> None:
        self.path, self._prefix, self.secrets_prefix = path, prefix, secrets_prefix
        self.is_revoked = False
        self._written: Cached | None = None
        self._lock = ownership.PerProcess(threading.Lock)

    def load(self) -> CachedWithSecrets | None:
        cached = _load(self.path, self._prefix, CachedWithSecrets)
        if cached is not None and cached.secrets_prefix != self.secrets_prefix:
            _LOG.warning("cannot use the cache %s: it has the secrets of %s", self.path, cached.secrets_prefix)
            return None
        return cached

    def save(self, cached: CachedWithSecrets) -> None:
        with self._lock.get():
            if not self.is_revoked and not cached.has_same_content(self._written):
                self._written = cached
                save(self.path, cached)

    def revoke(self) -> None:
        """Delete the file, with any copy that a crash has left, and save nothing while `is_revoked` is set."""
        with self._lock.get():
            self.is_revoked, self._written = True, None
            try:
                for leftover in self.path.parent.glob(f"{glob.escape(self.path.name)}.{'?' * 8}.tmp"):
                    leftover.unlink(missing_ok=True)
                self.path.unlink()
            except FileNotFoundError:
                pass
            except OSError as error:
                _LOG.warning("cannot delete the cache %s: %s", self.path, redaction.reason(error))
            else:
                _LOG.warning("deleted the cache %s, because the coordinator has rejected the token", self.path)


def file_name(reader: str) -> str:
    """Return the name of a file that belongs to one folder and model."""
    return hashlib.sha256(reader.encode(errors="replace")).hexdigest()[:16]


def load(path: pathlib.Path, prefix: str) -> Cached | None:
    """Return the saved keys of a folder. If the file exists but is unusable, log the reason."""
    return _load(path, prefix, Cached)


def keep_good_values(path: pathlib.Path, untried: _C, read: Unproven) -> _C:
    """Return what may replace a file, for values that no program has tried."""
    try:
        old = msgspec.json.decode(path.read_bytes(), type=type(untried))
    except (OSError, ValueError):
        return untried
    if old.is_untried or any(
        getattr(old, one, "") != getattr(untried, one, "") for one in ("prefix", "secrets_prefix")
    ):
        return untried
    is_known = (old.keys, getattr(old, "secrets", {})) == (read.keys, read.secrets) and not old.recent
    return msgspec.structs.replace(old, last_read=None if is_known else read)


def _load(path: pathlib.Path, prefix: str, kind: type[_C]) -> _C | None:
    try:
        cached = msgspec.json.decode(path.read_bytes(), type=kind)
        if cached.prefix == prefix:
            return cached
        reason = f"it belongs to {cached.prefix}"
    except FileNotFoundError:
        return None
    except ValueError:
        reason = "it is damaged"
    except OSError as error:
        reason = redaction.reason(error)
    _LOG.warning("cannot use the cache %s: %s", path, reason)
    return None


def save(path: pathlib.Path, cached: Cached) -> None:
    try:
        replace_file(path, msgspec.json.encode(cached))
    except OSError as error:
        _LOG.warning("cannot write the cache %s: %s; a start during an outage needs it", path, redaction.reason(error))


def replace_file(path: pathlib.Path, data: bytes) -> None:
    """Unlike `atomic_file`, this works on Windows, and while other workers write the same file."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    descriptor, temporary = tempfile.mkstemp(".tmp", f"{path.name}.", path.parent)
    try:
        with os.fdopen(descriptor, "wb") as file:
            file.write(data)
            file.flush()
            os.fsync(descriptor)
        pathlib.Path(temporary).replace(path)
    finally:
        pathlib.Path(temporary).unlink(missing_ok=True)
