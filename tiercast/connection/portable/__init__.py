"""The local client for a machine's own Python; see docs/reference/python-client.md.

The installer copies this package to `PREFIX/lib/tiercast`. It must therefore run on Python 3.9, import only the
standard library, and import its own modules by relative names. The full client and the command line use the same
modules to reach the server agent.
"""

from __future__ import annotations

import base64
import functools
import json
import os
import pathlib
from collections.abc import Mapping
from typing import Any, NamedTuple, NoReturn

from . import agent, closable, runtimes
from .exceptions import (
    ConflictError,
    NoSpaceError,
    NotAllowedError,
    TiercastError,
    TooLargeError,
    UnknownOutcomeError,
    UnreachableError,
    UsageError,
)

__all__ = [
    "Local", "Item", "Event", "LocalWrite", "Service", "TiercastError", "NoSpaceError", "NotAllowedError",
    "TooLargeError",
    "ConflictError", "UnknownOutcomeError", "UnreachableError", "UsageError",
]  # fmt: skip


class Item(NamedTuple):
    """A key with its value."""

    key: str
    data: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int

    @property
    def text(self) -> str:
        """Return the value as text. Raises `UnicodeDecodeError` if the value is not UTF-8."""
        return self.data.decode()


class Event(NamedTuple):
    """A change to one key. Its `type` is `put` or `delete`."""

    type: str
    item: Item

    @property
    def previous(self) -> Item | None:
        """The key before the change, if the watch has requested it and the key existed."""
        return None


class _EventWithPrevious(Event):
    """Keeps the previous value outside the tuple, which programs unpack into two names."""

    previous: Item | None = None


class LocalKeys(NamedTuple):
    """Keys from the server's local copy, as of one revision."""

    generation: int
    revision: int
    age_s: float
    items: tuple[Item, ...]


class LocalChanges(NamedTuple):
    """The changes of the server's local copy. If `reset` is set, `events` lists every existing key instead."""

    generation: int
    revision: int
    age_s: float
    events: tuple[Event, ...]
    reset: bool


class LocalWrite(NamedTuple):
    """Confirms that a reported key or an outbox entry is on the server's disk."""

    key: str
    id: str = ""
    deleted: int = 0
    committed: bool = False
    repeated: bool = False


class Service(NamedTuple):
    """One program of the site. Its `state` is `ready`, `standby`, `down` or `unknown`."""

    role: str
    like: str
    server: str
    address: str
    port: int | None
    state: str
    site: str

    @property
    def endpoint(self) -> str | None:
        """The address and the port, as in `10.1.1.11:8000` or `[fd00::11]:8000`, or None if either is missing."""
        host = f"[{self.address}]" if ":" in self.address else self.address
        return f"{host}:{self.port}" if host and self.port else None


class ServiceList(NamedTuple):
    """Services, sorted by role and server."""

    services: tuple[Service, ...]

    @property
    def ready(self) -> tuple[Service, ...]:
        """The services that can take requests."""
        return tuple(service for service in self.services if service.state == "ready")

    def like(self, template: str) -> ServiceList:
        """Return the services of one role template, or all services if `template` is empty."""
        return ServiceList(tuple(service for service in self.services if template in {"", service.like}))


class Local:
    """Reads published keys and the configuration from the server agent on this machine, and writes reported keys and
    outbox entries. The methods are those of the full client's `Local`, but `settings` only raises an error.
    """

    def __init__(self, directory: str | os.PathLike[str] | None = None) -> None:
        self.path = _socket_path(directory)

    def close(self) -> None:
        """End the watches of this client."""
        closable.close_watches(self)

    def __enter__(self) -> Local:  # noqa: PYI034 Python 3.9 has no `Self`
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def read(self, key: str, *, prefix: bool = False) -> LocalKeys:
        """Return one key or all keys with a prefix, together with the revision and the age of the local copy."""
        keys = json.loads(runtimes.run(agent.read(runtimes.BLOCKING, self.path, _validate_key(key), prefix=prefix)))
        items = tuple(map(_item, keys.get("items", ())))
        return LocalKeys(keys["generation"], keys["revision"], keys["age_s"], items)

    def get(self, key: str) -> Item | None:
        """Return a key with its value, or None if it does not exist."""
        return next(iter(self.read(key).items), None)

    def watch(self, key: str, *, prefix: bool = False, previous: bool = False) -> closable.Watch[LocalChanges]:
        """Yield all current keys, and then batches of changes. The watch survives a restart of the server agent."""
        lines = functools.partial(agent.watch, self.path, _validate_key(key), prefix=prefix, previous=previous)
        return closable.Watch(self, lambda runtime: (_parse_changes(line) for line in lines(runtime=runtime)))

    def settings(self, *_arguments: object, **_options: object) -> NoReturn:
        """Raise `UsageError`, because typed settings need msgspec."""
        raise UsageError(
            "`Local.settings` needs the package tiercast-client, but this program has imported the small client in "
            f"{pathlib.Path(__file__).parent}",
            hint="install tiercast-client and remove the small client from PYTHONPATH, or use `tiercast python`",
        )

    def services(self, template: str = "") -> ServiceList:
        """Return the site's programs with their states, or only those of one role template."""
        return _parse_services(runtimes.run(agent.services(runtimes.BLOCKING, self.path, template)))

    def watch_services(self, template: str = "") -> closable.Watch[ServiceList]:
        """Yield the result of `services` at once and after each change. The watch survives a restart of the server
        agent.
        """
        lines = functools.partial(agent.watch_services, self.path, template)
        return closable.Watch(self, lambda runtime: (_parse_services(line) for line in lines(runtime=runtime)))

    def put(self, key: str, value: str | bytes, *, wait: float = 0.0) -> LocalWrite:
        """Set a key that this server reports, and wait up to `wait` seconds for the coordinator to commit it."""
        return self._write("put", key, value, wait)

    def delete(self, key: str, *, wait: float = 0.0) -> LocalWrite:
        """Delete a key that this server reports."""
        return self._write("delete", key, b"", wait)

    def send(
        self,
        prefix: str,
        value: str | bytes,
        *,
        wait: float = 0.0,
        id: str | None = None,  # noqa: A002 as in the result
        retry: float = agent.DEFAULT_RETRY_S,
    ) -> LocalWrite:
        """Append an entry to an outbox, unless an earlier call with the same `id` has. The call waits for a server
        agent that is restarting or, with `retry`, that many seconds even for a stopped one. Raises `NoSpaceError` if
        the outbox is full.
        """
        sending = agent.Sending(runtimes.BLOCKING, self.path, wait, retry)
        return _parse_write(runtimes.run(sending.send(_validate_key(prefix), value, id)))

    def send_many(
        self, prefix: str, entries: Mapping[str, str | bytes], *, retry: float = agent.DEFAULT_RETRY_S
    ) -> list[LocalWrite]:
        """Append several entries, given by their IDs, in order and with far fewer disk writes than `send` needs. If the
        call fails, leading entries may have been stored, and you can safely repeat the whole call.
        """
        lines = runtimes.run(
            agent.Sending(runtimes.BLOCKING, self.path, 0.0, retry).send_many(_validate_key(prefix), entries)
        )
        return [_to_local_write(written) for line in lines for written in json.loads(line)]

    def _write(self, kind: str, key: str, value: str | bytes, wait_s: float) -> LocalWrite:
        request = agent.write_request(kind, _validate_key(key), value, wait_s)
        return _parse_write(runtimes.run(agent.write(runtimes.BLOCKING, self.path, request, wait_s)))

    def view(self, *, document: bool = False) -> dict[str, Any]:
        """Return the configuration that this server has accepted, with the whole document if `document` is set."""
        return dict(json.loads(runtimes.run(agent.view(runtimes.BLOCKING, self.path, document=document))))


def _socket_path(directory: str | os.PathLike[str] | None) -> str:
    """Return the socket that `common.settings.ServerDirectoryLayout` defines for the current user."""
    if directory is None and (path := os.environ.get("TIERCAST_SOCKET", "").strip("\r\n")):
        return path
    default = os.environ.get("TIERCAST_DIR", "").strip("\r\n") or "/var/lib/tiercast"
    root = pathlib.Path(default if directory is None else directory).absolute()
    is_other_user = os.access(root / "keys.sock", os.F_OK) and not os.access(root / "run", os.X_OK)
    return str(root / ("keys.sock" if is_other_user else "run/view.sock"))


def _validate_key(key: object) -> str:
    if not isinstance(key, str):
        raise UsageError(f"a key must be a str, not {type(key).__name__}")
    try:
        key.encode()
    except UnicodeEncodeError as error:
        raise UsageError(f"a key is not valid Unicode text at position {error.start}") from error
    return key


def _item(item: dict[str, Any]) -> Item:
    decode = base64.b64decode if item.get("encoding") else str.encode
    key = decode(item["key"]).decode("utf-8", "backslashreplace")
    return Item(key, decode(item.get("value", "")), *(item.get(name, 0) for name in Item._fields[2:]))


def _parse_services(line: bytes) -> ServiceList:
    rows = json.loads(line)["services"]
    return ServiceList(tuple(Service(*(row[name] for name in Service._fields)) for row in rows))


def _parse_write(line: bytes) -> LocalWrite:
    return _to_local_write(json.loads(line))


def _to_local_write(written: Mapping[str, Any]) -> LocalWrite:
    return LocalWrite(**{name: written[name] for name in LocalWrite._fields if name in written})


def _event(fields: dict[str, Any]) -> Event:
    if not fields.get("previous"):
        return Event(fields["type"], _item(fields["item"]))
    event = _EventWithPrevious(fields["type"], _item(fields["item"]))
    event.previous = _item(fields["previous"])
    return event


def _parse_changes(line: bytes) -> LocalChanges:
    batch = json.loads(line)
    events = tuple(map(_event, batch.get("events", ())))
    return LocalChanges(batch["generation"], batch["revision"], batch["age_s"], events, batch.get("reset", False))


def __getattr__(name: str) -> NoReturn:
    raise AttributeError(
        f"the local client has no {name!r}; for the full client, run the program with `tiercast python`"
    )
