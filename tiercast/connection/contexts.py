"""Reads and writes the contexts file, in which the command line stores the addresses, CA and token of each Tiercast
system.

- Commands write JSON, which is valid YAML. If a user wrote the file in YAML, its comments and layout are kept.
- The file has mode 0600 and is replaced atomically. A symbolic link to the file is preserved.
- A file that other users can read is rejected, unless it is on a read-only mount.
- Concurrent commands take a lock, so no change is lost.
"""

import contextlib
import errno
import os
import pathlib
import shlex
import stat
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Self

import msgspec

from tiercast import errors
from tiercast.common import atomic_file, decoding, redaction, settings
from tiercast.connection.portable import platforms

VARIABLE = "TIERCAST_CONTEXT_FILE"
WAIT_S = 10.0
"""How long to wait for another command that is writing the file. A write normally takes milliseconds."""
_POLL_S = 0.01
_NO_LOCKS = frozenset({errno.ENOLCK, errno.ENOTSUP, errno.ENOSYS})
_FILE = "tiercast/contexts.yaml"
LEARNED_MARK = "//"
"""Ends each address that a client has learned."""


class Context(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The connection settings for one Tiercast system, including the token."""

    server: str | tuple[str, ...]
    """One address of the form `https://address:port`, or several that are tried in order."""
    ca: str = ""
    """The only trusted CA, in PEM format."""
    token: str = ""

    @property
    def servers(self) -> tuple[str, ...]:
        """Return the addresses of the system, in the order in which a client tries them."""
        return (*self.own_servers, *self.learned_servers)

    @property
    def entries(self) -> tuple[str, ...]:
        """Return the addresses as the file has them, with the marks of the learned ones."""
        return (self.server,) if isinstance(self.server, str) else self.server

    @property
    def own_servers(self) -> tuple[str, ...]:
        """Return the addresses that the user has given. The first address is always one of them."""
        return (*self.entries[:1], *(one for one in self.entries[1:] if not one.endswith(LEARNED_MARK)))

    @property
    def learned_servers(self) -> tuple[str, ...]:
        """Return the addresses that the system has announced."""
        return tuple(one.removesuffix(LEARNED_MARK) for one in self.entries[1:] if one.endswith(LEARNED_MARK))

    def with_servers(self, own: Sequence[str], learned: Sequence[str]) -> Self:
        """Return this context with other addresses."""
        entries = (*own, *(one + LEARNED_MARK for one in learned))
        return self if entries == self.entries else msgspec.structs.replace(self, server=entries)


class SelectedContext(Context, frozen=True, kw_only=True):
    """A context that a client has put together from its arguments, its environment and the contexts file."""

    token_source: "StoredContext | None" = None
    """The context of the file from which the token comes, or None if the token was given in another way."""
    token_file: str = ""
    """The file from which the client reads its token, or the token of its pod's service account."""

    def __eq__(self, other: object) -> bool:
        """Compare only the settings, wherever they are stored."""
        return isinstance(other, Context) and (self.server, self.ca, self.token) == (
            other.server,
            other.ca,
            other.token,
        )

    def __hash__(self) -> int:
        return hash(Context(self.server, self.ca, self.token))


class StoredContext(SelectedContext, frozen=True, kw_only=True):
    """A context whose addresses come from a file, beside which a client caches the addresses that it learns."""

    place: pathlib.Path
    name: str


class Contexts(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The content of the contexts file."""

    current: str = ""
    contexts: Mapping[str, Context] = {}


def path(environment: Mapping[str, str]) -> pathlib.Path:
    """Return the path of the contexts file. Raises `UsageError` if the environment does not determine a path.

    The path is chosen in this order:

    - `TIERCAST_CONTEXT_FILE`, if it is set.
    - The file in `~/.config`, if it already exists.
    - The file in `XDG_CONFIG_HOME`, if that variable is an absolute path.
    - The file in `~/.config`.
    """
    if override := settings.variable(environment, VARIABLE):
        return pathlib.Path(override)
    profile = environment.get("HOME") or (platforms.name() == platforms.WINDOWS and environment.get("USERPROFILE"))
    default_path = pathlib.Path(profile, ".config", _FILE) if profile else None
    config_home = pathlib.Path(environment.get("XDG_CONFIG_HOME", ""))
    if config_home.is_absolute() and not (default_path and os.path.lexists(default_path)):
        return config_home / _FILE
    if default_path is None:
        raise errors.UsageError(
            "cannot locate the contexts file, because HOME is not set",
            hint=f"set {VARIABLE} to the path of a file",
        )
    return default_path


def parsed(data: bytes) -> object:
    """Parse the content of the contexts file as JSON or YAML. An empty file has no contexts. Raises `UsageError` if
    the content is malformed.
    """
    text = decoding.document(data)
    try:
        return msgspec.json.decode(text)
    except msgspec.DecodeError:
        if not text.strip():
            return {}
        try:
            import yaml  # noqa: PLC0415 30 ms, and only for a file that a person has written
        except ModuleNotFoundError:
            raise errors.UsageError(
                "the file is not JSON, and tiercast-client reads YAML only if PyYAML or the full package is installed"
            ) from None
        try:
            content = yaml.safe_load(text)
        except yaml.YAMLError as error:
            raise errors.UsageError(
                redaction.reason(error)
            ) from None  # without the library's text, which quotes the file
        return _drop_null_values(content) or {}


def _drop_null_values(value: object) -> object:
    """Return parsed YAML without the keys that have no value, such as `token:`."""
    if isinstance(value, dict):
        return {key: _drop_null_values(item) for key, item in value.items() if item is not None}
    return value


def read(place: pathlib.Path, parse: Callable[[bytes], Any] = parsed) -> Contexts:
    """Read the contexts. A missing file counts as empty. Raises `UsageError` if the file is unreadable, malformed
    or readable by other users.
    """
    try:
        mode = stat.S_IMODE(place.stat().st_mode)
        data = place.read_bytes()
    except FileNotFoundError:
        return Contexts()
    except OSError as error:
        raise errors.UsageError(f"cannot read {place}: {redaction.reason(error)}") from error
    if not _is_mode_acceptable(place, mode):
        raise errors.UsageError(
            f"{place} is readable by other users (mode {mode:04o}, must be 0600)",
            hint=f"run `chmod 600 {shlex.quote(str(place))}` to make the file private",
        )
    return _decode_contexts(place, data, parse)


def _is_mode_acceptable(place: pathlib.Path, mode: int) -> bool:
    """Docker and Kubernetes mount a secret read-only with the mode 0444 or 0644, which its user cannot change. On
    Windows, the mode says nothing about other users.
    """
    if not mode & 0o077 or platforms.name() == platforms.WINDOWS:
        return True
    try:
        return not mode & 0o022 and bool(os.statvfs(place).f_flag & os.ST_RDONLY)
    except OSError:
        return False


def write(place: pathlib.Path, contexts: Contexts) -> None:
    """Replace the content of the contexts file at `place`. Raises `UsageError` or `OSError` if the file cannot be
    updated.
    """
    change(place, lambda _known: contexts)


def write_context(place: pathlib.Path, name: str, server: str | Sequence[str], ca_pem: bytes, token: str) -> None:
    """Save a context under `name`, replacing any context of that name, and make it the current context. Raises
    `UsageError` or `OSError` if the contexts file cannot be updated.
    """
    servers = server if isinstance(server, str) else tuple(server)
    added = Context(servers, ca_pem.decode("ascii"), token)
    change(place, lambda known: Contexts(current=name, contexts={**known.contexts, name: added}))


def change(place: pathlib.Path, edit: Callable[[Contexts], Contexts]) -> None:
    """Apply `edit` to the stored contexts while holding the file's lock.

    Raises `UsageError`, `OSError` or the errors of `edit`, and leaves the file unchanged in those cases.
    """
    real = pathlib.Path(os.path.realpath(place))
    atomic_file.make_directories(real.parent)
    with _file_lock(real):
        stored = read(real)
        wanted = edit(stored)
        atomic_file.replace_users_file(real, _render(real, stored, wanted))


def _render(real: pathlib.Path, known: Contexts, wanted: Contexts) -> bytes:
    """Return the new content of the contexts file, normally as JSON. If a user wrote the file in YAML, the user's
    text is kept and only the changed values are replaced.
    """
    data = real.read_bytes()
    if data.strip():
        if wanted == known:
            return data
        text = decoding.document(data)
        try:
            msgspec.json.decode(text)
        except msgspec.DecodeError:
            return _edit_yaml(real, text, wanted)
    return msgspec.json.format(msgspec.json.encode(wanted), indent=2) + b"\n"


def _edit_yaml(real: pathlib.Path, text: str, wanted: Contexts) -> bytes:
    from tiercast.connection import yaml_edit  # noqa: PLC0415 30 ms, as in `parsed`

    try:
        return yaml_edit.edit_to_match(text, msgspec.json.decode(msgspec.json.encode(wanted))).encode()
    except ValueError:
        raise errors.UsageError(
            f"{real} was written by hand and cannot be updated without losing some of its content",
            hint=f"edit the file by hand, or set {VARIABLE} to another file",
        ) from None


@contextlib.contextmanager
def _file_lock(real: pathlib.Path) -> Iterator[None]:
    """Lock the contexts file, creating it if necessary.

    Every write replaces the file, so another command may replace it while this function takes the lock. The
    function therefore checks afterwards that the path `real` still refers to the locked file.
    """
    end = time.monotonic() + WAIT_S
    while True:
        is_read_only = real.exists() and not os.access(real, os.W_OK)  # write-protected; replacing it still works
        flags = (os.O_RDONLY if is_read_only else os.O_RDWR) | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC
        descriptor = os.open(real, flags, 0o600)
        try:
            if _try_lock(descriptor) and _is_same_file(real, descriptor):
                yield
                return
        finally:
            os.close(descriptor)
        if time.monotonic() > end:
            raise errors.InUseError(
                f"timed out after {WAIT_S:g} s waiting for another command to unlock {real}",
                hint="try again when the other command has finished",
            )
        time.sleep(_POLL_S)


def _try_lock(descriptor: int) -> bool:
    """Try to lock the file. Returns True on success, and also if the file system does not support locks."""
    import fcntl  # noqa: PLC0415 Windows lacks it, and a client only reads the file

    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    except OSError as error:
        return error.errno in _NO_LOCKS
    return True


def _is_same_file(real: pathlib.Path, descriptor: int) -> bool:
    try:
        return os.path.samestat(os.fstat(descriptor), real.stat())
    except FileNotFoundError:
        return False


def _decode_contexts(place: pathlib.Path, data: bytes, parse: Callable[[bytes], Any]) -> Contexts:
    try:
        return msgspec.convert(parse(data), Contexts)
    except (ValueError, RecursionError, errors.UsageError) as error:  # msgspec's errors are ValueErrors
        raise errors.UsageError(
            f"{place} cannot be used: {redaction.reason(error)}",
            hint=f"fix the file, or set {VARIABLE} to another file",
        ) from None
