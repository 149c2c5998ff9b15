"""Translates the puts and gets of a direct connection for `single_keys`, which executes them without a task."""

from collections.abc import Callable
from typing import Final

import msgspec

from coordinator.keys import single_keys
from coordinator.keyspace import key_access
from coordinator.request import context
from coordinator.settings.staged import plain_writes
from coordinator.store import commands
from tiercast import errors
from tiercast.api import frames, kv

_INVALID: Final = (errors.TiercastError, msgspec.DecodeError)
_decode_put: Final = msgspec.json.Decoder(frames.PutBody).decode
_decode_get: Final = msgspec.json.Decoder(frames.GetBody).decode


class Shortcut:
    """The `backend.Shortcut` of the active coordinator."""

    def __init__(self, ctx: context.RequestContext, keys: single_keys.Shortcut) -> None:
        self._ctx, self._keys = ctx, keys

    @property
    def favours_watchers(self) -> bool:
        return self._keys.favours_watchers

    def identify(self) -> object:
        return self._keys.identify()

    def start_get(self, body: bytes, on_finished: Callable[[kv.Ranged | None], None]) -> bool:
        try:
            key = key_access.full_key(_decode_get(body).key.encode())
        except _INVALID:
            return False

        def finish(items: single_keys.Items | None) -> None:  # quoted, so that no request builds the union
            if items is None:
                on_finished(None)
            else:
                revision = self._keys.replica.revision
                on_finished(kv.Ranged(revision=revision, items=tuple(map(key_access.to_api_item, items))))

        self._keys.start_get(key, finish)
        return True

    def start_put(self, body: bytes, on_finished: Callable[[int | None], None]) -> bool:
        try:
            request = _decode_put(body)
            put = commands.Put(key_access.full_key(request.key), request.value, request.lease)
        except _INVALID:
            return False
        if not (put.lease or plain_writes.can_put_at_once(self._ctx, put, unless_used=request.unless_used)):
            return False
        # The session repeats a put whose outcome is unknown, which is safe only with an idempotency key.
        return bool(request.request) and self._keys.start_put(put, request.request, on_finished)
