"""The blocking client for the coordinator's API. One client may be shared by several threads."""

import contextlib
import logging
import os
from collections.abc import Callable, Generator, Mapping, Sequence
from typing import Self, TypeVar

from tiercast import entries, leases, operations, outcome, registrations, transactions, transport, watches
from tiercast.api import base, kv, service_messages
from tiercast.connection import known_addresses, selection
from tiercast.connection.portable import closable, runtimes
from tiercast.settings import live, measured, models, reports, sources

Changes = operations.Changes
_M = TypeVar("_M")
_LOG = logging.getLogger("tiercast")


class Client:
    """A client for the API of one Tiercast system. Every method raises `TiercastError` on failure."""

    def __init__(
        self,
        context: str = "",
        *,
        servers: Sequence[str] | str = (),
        ca: str | os.PathLike[str] = "",
        token: str = "",
        retry: float = 15.0,
    ) -> None:
        """Create a client. Like the command line, the client takes the system's addresses, CA and token from the
        environment variables and the current context, unless the arguments specify them.

        `ca` is the path of a PEM file. If no coordinator responds, a request is retried for `retry` seconds.
        """
        overrides = {selection.CA: os.fspath(ca), selection.TOKEN: token}
        environment = {**os.environ, **{name: value for name, value in overrides.items() if value}}
        addresses = servers if isinstance(servers, str) else ",".join(servers)
        self._system, self._retry_s = selection.select_context(environment, context, addresses), retry
        self._api = transport.create(self._system, retry)

    def close(self, *, watches: bool | None = None) -> None:
        """Close the client's idle connections. A later call opens a new connection.

        With `watches=True`, the client's watches end too, and with `watches=False` they continue. Without the argument,
        they end, and a warning is logged if any was open.
        """
        if watches:
            closable.close_watches(self)
        elif watches is None and (count := closable.close_watches(self)):
            _LOG.warning(
                "close() has ended %s of this client; call close(watches=False) to keep watches running, or "
                "close(watches=True) to end them without this warning",
                "1 watch" if count == 1 else f"{count} watches",
            )
        reports.after_last_reports(self, self._api.close)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close(watches=True)

    def __getstate__(self) -> dict[str, object]:
        """Let `multiprocessing` pass the client to another process, which opens connections of its own."""
        return {name: value for name, value in vars(self).items() if name != "_api"}

    def __setstate__(self, state: dict[str, object]) -> None:
        vars(self).update(state)
        self._api = transport.create(self._system, self._retry_s)

    # --- keys ---------------------------------------------------------------------------------------------------------

    def get(self, key: str, *, revision: int = 0) -> kv.Item | None:
        """Return a key with its value, or None if it does not exist. With `revision`, return the key as it was at that
        revision, or raise `ConflictError` if the store does not have the revision.
        """
        return runtimes.run(operations.get(self._api, key, revision=revision))

    def get_prefix(self, prefix: str, *, revision: int = 0) -> tuple[kv.Item, ...]:
        """Return all keys that start with a prefix, sorted by key. All keys are read at the same revision."""
        return runtimes.run(operations.get_prefix(self._api, prefix, revision=revision))

    def history(self, key: str) -> tuple[kv.HistoryEntry, ...]:
        """Return the last 20 changes of a key with their accounts and times, newest first. Raises `NotFoundError` if
        the key has no history because `keys.history` in the document does not cover it.
        """
        return runtimes.run(operations.history(self._api, key))

    def put(
        self, key: str, value: str | bytes, *, lease: int = 0, ttl: float | None = None, urgent: bool = False
    ) -> int:
        """Set a key, and return the revision of the change. Raises `TooLargeError` if the value exceeds 1.5 MiB.

        If the key lies in an applied folder and a program uses it, the change goes in stages, as for `tiercast kv put`.
        The call then returns when the change has passed, and raises `ChangeFailedError` if it goes back. With
        `urgent`, the key is written at once. A value that does not fit the key's type raises `UsageError`.

        With `ttl`, the key is deleted after that many seconds, unless it is written again. A put with `ttl` or `lease`
        is never staged.
        """
        return runtimes.run(operations.put(self._api, key, value, lease=lease, ttl=ttl, urgent=urgent))

    def delete(self, key: str, *, prefix: bool = False, urgent: bool = False) -> int:
        """Delete a key or all keys with a prefix, and return the revision of the change. Stages work as for `put`."""
        return runtimes.run(operations.delete(self._api, key, prefix=prefix, urgent=urgent))

    def update(self, values: Mapping[str, str | bytes | None], *, urgent: bool = False) -> int:
        """Change several keys together, and return the revision of the change. The value None deletes a key.

        If a program uses any of the keys, they go through the stages as one change, and pass or go back together. The
        errors and `urgent` are those of `put`.
        """
        return runtimes.run(operations.update(self._api, values, urgent=urgent))

    def txn(
        self,
        compare: Sequence[transactions.Compare] = (),
        success: Sequence[transactions.Operation] = (),
        failure: Sequence[transactions.Operation] = (),
    ) -> kv.Done:
        """Run a transaction atomically. If all conditions in `compare` are true, the operations in `success` run.
        Otherwise, the operations in `failure` run.

        Raises `UnknownOutcomeError` if the response was lost and the results can no longer be determined.
        """
        return runtimes.run(operations.txn(self._api, compare, success, failure))

    def watch(
        self, key: str, *, prefix: bool = False, revision: int = 0, previous: bool = False
    ) -> closable.Watch[Changes]:
        """Watch a key or a prefix, and yield batches of changes.

        The first batch contains all current keys and has `reset` set. If `revision` is given, that batch is
        skipped, and the watch starts with the changes at `revision`.

        The watch resumes after any outage. If the changes that it missed are no longer stored, the watch again
        yields all current keys with `reset` set.

        With `previous`, each event outside a reset has the key as it was before the change, or None for a new key.

        The watch is a generator and a context manager. Any thread can end it with its `close` or the client's.
        """

        def follow(runtime: runtimes.Runtime) -> Generator[Changes, None, None]:
            with contextlib.closing(watches.Watch(key, revision, prefix=prefix, previous=previous)) as watch:
                while True:
                    yield runtimes.run(watch.next(self._api.on(runtime)))

        return closable.Watch(self, follow)

    def settings(  # noqa: PLR0913 the options are keywords
        self,
        prefix: str,
        model: type[_M],
        *,
        cache: str | os.PathLike[str] | None = None,
        on_change: Callable[[_M], object] | None = None,
        secrets: str | None = None,
        ignore_unknown: bool = False,
        secret_cache: str | os.PathLike[str] | None = None,
        allow_empty: bool = False,
        allow_base: bool = False,
        metrics: str | None = None,
    ) -> live.Settings[_M]:
        """Read a folder of keys as a dataclass, a msgspec struct or a pydantic model, and keep the result's `current`
        up to date. After an invalid change and during an outage, `current` keeps the last valid settings.

        The file `cache` keeps those settings for the next start. Without a usable cache, the call raises the error of
        the outage, or `InvalidSettingsError`. A background thread calls `on_change` with the settings after a change.

        The secrets in the folder `secrets` fill the fields of the same names. Only the file `secret_cache` keeps them,
        unencrypted and together with the keys. With `ignore_unknown`, a model that forbids unknown fields does not get
        the keys for which it has no field. A folder without keys is invalid, except with `allow_empty` or on a
        development server. Without `allow_base`, the call raises `UsageError` if this server's site has its own values.

        `metrics` is the URL of the program's own Prometheus metrics. Settings that make its requests fail or slow down
        are then rejected.
        """
        converter = models.Model(model, ignore_unknown=ignore_unknown, has_secrets=secrets is not None)
        source = sources.Store(lambda: self._api, prefix, secrets, secret_cache, allow_empty=allow_empty)
        source.wants_base = allow_base
        settings = measured.create(self, source, converter, cache, metrics)
        runtimes.run(settings.begin(runtimes.BLOCKING, on_change))
        return settings

    def poll(self, key: str, *, prefix: bool = False, revision: int = 0, previous: bool = False) -> Changes | None:
        """Wait for one batch of changes with a single long poll.

        Without `revision`, return the current keys immediately. If no coordinator responds, pause briefly and
        return None.
        """
        return runtimes.run(operations.poll(self._api, key, prefix=prefix, revision=revision, previous=previous))

    def wait_published(self, key: str, revision: int, *, timeout: float = 60.0) -> kv.Delivery:
        """Wait until every reachable server has stored a change of a published key, but for at most `timeout`
        seconds.
        """
        return runtimes.run(operations.wait_published(self._api, key, revision, timeout=timeout))

    def take(
        self,
        prefix: str,
        process: Callable[[entries.Entry], object],
        *,
        follow: bool = False,
        ttl: float = 30.0,
        batch: int = 1,
        keep_going: bool = False,
    ) -> int:
        """Call `process` for each outbox entry under `prefix`, and remove the entry after the call has returned. If
        `process` raises an exception, the entry stays. Return the number of entries when none is left, or continue for
        ever with `follow`.

        With `keep_going`, an exception is logged and holds up only that server's outbox. With `follow`, the entry is
        tried again later; otherwise the first exception is raised at the end. With `batch`, up to that many entries are
        claimed and removed together, which is much faster, but a crash can repeat all of them.

        Raises `UsageError` if `process` is a coroutine function or a generator, whose work this client cannot wait for.
        """
        return entries.take(self._api, prefix, process, ttl, follow=follow, batch=batch, keep_going=keep_going)

    # --- leases, locks and elections ----------------------------------------------------------------------------------

    def lease(self, ttl: float = 30.0) -> leases.Lease:
        """Create a lease that is renewed in the background until it is revoked."""
        return leases.Lease(self._api, ttl)

    def register(self, key: str, value: str | bytes, ttl: float = 10.0) -> registrations.Registration:
        """Return a context manager that keeps a key in the store while its `with` block runs. The key disappears `ttl`
        seconds after the program has died, and is written again after an outage.
        """
        return registrations.Registration(self._api, key, value, ttl)

    def lock(self, name: str, *, ttl: float = 30.0, timeout: float | None = None) -> leases.Lock:
        """Return the lock with this name, without acquiring it. Use the lock in a `with` statement to acquire and
        release it.
        """
        return leases.Lock(self._api, name, "", ttl, timeout)

    def semaphore(self, name: str, limit: int, *, ttl: float = 30.0, timeout: float | None = None) -> leases.Lock:
        """Like `lock`, for a lock that up to `limit` clients hold at the same time. Acquiring it raises
        `ConflictError` if its current holders have another limit. A plain lock has the limit 1.
        """
        return leases.Lock(self._api, name, "", ttl, timeout, limit)

    def campaign(
        self, election: str, value: str | bytes, *, ttl: float = 30.0, timeout: float | None = None
    ) -> leases.Lock:
        """Return a lock for a leader election. The client that holds the lock is the leader, and other clients can
        read its `value` with the method `leader`.
        """
        return leases.Lock(self._api, election, value, ttl, timeout)

    def leader(self, election: str) -> kv.Item | None:
        """Return the key and value of an election's leader, or None if no candidate has won."""
        return runtimes.run(operations.leader(self._api, election))

    # --- the configuration --------------------------------------------------------------------------------------------

    def services(self, template: str = "", *, site: str = "") -> service_messages.ServiceList:
        """Return the programs of all sites or of `site` with their states, or only those of one role template."""
        return runtimes.run(operations.services(self._api, template, site=site))

    def status(self, *, application: str | None = None) -> base.StatusView:
        """Return the current state of the system. If no coordinator responds, this method raises an error, whereas
        `tiercast status` may show cached data. With `application`, the state covers only that application.
        """
        return runtimes.run(operations.status(self._api, application=application))

    def apply(  # noqa: PLR0913 independent keywords
        self,
        *paths: str | os.PathLike[str],
        message: str = "",
        if_revision: int = 0,
        stages: Sequence[str] | str = (),
        steps: int | None = None,
        application: str | None = None,
        allow_removals: int | None = None,
        overwrite: bool = False,
    ) -> base.Applied:
        """Apply the document in these files without asking for confirmation. Use `wait` to follow the rollout.

        If the change needs a migration, the migration normally starts automatically. However, if the migration
        would wait for an offline server or cannot be undone, this method raises `RefusedError`. If you pass
        `steps`, the migration always starts, and pauses after that number of steps. With `application`, only that
        application's section is taken from the files. `allow_removals` confirms the removal of up to that many
        servers and roles, which is required to remove a site, a stateful role or most of the programs. Unless you pass
        `overwrite`, the method raises `ConflictError` if the files would undo the change of another account, or replace
        its prepared revision.
        """
        return runtimes.run(
            operations.apply(
                self._api,
                *paths,
                message=message,
                if_revision=if_revision,
                stages=stages,
                steps=steps,
                application=application,
                allow_removals=allow_removals,
                overwrite=overwrite,
            )
        )

    def wait(self, applied: base.Applied, *, timeout: float = 300.0) -> outcome.Outcome:
        """Wait until an applied change has finished or needs an operator, and return its outcome. The wait covers
        all migration steps and rollout stages. If `timeout` seconds pass first, the outcome has the state
        `running`. If the change has started the releases of several applications, the outcome is the worst of them.
        """
        from tiercast import rollouts  # noqa: PLC0415 only this method needs the types of rollouts and migrations

        return rollouts.wait(applied, timeout, self._system, transport.connect, self._add_address)

    def _add_address(self, url: str) -> None:
        """Add a new address of the API, because a migration that moves the API may remove the old addresses."""
        self._system = known_addresses.with_moved(self._system, url, self._api.announced)
        former, self._api = self._api, transport.create(self._system, self._retry_s)
        former.close()  # the move would wait for its idle connections
