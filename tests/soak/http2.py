"""Fuzzes the HTTP/2 and gRPC server of the etcd port."""

import asyncio  # noqa: TID251 the server is an asyncio protocol
import traceback

from tests.soak import rounds
from tests.support import http2_fuzz

CONVERSATIONS = 2000


def play(seed, _directory):
    try:
        endings = asyncio.run(http2_fuzz.play(seed, CONVERSATIONS))
    except Exception:  # noqa: BLE001 any exception of the server is a violation
        return rounds.Round(seed, 0.0, {}, (traceback.format_exc(limit=-3),))
    return rounds.Round(seed, 0.0, dict(endings))


SUITE = rounds.Suite("random and damaged conversations with the HTTP/2 server of the etcd port", play)
