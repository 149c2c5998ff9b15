"""The blocking client for the coordinator's API. One client may be shared by several threads."""

import os
import pathlib
import time
from collections.abc import Iterator, Sequence

import msgspec

from coordinator import errors
from coordinator.apitypes import base, kv
from coordinator.cli.http import api_client, https, key_requests, selection
from coordinator.host import contexts
from coordinator.support import decoding, wording
from tiercast import leases, outcome, transactions, transport

_ALL_STEPS = -1


class Changes(msgspec.Struct, frozen=True):
    """The changes made by one or more complete transactions, up to `revision`."""

    revision: int
    events: tuple[kv.Event, ...]
    reset: bool = False
    """If set, `events` lists every existing key, and replaces everything that the watcher knew."""


class Client:
    """A client of one system. Every method raises `TiercastError` on failure."""

    def __init__(
        self,
        context: str = "",
        *,
        servers: Sequence[str] | str = (),
        ca: str | os.PathLike[str] = "",
        token: str = "",
        retry: float = 15.0,
    ) -> None:
        """Select the system as the command line does. The arguments take precedence over the environment.

        `ca` is the path of a PEM file. A request is retried for `retry` seconds while no coordinator responds.
        """
        given = {selection.CA: os.fspath(ca), selection.TOKEN: token}
        environment = {**os.environ, **{name: value for name, value in given.items() if value}}
        addresses = servers if isinstance(servers, str) else ",".join(servers)
        self._system, self._retry_s = selection.system(environment, context, addresses), retry
        self._api = transport.Transport(https.HttpsClient(self._system), retry)

    # --- keys ---------------------------------------------------------------------------------------------------------

    def get(self, key: str) -> kv.Item | None:
        """Return a key with its value, or None if it does not exist."""
        return next(iter(self._read(key, prefix=False).items), None)

    def get_prefix(self, prefix: str) -> tuple[kv.Item, ...]:
        """Return all keys with a prefix, in order and as of one revision."""
        return self._read(prefix, prefix=True).items

    def _read(self, key: str, *, prefix: bool) -> kv.Ranged:
        transactions.check_key(key)
        pages = [page for page, _ in key_requests.pages(self._api, {"key": key, "prefix": prefix})]
        return kv.Ranged(
            revision=pages[0].revision, items=tuple(item for page in pages for item in page.items)
        )

    def put(self, key: str, value: str | bytes, *, lease: int = 0) -> int:
        """Set a key, and return the revision of the change."""
        return self.txn(success=[transactions.Put(key, value, lease)]).revision

    def delete(self, key: str, *, prefix: bool = False) -> int:
        """Delete a key or all keys with a prefix, and return the revision of the change."""
        return self.txn(success=[transactions.Delete(key, prefix)]).revision

    def txn(
        self,
        compare: Sequence[transactions.Compare] = (),
        success: Sequence[transactions.Operation] = (),
        failure: Sequence[transactions.Operation] = (),
    ) -> kv.Done:
        """Run `success` atomically if all conditions hold, and `failure` otherwise."""
        request = transactions.request(compare, success, failure)
        return self._api.post(f"{key_requests.KV}/txn", request).as_(kv.Done)

    def watch(self, key: str, *, prefix: bool = False, revision: int = 0) -> Iterator[Changes]:
        """Yield all current keys in one batch that has `reset` set, and then every change. If `revision` is
        given, yield only the changes from that revision on.

        The watch resumes after any outage. If the missed changes are no longer stored, the watch again yields all
        current keys with `reset` set.
        """
        while True:
            changes = self.poll(key, prefix=prefix, revision=revision)
            if changes is not None:
                revision = changes.revision + 1
                if changes.events or changes.reset:
                    yield changes

    def poll(self, key: str, *, prefix: bool = False, revision: int = 0) -> Changes | None:
        """Make a single long-poll request for `watch`. If no coordinator responds, pause and return None."""
        transactions.check_key(key)
        try:
            batch = key_requests.poll(self._api.once(), key, revision, prefix=prefix) if revision else None
            if batch is not None and not batch.reset:
                return Changes(batch.revision, batch.events)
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

    # --- leases, locks and elections ----------------------------------------------------------------------------------

    def lease(self, ttl: float = 30.0) -> leases.Lease:
        """Create a lease that is renewed in the background until it is revoked."""
        return leases.Lease(self._api, ttl)

    def lock(self, name: str, *, ttl: float = 30.0, timeout: float | None = None) -> leases.Lock:
        """Return a lock, which a `with` statement acquires."""
        return leases.Lock(self._api, name, "", ttl, timeout)

    def campaign(
        self, election: str, value: str | bytes, *, ttl: float = 30.0, timeout: float | None = None
    ) -> leases.Lock:
        """Return a lock whose holder is the leader of an election. `leader` shows the holder's `value`."""
        return leases.Lock(self._api, election, value, ttl, timeout)

    def leader(self, election: str) -> kv.Item | None:
        """Return the key and value of an election's leader, or None if there is no candidate."""
        candidates = self.get_prefix(key_requests.queue_of(election))
        return min(candidates, key=lambda item: item.create_revision, default=None)

    # --- the configuration --------------------------------------------------------------------------------------------

    def status(self) -> base.StatusView:
        """Return the state of the system. Unlike the command line, this never returns cached data."""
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

        If the change needs a migration, the migration starts automatically, unless it would wait for an offline
        server or cannot be undone. If `steps` is given, the migration starts in any case, and pauses after that
        many steps.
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
        """Follow a change through its migration steps and stages until it has ended or needs an operator, but for
        at most `timeout` seconds. After a timeout, the returned `state` is still `running`.
        """
        from tiercast import rollouts  # noqa: PLC0415 it imports parts of the command line

        return rollouts.wait(applied, timeout, self._system, https.HttpsClient, self._add_address)

    def _add_address(self, url: str) -> None:
        """Put a new address of the API first in the list of addresses, because a migration may remove the old
        ones.
        """
        system = self._system
        servers = (url, *(server for server in system.servers if server != url))
        self._system = contexts.Context(servers, system.ca, system.token)
        self._api = transport.Transport(https.HttpsClient(self._system), self._retry_s)


def _check_migration(planned: base.Planned) -> None:
    """Raise `RefusedError` for a migration that `tiercast apply --yes` would not start either."""
    offline = dict.fromkeys(server for step in planned.steps for server in step.waits_for)
    final = next((step.final for step in planned.steps if step.final), "")
    if offline or final:
        risk = f"would wait for {wording.listing(offline)}" if offline else f"cannot be undone: {final}"
        raise errors.RefusedError(
            f"the change needs {len(planned.steps)} steps and {risk}",
            hint=f"to start it anyway, pass steps={len(planned.steps)}",
        )


def _file(path: str | os.PathLike[str]) -> base.File:
    try:
        return base.File(os.fspath(path), decoding.document(pathlib.Path(path).read_bytes()))
    except OSError as error:
        raise errors.UsageError(f"cannot read {os.fspath(path)}: {error.strerror}") from error
    except decoding.NotTextError as error:
        raise errors.UsageError(f"{os.fspath(path)} is not a text file") from error
