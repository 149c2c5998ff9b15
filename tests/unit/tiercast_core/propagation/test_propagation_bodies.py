"""Which encoding of a document a parent sends to a child."""

import base64
import random

import pytest

from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation.protocol import events, messages, wire
from tiercast_core.propagation.transfer import chunks, encoding


def body(seed: int, size: int) -> bytes:
    return random.Random(seed).randbytes(size)


def touched(old: bytes) -> bytes:
    return old[:100] + b"another" + old[107:]


def shelved(*held: bytes) -> encoding.BodyCache:
    bodies = encoding.BodyCache()
    for one in held:
        bodies.add(encoding.digest_of(one), one)
    return bodies


def whole(bodies: encoding.BodyCache, wanted: bytes, base: bytes) -> messages.Chunk:
    chunk = bodies.chunk(encoding.digest_of(wanted), encoding.digest_of(base), 0)
    assert chunk is not None
    return chunk


def came(chunk: messages.Chunk, base: bytes) -> encoding.Assembly:
    assembly = encoding.Assembly(chunk.digest, chunk.size)
    assert assembly.add(chunk, base if chunk.base else None) is not None
    return assembly


def test_a_small_body_is_sent_uncompressed() -> None:
    small = b'{"a": 1}' * 20
    chunk = whole(shelved(small), small, b"")
    assert chunk.data == small
    assert came(chunk, b"").frame == b""


def test_a_delta_is_used_where_it_saves_three_quarters() -> None:
    old, new = body(1, 20_000), body(2, 20_000)
    near = touched(old)
    assert whole(shelved(old, near), near, old).base == encoding.digest_of(old)
    assert whole(shelved(old, new), new, old).base == ""


def test_a_relay_forwards_the_encoding_that_it_received() -> None:
    old = body(1, 20_000)
    new = touched(old)
    chunk = whole(shelved(old, new), new, old)
    relay = shelved(old, new)
    relay.cache_encoding(came(chunk, old), encoding.digest_of(old))
    assert whole(relay, new, old).data == chunk.data


def test_a_relay_that_received_the_full_body_sends_the_full_body() -> None:
    old = body(1, 20_000)
    new = touched(old)
    chunk = whole(shelved(new), new, b"")
    relay = shelved(old, new)
    relay.cache_encoding(came(chunk, b""), encoding.digest_of(old))
    assert whole(relay, new, old).base == ""


def test_a_delta_against_another_base_does_not_decide_the_encoding_for_the_relays_own_base() -> None:
    older, old = body(3, 20_000), body(1, 20_000)
    new = touched(older)
    chunk = whole(shelved(older, new), new, older)
    relay = shelved(older, old, new)
    relay.cache_encoding(came(chunk, older), encoding.digest_of(old))
    assert whole(relay, new, old).base == ""
    assert whole(relay, new, older).base == encoding.digest_of(older)


def test_an_unknown_base_from_a_child_leaves_nothing_in_the_cache() -> None:
    new = body(1, 5_000)
    bodies = shelved(new)
    for number in range(100):
        assert bodies.chunk(encoding.digest_of(new), f"{number:064d}", 0) is not None
    assert not bodies._chosen
    bodies.retain(frozenset[names.Digest]())
    assert bodies.chunk(encoding.digest_of(new), "", 0) is None


def text(size: int) -> bytes:
    """Random text, of which compression saves a fifth."""
    return base64.b85encode(body(4, size))[:size]


@pytest.mark.parametrize(
    ("sent", "local", "uncompressed"),
    [
        (text(100_000), True, True),
        (text(100_000), False, False),
        (b"a document that repeats itself " * 4000, True, False),
    ],
)
def test_compression_that_saves_little_is_left_out_within_a_machine(
    sent: bytes, local: bool, uncompressed: bool
) -> None:
    chunk = shelved(sent).chunk(encoding.digest_of(sent), "", 0, local=local)
    assert chunk is not None
    assert (chunk.total == len(sent)) is uncompressed
    assert (chunk.data == sent) is uncompressed
    came(chunk, b"")


def test_a_body_that_fits_an_offer_over_a_network_also_fits_within_a_machine() -> None:
    large, small = text(limits.INLINE_BYTES + 1), text(limits.INLINE_BYTES)
    bodies = shelved(large, small)
    for sent in (large, small):
        chunk = bodies.inline(encoding.digest_of(sent), "", local=True)
        assert chunk is not None
        came(chunk, b"")


def test_a_chunk_is_encoded_once_for_all_children_that_pull_it() -> None:
    sent = text(2 * limits.CHUNK_BYTES)
    digest = encoding.digest_of(sent)
    pieces = chunks.ChunkQueue(shelved(sent))
    outputs: list[events.Send] = []
    for offset in (0, limits.CHUNK_BYTES):
        for number in range(1, 4):
            link = names.LinkId(number)
            outputs += pieces.on_pull(link, messages.Pull(digest, "", offset), 0.0, local=number != 3)
            outputs += pieces.on_drained(link, 0.0)
    assert [one.links for one in outputs] == [(1,), (2,), (3,)] * 2
    assert all(one.encoded == wire.encode(one.frame) for one in outputs)
    assert outputs[0].encoded is outputs[1].encoded
    assert outputs[0].encoded != outputs[2].encoded
    assert outputs[3].frame is outputs[4].frame
