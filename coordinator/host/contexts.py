"""The contexts of the command line: named systems with addresses, the pinned CA and a token, in one private file.

Commands write it as JSON, which is valid YAML; a file that a person wrote in YAML keeps its comments and layout. Law:
the file is 0600 and replaced atomically, also behind a link, which is kept; a file that others can read is refused.
Concurrent commands change it one after the other, each based on the last result.
"""

import contextlib
import errno
import fcntl
import os
import pathlib
import shlex
import stat
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from coordinator import errors
from coordinator.host import disk, settings
from coordinator.support import decoding, redaction

VARIABLE = "TIERCAST_CONTEXT_FILE"
WAIT_S = 10.0
"""Timeout for another command that is writing the file, which takes milliseconds."""
_LOOK_S = 0.01
_NO_LOCKS = frozenset({errno.ENOLCK, errno.ENOTSUP, errno.ENOSYS})
_FILE = "tiercast/contexts.yaml"


class Context(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """One system, with the token to use."""

    server: str | tuple[str, ...]
    """`https://address:port`, or several, which are tried in order."""
    ca: str = ""
    """PEM; the only trusted CA."""
    token: str = ""

    @property
    def servers(self) -> tuple[str, ...]:
        """All addresses in order."""
        return (self.server,) if isinstance(self.server, str) else self.server


class Contexts(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The content of the file."""

    current: str = ""
    contexts: Mapping[str, Context] = {}


def path(environment: Mapping[str, str]) -> pathlib.Path:
    """Return the path of the contexts file. Raises `UsageError` if the environment names no place for it.

    `TIERCAST_CONTEXT_FILE` comes first. Otherwise the file is in `XDG_CONFIG_HOME`, unless that variable is not an
    absolute path or a file already exists in `~/.config`.
    """
    if named := settings.variable(environment, VARIABLE):
        return pathlib.Path(named)
    in_home = pathlib.Path(environment["HOME"], ".config", _FILE) if environment.get("HOME") else None
    config_home = pathlib.Path(environment.get("XDG_CONFIG_HOME", ""))
    if config_home.is_absolute() and not (in_home and os.path.lexists(in_home)):
        return config_home / _FILE
    if in_home is None:
        raise errors.UsageError(
            "there is no home directory in which to store contexts",
            hint=f"set {VARIABLE} to the path of a file",
        )
    return in_home


def parsed(data: bytes) -> object:
    """Parse a file written by a command or a person; an empty one has no data. Raises `UsageError`."""
    written = decoding.document(data)
    try:
        return msgspec.json.decode(written)
    except msgspec.DecodeError:
        import yaml  # noqa: PLC0415 30 ms, and only for a file that a person has written

        try:
            content = yaml.safe_load(written)
        except yaml.YAMLError as wrong:
            raise errors.UsageError(
                redaction.reason(wrong)
            ) from None  # without the library's text, which quotes the file
        return _without_nothing(content) or {}


def _without_nothing(value: object) -> object:
    """Treat `token:` without a value as missing."""
    if isinstance(value, dict):
        return {key: _without_nothing(item) for key, item in value.items() if item is not None}
    return value


def read(place: pathlib.Path, parse: Callable[[bytes], Any] = parsed) -> Contexts:
    """Read the file; empty contexts if there is none. Raises `UsageError`."""
    try:
        mode = stat.S_IMODE(place.stat().st_mode)
        data = place.read_bytes()
    except FileNotFoundError:
        return Contexts()
    except OSError as wrong:
        raise errors.UsageError(f"cannot read {place}: {redaction.reason(wrong)}") from wrong
    if mode & 0o077:
        raise errors.UsageError(
            f"{place} can be read by others (got {mode:04o}, have 0600)",
            hint=f"chmod 600 {shlex.quote(str(place))}",
        )
    return _contexts(place, data, parse)


def write(place: pathlib.Path, contexts: Contexts) -> None:
    """Replace the content of the file. Raises `UsageError`, `OSError`."""
    change(place, lambda _known: contexts)


def write_context(
    place: pathlib.Path, name: str, server: str | Sequence[str], ca_pem: bytes, token: str
) -> None:
    """Add a context, or replace the one of that name, and make it the current one. Raises `UsageError`, `OSError`."""
    servers = server if isinstance(server, str) else tuple(server)
    added = Context(servers, ca_pem.decode("ascii"), token)
    change(place, lambda known: Contexts(current=name, contexts={**known.contexts, name: added}))


def change(place: pathlib.Path, edit: Callable[[Contexts], Contexts]) -> None:
    """Write the result of `edit` on the present contexts, while no other command can change them.

    Raises `UsageError`, `OSError`, and what `edit` raises; the file is unchanged then.
    """
    real = pathlib.Path(os.path.realpath(place))
    folder = disk.DirectoryDisk(real.parent)
    with _held(real):
        known = read(real)
        wanted = edit(known)
        folder.write(real.name, _written(real, known, wanted))


def _written(real: pathlib.Path, known: Contexts, wanted: Contexts) -> bytes:
    """The new bytes: unchanged where nothing differs, JSON where a command wrote the file, else the person's text
    with the new values.
    """
    data = real.read_bytes()
    if data.strip():
        if wanted == known:
            return data
        held = decoding.document(data)
        try:
            msgspec.json.decode(held)
        except msgspec.DecodeError:
            return _edited(real, held, wanted)
    return msgspec.json.format(msgspec.json.encode(wanted), indent=2) + b"\n"


def _edited(real: pathlib.Path, held: str, wanted: Contexts) -> bytes:
    from coordinator.host import yaml_edit  # noqa: PLC0415 30 ms, as in `parsed`

    try:
        return yaml_edit.changed(held, msgspec.json.decode(msgspec.json.encode(wanted))).encode()
    except ValueError:
        raise errors.UsageError(
            f"{real} was written by hand and cannot be changed without losing something of it",
            hint=f"change it in an editor, or name another file by {VARIABLE}",
        ) from None


@contextlib.contextmanager
def _held(real: pathlib.Path) -> Iterator[None]:
    """Lock the file, creating it if it is missing. Every write replaces the locked file, hence the check after
    locking.
    """
    end = time.monotonic() + WAIT_S
    while True:
        kept = real.exists() and not os.access(real, os.W_OK)  # write-protected; replacing it still works
        flags = (os.O_RDONLY if kept else os.O_RDWR) | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC
        descriptor = os.open(real, flags, 0o600)
        try:
            if _locked(descriptor) and _is(real, descriptor):
                yield
                return
        finally:
            os.close(descriptor)
        if time.monotonic() > end:
            raise errors.InUseError(
                f"another command has been writing {real} for {WAIT_S:g} s", hint="try again"
            )
        time.sleep(_LOOK_S)


def _locked(descriptor: int) -> bool:
    """Whether the lock was acquired; True where the file system has no locks."""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    except OSError as wrong:
        return wrong.errno in _NO_LOCKS
    return True


def _is(real: pathlib.Path, descriptor: int) -> bool:
    try:
        return os.path.samestat(os.fstat(descriptor), real.stat())
    except FileNotFoundError:
        return False


def _contexts(place: pathlib.Path, data: bytes, parse: Callable[[bytes], Any]) -> Contexts:
    try:
        return msgspec.convert(parse(data), Contexts)
    except (ValueError, RecursionError, errors.UsageError) as wrong:  # msgspec's errors are ValueErrors
        raise errors.UsageError(
            f"{place} cannot be used: {redaction.reason(wrong)}",
            hint=f"mend it, or name another by {VARIABLE}",
        ) from None
