"""Reads the published keys and the configuration from the server agent on this machine, and writes reported keys and
outbox entries to it, without a token.
"""

import os
import pathlib
from collections.abc import Callable, Generator, Mapping
from typing import Any, Self, TypeVar

import msgspec

from tiercast import items, transactions
from tiercast.api import kv, service_messages
from tiercast.connection import local_socket
from tiercast.connection.portable import agent, closable, runtimes
from tiercast.settings import cache_file, live, measured, models, sources

_M = TypeVar("_M")


class Local:
    """Reads published keys and the configuration from the server agent on this machine. It also writes reported keys
    and outbox entries. Both work even while the server cannot reach the coordinator.
    """

    def __init__(self, directory: str | os.PathLike[str] | None = None) -> None:
        """Create a client for the server whose data is in `directory`. By default, the environment variable
        `TIERCAST_SOCKET` or `TIERCAST_DIR` selects the server.
        """
        self.path = local_socket.path(os.environ, None if directory is None else os.fspath(directory))

    def close(self) -> None:
        """End the watches and the settings of this client."""
        closable.close_watches(self)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def read(self, key: str, *, prefix: bool = False) -> kv.LocalKeys:
        """Return one key or all keys with a prefix, together with the revision and the age of the local copy."""
        return runtimes.run(read(runtimes.BLOCKING, self.path, key, prefix=prefix))

    def get(self, key: str) -> kv.Item | None:
        """Return a key with its value, or None if it does not exist."""
        return next(iter(self.read(key).items), None)

    def watch(self, key: str, *, prefix: bool = False, previous: bool = False) -> closable.Watch[kv.LocalChanges]:
        """Watch published keys, and yield batches of changes. The first batch contains all current keys and has
        `reset` set. The watch continues after a restart of the server agent. With `previous`, each event outside a
        reset has the key as this watch has last reported it.
        """
        transactions.check_key(key)

        def follow(runtime: runtimes.Runtime) -> Generator[kv.LocalChanges, None, None]:
            for batch in local_socket.watch(self.path, key, prefix=prefix, runtime=runtime, previous=previous):
                yield items.name_batch_keys(batch)

        return closable.Watch(self, follow)

    def settings(  # noqa: PLR0913 the options are keywords
        self,
        prefix: str,
        model: type[_M],
        *,
        cache: str | os.PathLike[str] | None = None,
        on_change: Callable[[_M], object] | None = None,
        ignore_unknown: bool = False,
        allow_empty: bool = False,
        metrics: str | None = None,
    ) -> live.Settings[_M]:
        """Like `Client.settings`, for a folder of published keys. Raises `UsageError` unless the whole folder is
        published to this server, and `NotAllowedError` unless the program's user may read all of it.

        In a role's main command, the program needs no `cache` to start with its last valid settings.
        """
        settings = create_settings(
            self, prefix, model, cache, metrics, ignore_unknown=ignore_unknown, allow_empty=allow_empty
        )
        runtimes.run(settings.begin(runtimes.BLOCKING, on_change))
        return settings

    def services(self, template: str = "") -> service_messages.ServiceList:
        """Return the site's programs with their states, or only those of one role template."""
        return local_socket.services(self.path, template)

    def watch_services(self, template: str = "") -> closable.Watch[service_messages.ServiceList]:
        """Yield the result of `services` at once and after each change. The watch continues after a restart of the
        server agent.
        """
        return closable.Watch(self, lambda runtime: local_socket.watch_services(self.path, template, runtime=runtime))

    def put(self, key: str, value: str | bytes, *, wait: float = 0.0) -> kv.LocalWrite:
        """Set a key that this server reports, and return when it is on the server's disk. With `wait`, also wait up to
        that many seconds for the coordinator to commit it. The result's `committed` says whether it has.
        """
        return self._write("put", key, value, wait)

    def delete(self, key: str, *, wait: float = 0.0) -> kv.LocalWrite:
        """Delete a key that this server reports. It returns like `put`."""
        return self._write("delete", key, b"", wait)

    def send(
        self,
        prefix: str,
        value: str | bytes,
        *,
        wait: float = 0.0,
        id: str | None = None,  # noqa: A002 as in the result
        retry: float = agent.DEFAULT_RETRY_S,
    ) -> kv.LocalWrite:
        """Append an entry to the outbox whose prefix begins with `prefix`. It returns like `put`, and the result has
        the entry's `id`. Raises `NoSpaceError` if the outbox is full.

        A call that repeats the `id` of an earlier one appends nothing, and raises `ConflictError` if its value differs.
        The call waits for a server agent that is restarting or, with `retry`, that many seconds even for a stopped one.
        """
        return runtimes.run(send(agent.Sending(runtimes.BLOCKING, self.path, wait, retry), prefix, value, id))

    def send_many(
        self, prefix: str, entries: Mapping[str, str | bytes], *, retry: float = agent.DEFAULT_RETRY_S
    ) -> list[kv.LocalWrite]:
        """Append several entries, given by their IDs, in order and with far fewer disk writes than `send` needs. If the
        call fails, leading entries may have been stored, and you can safely repeat the whole call.
        """
        return runtimes.run(send_many(agent.Sending(runtimes.BLOCKING, self.path, 0.0, retry), prefix, entries))

    def _write(self, kind: str, key: str, value: str | bytes, wait_s: float) -> kv.LocalWrite:
        return runtimes.run(write(runtimes.BLOCKING, self.path, kind, key, value, wait_s))

    def view(self, *, document: bool = False) -> dict[str, Any]:
        """Return the configuration that this server has accepted. If `document` is set, the result includes the
        whole document.
        """
        return runtimes.run(view(runtimes.BLOCKING, self.path, document=document))


def create_settings(  # noqa: PLR0913 those of `Local.settings`
    client: Local,
    prefix: str,
    model: type[_M],
    cache: str | os.PathLike[str] | None,
    metrics: str | None,
    *,
    ignore_unknown: bool,
    allow_empty: bool,
) -> live.Settings[_M]:
    converter = models.Model(model, ignore_unknown=ignore_unknown)
    source = sources.Published(client.path, prefix, f"{model.__module__}.{model.__qualname__}", allow_empty=allow_empty)
    if cache is None and (folder := os.environ.get(cache_file.FOLDER_VARIABLE)):
        kept = pathlib.Path(folder, f"{cache_file.file_name(source.reader)}.json")
        return measured.create(client, source, converter, kept, metrics, caches_for_outages=False)
    return measured.create(client, source, converter, cache, metrics)


async def read(runtime: runtimes.Runtime, path: str, key: str, *, prefix: bool) -> kv.LocalKeys:
    transactions.check_key(key)
    with local_socket.converting_errors():
        line = await agent.read(runtime, path, key, prefix=prefix)
    return items.name_listing_keys(msgspec.json.decode(line, type=kv.LocalKeys))


async def write(
    runtime: runtimes.Runtime, path: str, kind: str, key: str, value: str | bytes, wait_s: float
) -> kv.LocalWrite:
    transactions.check_key(key)
    with local_socket.converting_errors():
        line = await agent.write(runtime, path, agent.write_request(kind, key, value, wait_s), wait_s)
    return msgspec.json.decode(line, type=kv.LocalWrite)


async def send(sending: agent.Sending, prefix: str, value: str | bytes, sender_id: str | None) -> kv.LocalWrite:
    transactions.check_key(prefix)
    with local_socket.converting_errors():
        return msgspec.json.decode(await sending.send(prefix, value, sender_id), type=kv.LocalWrite)


async def send_many(sending: agent.Sending, prefix: str, entries: Mapping[str, str | bytes]) -> list[kv.LocalWrite]:
    transactions.check_key(prefix)
    with local_socket.converting_errors():
        lines = await sending.send_many(prefix, entries)
    return [written for line in lines for written in msgspec.json.decode(line, type=list[kv.LocalWrite])]


async def view(runtime: runtimes.Runtime, path: str, *, document: bool) -> dict[str, Any]:
    with local_socket.converting_errors():
        return msgspec.json.decode(await agent.view(runtime, path, document=document), type=dict[str, Any])
