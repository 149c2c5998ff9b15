"""Follows a watch for both clients: as a stream on a direct connection, and otherwise with long polls."""

import math
import time
from collections.abc import Callable

from tiercast import direct, direct_connection, direct_requests, errors, items, operations, transactions, transport
from tiercast.api import kv
from tiercast.connection import api_client

RESUME_S = 120.0  # the coordinator counts the streams of a broken connection for up to 85 s
RESUME_PAUSE_S = 2.0  # so that thousands of refused watches stay below the token's rate limit


class Watch:
    """One watch. Each stream or poll starts after the last revision that the program has received, so no change is lost
    or repeated when the path changes.
    """

    def __init__(
        self,
        key: str,
        revision: int,
        *,
        prefix: bool,
        previous: bool = False,
        on_outage: Callable[[], None] = lambda: None,
    ) -> None:
        transactions.check_key(key)
        self._on_outage = on_outage
        self._key, self._prefix, self._revision, self._previous = key, prefix, revision, previous
        self._stream: tuple[direct_connection.Connection, direct_connection.Exchange] | None = None
        self._disconnected_at = -math.inf
        self._is_on_standby = False
        self._needs_active = False
        """Whether a standby has rejected this watch, for example because only the active coordinator has its keys."""

    def active_stream(self) -> tuple[direct_connection.Connection, direct_connection.Exchange] | None:
        """Return the stream if its connection takes requests for the active coordinator."""
        return self._stream if self._stream and not self._is_on_standby and self._stream[0].is_usable() else None

    async def next(self, api: transport.Transport) -> operations.Changes:
        """Wait for the next batch that has events or is a reset. Temporary errors are retried for ever."""
        while True:
            changes = await self.advance(api)
            if changes is not None and (changes.events or changes.reset):
                return changes

    async def advance(self, api: transport.Transport, wait_s: float = math.inf) -> operations.Changes | None:
        """Wait for one batch, which is empty after a long poll without changes, or if a stream is silent for at most
        `wait_s` seconds. Return None if the watch has been interrupted and will resume.
        """
        try:
            changes = await self._receive(api, wait_s)
        except errors.NoSpaceError:
            if time.monotonic() - self._disconnected_at > RESUME_S:
                raise
            self._on_outage()
            await api.runtime.sleep(RESUME_PAUSE_S)
            return None
        if changes is not None:
            self._revision = changes.revision + 1
        return changes

    def close(self) -> None:
        stream, self._stream = self._stream, None
        if stream is not None:
            stream[0].finish(stream[1])

    async def _receive(self, api: transport.Transport, wait_s: float) -> operations.Changes | None:
        if api.channel is not None:
            with api.channel.using(api.runtime) as is_allowed:
                if is_allowed and self._stream is None:
                    await self._open_stream(api, api.channel)
                if is_allowed and self._stream is not None:
                    return await self._read_stream(api, *self._stream, min(wait_s, api.channel.refresh_if_due()))
        self.close()
        changes = await operations.poll(
            api, self._key, prefix=self._prefix, revision=self._revision, previous=self._previous
        )
        if changes is None:
            self._on_outage()
        return changes

    async def _open_stream(self, api: transport.Transport, channel: direct.Channel) -> None:
        # During an outage, one thread probes the system instead of every watch.
        while (connection := await self._connection(api, channel)) is None:
            if not channel.is_pending(api.runtime):
                return
            self._on_outage()
            await api.pause()
        if self._revision and (
            request := direct_requests.stream(self._key, self._revision, prefix=self._prefix, previous=self._previous)
        ):
            self._stream = connection, connection.start(request)

    async def _connection(
        self, api: transport.Transport, channel: direct.Channel
    ) -> direct_connection.Connection | None:
        """Return a connection to a standby if possible. The first connection to the active coordinator finds them."""
        wait_s = direct.STREAM_WAIT_S if self._revision else direct.CALL_WAIT_S  # a listing needs no stream
        standby = await self._standby(api, wait_s)
        active = None if standby else await channel.connection(api.runtime, wait_s)
        standby = standby or await self._standby(api, wait_s)
        self._is_on_standby = standby is not None
        return standby or active

    async def _standby(self, api: transport.Transport, wait_s: float) -> direct_connection.Connection | None:
        return None if self._needs_active or api.channel is None else await api.channel.standby(api.runtime, wait_s)

    async def _read_stream(
        self,
        api: transport.Transport,
        connection: direct_connection.Connection,
        exchange: direct_connection.Exchange,
        wait_s: float,
    ) -> operations.Changes | None:
        try:
            response = await connection.receive(exchange, wait_s, runtime=api.runtime)
            answer = transport.to_answer(response)
        except TimeoutError:  # a failed connection raises `ConnectionError` instead
            return operations.Changes(self._revision - 1, ())
        except OSError:
            self._disconnected_at = time.monotonic()
            self.close()
            return None
        except errors.TiercastError as error:
            self.close()
            if api_client.code_of(error) in transport.ENDS_CONNECTION:
                connection.retire()
            elif self._is_on_standby and not transport.is_temporary(error):
                self._needs_active = True
                return None
            elif not transport.is_temporary(error):
                raise transport.to_typed_error(error) from None
            await api.pause()
            return None
        if not response.more:
            self.close()
            return None
        return await self._merge(api, [answer, *map(transport.to_answer, connection.receive_backlog(exchange))])

    async def _merge(self, api: transport.Transport, answers: list[api_client.Answer]) -> operations.Changes | None:
        """Return the batches of a stream as one batch, or None if the watch must read the keys again."""
        batches = [answer.as_(kv.Watched) for answer in answers]
        if batches[-1].reset:  # the stream's last batch; after earlier ones, the next stream reports the reset again
            self.close()
            batches.pop()
        if not batches:
            self._revision = 0
            return None
        if not self._is_on_standby and await self._standby(api, 0.0):  # a standby has come back
            self.close()
        events = tuple(event for batch in batches for event in items.name_batch_keys(batch).events)
        types = tuple(event for batch in batches for event in batch.types or ())
        return operations.Changes(batches[-1].revision, events, staged=batches[-1].staged or (), types=types)
