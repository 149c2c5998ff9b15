"""The blocking client for the coordinator's API. One client may be shared by several threads."""

import os
import pathlib
import time
from collections.abc import Callable, Iterator, Sequence

import msgspec

from coordinator import errors
from coordinator.apitypes import base, kv
from coordinator.client import api_client, key_requests, selection
from coordinator.host import contexts
from coordinator.support import decoding, wording
from tiercast import entries, items, leases, outcome, transactions, transport

_ALL_STEPS = -1


class Changes(msgspec.Struct, frozen=True):
    """A batch of key changes from a watch. The batch contains one or more complete transactions, up to and
    including `revision`.
    """

    revision: int
    events: tuple[kv.Event, ...]
    reset: bool = False
    """If true, `events` lists every existing key, and the watcher must discard the keys that it knew before."""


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
        self._system, self._retry_s = selection.system(environment, context, addresses), retry
        self._api = transport.Transport(transport.connect(self._system), retry)

    # --- keys ---------------------------------------------------------------------------------------------------------

    def get(self, key: str) -> kv.Item | None:
        """Return a key with its value, or None if it does not exist."""
        return next(iter(self._read(key, prefix=False).items), None)

    def get_prefix(self, prefix: str) -> tuple[kv.Item, ...]:
        """Return all keys that start with a prefix, sorted by key. All keys are read at the same revision."""
        return self._read(prefix, prefix=True).items

    def _read(self, key: str, *, prefix: bool) -> kv.Ranged:
        transactions.check_key(key)
        pages = [page for page, _ in key_requests.pages(self._api, {"key": key, "prefix": prefix})]
        found = tuple(item for page in pages for item in page.items)
        return items.in_listing(kv.Ranged(revision=pages[0].revision, items=found))

    def put(self, key: str, value: str | bytes, *, lease: int = 0) -> int:
        """Set a key, and return the revision of the change. Raises `TooLargeError` if the value exceeds 1.5 MiB."""
        transactions.check_value_size(value)
        return self._commit(transactions.request((), [transactions.Put(key, value, lease)], ())).revision

    def delete(self, key: str, *, prefix: bool = False) -> int:
        """Delete a key or all keys with a prefix, and return the revision of the change."""
        return self._commit(transactions.request((), [transactions.Delete(key, prefix)], ())).revision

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
        request = transactions.request(compare, success, failure)
        done = self._commit(request)
        responses = transactions.responses(request, done)
        return msgspec.structs.replace(done, responses=tuple(map(items.in_listing, responses)))

    def _commit(self, request: kv.Txn) -> kv.Done:
        return self._api.post(f"{key_requests.KV}/txn", request).as_(kv.Done)

    def watch(self, key: str, *, prefix: bool = False, revision: int = 0) -> Iterator[Changes]:
        """Watch a key or a prefix, and yield batches of changes.

        The first batch contains all current keys and has `reset` set. If `revision` is given, that batch is
        skipped, and the watch starts with the changes at `revision`.

        The watch resumes after any outage. If the changes that it missed are no longer stored, the watch again
        yields all current keys with `reset` set.
        """
        while True:
            changes = self.poll(key, prefix=prefix, revision=revision)
            if changes is not None:
                revision = changes.revision + 1
                if changes.events or changes.reset:
                    yield changes

    def poll(self, key: str, *, prefix: bool = False, revision: int = 0) -> Changes | None:
        """Wait for one batch of changes with a single long poll. `watch` calls this method in a loop.

        Without `revision`, return the current keys immediately. If no coordinator responds, pause briefly and
        return None.
        """
        transactions.check_key(key)
        try:
            batch = key_requests.poll(self._api.once(), key, revision, prefix=prefix) if revision else None
            if batch is not None and not batch.reset:
                return Changes(batch.revision, items.in_batch(batch).events)
            current = self._read(key, prefix=prefix)
        except errors.TiercastError as error:
            if not transport.is_temporary(error):
                raise
            time.sleep(transport.PAUSE_S)
            return None
        return Changes(
            current.revision, tuple(kv.Event(type="put", item=item) for item in current.items), reset=True
        )

    def wait_published(self, key: str, revision: int, *, timeout: float = 60.0) -> kv.Delivery:
        """Wait until every reachable server has stored a change of a published key, but for at most `timeout`
        seconds.
        """
        return key_requests.delivery(self._api, key, revision, timeout, time.monotonic)

    def take(
        self,
        prefix: str,
        process: Callable[[entries.Entry], object],
        *,
        follow: bool = False,
        ttl: float = 30.0,
    ) -> int:
        """Call `process` for each outbox entry under `prefix`, and remove the entry after the call has returned. If
        `process` raises an exception, the entry stays. Return the number of entries when none is left, or continue for
        ever with `follow`.
        """
        transactions.check_key(prefix)
        return entries.take(self._api, prefix, process, ttl, follow=follow)

    # --- leases, locks and elections ----------------------------------------------------------------------------------

    def lease(self, ttl: float = 30.0) -> leases.Lease:
        """Create a lease that is renewed in the background until it is revoked."""
        return leases.Lease(self._api, ttl)

    def lock(self, name: str, *, ttl: float = 30.0, timeout: float | None = None) -> leases.Lock:
        """Return the lock with this name, without acquiring it. Use the lock in a `with` statement to acquire and
        release it.
        """
        return leases.Lock(self._api, name, "", ttl, timeout)

    def campaign(
        self, election: str, value: str | bytes, *, ttl: float = 30.0, timeout: float | None = None
    ) -> leases.Lock:
        """Return a lock for a leader election. The client that holds the lock is the leader, and other clients can
        read its `value` with the method `leader`.
        """
        return leases.Lock(self._api, election, value, ttl, timeout)

    def leader(self, election: str) -> kv.Item | None:
        """Return the key and value of an election's leader, or None if there is no candidate."""
        candidates = self.get_prefix(key_requests.queue_of(election))
        return min(candidates, key=lambda item: item.create_revision, default=None)

    # --- the configuration --------------------------------------------------------------------------------------------

    def status(self) -> base.StatusView:
        """Return the current state of the system. If no coordinator responds, this method raises an error, whereas
        `tiercast status` may show cached data.
        """
        return self._api.call(api_client.Ask(path=f"{api_client.CFG}/status?details=true")).as_(
            base.StatusView
        )

    def apply(
        self,
        *paths: str | os.PathLike[str],
        message: str = "",
        if_revision: int = 0,
        stages: Sequence[str] | str = (),
        steps: int | None = None,
    ) -> base.Applied:
        """Apply the document in these files without asking for confirmation. Use `wait` to follow the rollout.

        If the change needs a migration, the migration normally starts automatically. However, if the migration
        would wait for an offline server or cannot be undone, this method raises `RefusedError`. If you pass
        `steps`, the migration always starts, and pauses after that number of steps.
        """
        source, path = base.Source(files=tuple(map(_file, paths))), f"{api_client.CFG}/apply"
        stages = tuple(stages.split(",") if isinstance(stages, str) and stages else stages)
        request: dict[str, object] = {"source": source, "message": message, "if_revision": if_revision}
        request |= (
            {"stages": stages} if stages else {}
        )  # an older coordinator rejects fields that it does not know
        if steps is not None:
            return self._api.post(path, request | {"steps": steps}).as_(base.Applied)
        try:
            return self._api.post(path, request).as_(base.Applied)
        except errors.RefusedError:
            planned = self._api.post(f"{api_client.CFG}/plan", {"source": source}).as_(base.Planned)
            if not planned.steps:
                raise
        _check_migration(planned)
        request |= {"steps": _ALL_STEPS, "if_revision": if_revision or planned.base.revision}
        return self._api.post(path, request).as_(base.Applied)

    def wait(self, applied: base.Applied, *, timeout: float = 300.0) -> outcome.Outcome:
        """Wait until an applied change has finished or needs an operator, and return its outcome. The wait covers
        all migration steps and rollout stages. If `timeout` seconds pass first, the outcome has the state
        `running`.
        """
        from tiercast import rollouts  # noqa: PLC0415 only this method needs the types of rollouts and migrations

        return rollouts.wait(applied, timeout, self._system, transport.connect, self._add_address)

    def _add_address(self, url: str) -> None:
        """Make a new address of the API the first address that this client tries. A migration that moves the API
        may remove the old addresses.
        """
        system = self._system
        servers = (url, *(server for server in system.servers if server != url))
        self._system = contexts.Context(servers, system.ca, system.token)
        self._api = transport.Transport(transport.connect(self._system), self._retry_s)


def _check_migration(planned: base.Planned) -> None:
    """Raise `RefusedError` if a planned migration would wait for an offline server or cannot be undone. `tiercast
    apply --yes` applies the same rule.
    """
    offline = dict.fromkeys(server for step in planned.steps for server in step.waits_for)
    final = next((step.final for step in planned.steps if step.final), "")
    if offline or final:
        risk = (
            f"would wait for {wording.listing(offline)} (offline)"
            if offline
            else f"cannot be undone: {final}"
        )
        raise errors.RefusedError(
            f"the change was not started, because its {len(planned.steps)}-step migration {risk}",
            hint=f"to start the migration anyway, pass steps={len(planned.steps)}",
        )


def _file(path: str | os.PathLike[str]) -> base.File:
    try:
        return base.File(os.fspath(path), decoding.document(pathlib.Path(path).read_bytes()))
    except OSError as error:
        raise errors.UsageError(f"cannot read {os.fspath(path)}: {error.strerror}") from error
    except decoding.NotTextError as error:
        raise errors.UsageError(f"{os.fspath(path)} is not a text file") from error
