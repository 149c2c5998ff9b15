"""Keeps a key in the store for as long as a program runs, for service discovery.

Invariant: after `end`, every lease to which the key may be attached has been revoked or is no longer renewed.
"""

import logging
import threading
from typing import Self

import msgspec

from tiercast import errors, leases, transactions, transport
from tiercast.api import kv
from tiercast.connection import api_client, key_requests
from tiercast.connection.portable import ownership, runtimes, threads

RETRY_S = 1.0
_LOG = logging.getLogger("tiercast")


class Registration(ownership.Untransferable):
    """A leased key that a background thread writes again whenever its lease is lost or the key is deleted."""

    def __init__(self, api: transport.Transport, key: str, value: str | bytes, ttl_s: float) -> None:
        transactions.check_value_size(value)
        transactions.check_key(key)
        self.key = key
        self._api, self._value, self._ttl_s = api, value, ttl_s
        self._lease: leases.Lease | None = None
        self._next_lease: leases.Lease | None = None
        """The lease of the latest attempt, which may hold the key even if the attempt has failed."""
        self._ended: threading.Event | None = None
        self._owner = ownership.Owner()
        self._thread: threading.Thread | None = None

    @property
    def alive(self) -> bool:
        """Whether the key is registered. The property is false during an outage, and becomes true again afterwards."""
        return self._lease is not None and self._lease.alive

    async def begin(self, runtime: runtimes.Runtime) -> None:
        """Write the key through a runtime. Raises `TiercastError` if this first attempt fails."""
        if self._ended is not None:
            raise errors.UsageError(
                f"this registration of {self.key} has already been used", hint="call `register` again"
            )
        ended = self._ended = threading.Event()
        self._owner = ownership.Owner()
        await self._register(self._api.on(runtime), ended)
        self._thread = threads.start("registration", lambda: self._maintain(ended))
        if self._thread is None:
            _LOG.warning("this process cannot start a thread, so %s is not registered again after an outage", self.key)

    async def end(self, runtime: runtimes.Runtime) -> None:
        """Delete the key through a runtime. If no coordinator responds, a thread keeps trying until the key expires."""
        if self._owner.is_inherited:  # the key belongs to the parent process
            return
        if self._ended is not None:
            self._ended.set()
        for lease in {self._next_lease, self._lease}:
            if lease is not None:
                await lease.end(runtime)
        threads.join_before_fork(self._thread)

    async def _register(self, api: transport.Transport, ended: threading.Event) -> None:
        """Move the key to a new lease. The previous lease may still exist, and simply expires without the key."""
        lease = self._next_lease
        if lease is None or not lease.alive:
            lease = self._next_lease = await leases.Lease.grant(api, self._ttl_s)
        try:
            # `end` sets the event before it reads the leases, so one of the two sides revokes this lease.
            if ended.is_set() or self._owner.is_inherited:
                await lease.end(api.runtime)
                return
            answer = await self._write(api, lease.id)
        except BaseException:
            # The key may have moved although the response was lost, so a revocation would delete it.
            if self._lease is None:
                await lease.end(api.runtime)
            raise
        for response in answer.as_(kv.Done).responses:
            for item in response.items:
                lease.guard(self.key, item.create_revision)
        self._lease = lease

    async def _write(self, api: transport.Transport, lease: int) -> api_client.Answer:
        """Write and read the key. The put is marked, so that it starts no history."""
        path = f"{key_requests.KV}/txn"
        operations = (transactions.Put(self.key, self._value, lease), transactions.Get(self.key))
        plain = transactions.request((), operations, ())
        marked = (msgspec.structs.replace(plain.success[0], registration=True), *plain.success[1:])
        return await api.submit(path, msgspec.structs.replace(plain, success=marked))

    def _maintain(self, ended: threading.Event) -> None:
        api, last_error = self._api.on(runtimes.BLOCKING).once(self._ttl_s), ""
        while self._lease is not None and self._lease.wait_lost() and not ended.is_set():
            if self._owner.is_inherited:  # the threads of gevent survive a fork
                return
            try:
                runtimes.run(self._register(api, ended))
                last_error = ""
            except errors.TiercastError as error:
                if error.code != last_error and not ended.is_set():
                    _LOG.warning("cannot register %s again: %s; retrying", self.key, error.message)
                last_error = error.code
                ended.wait(RETRY_S)

    def __enter__(self) -> Self:
        runtimes.run(self.begin(runtimes.BLOCKING))
        return self

    def __exit__(self, *_: object) -> None:
        runtimes.run(self.end(runtimes.BLOCKING))
