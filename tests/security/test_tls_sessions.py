"""Sessions of TLS share their buffers, and nothing that one of them receives or sends reaches another."""

import concurrent.futures
import functools
import ssl

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tiercast_core import names
from tiercast_core.hop import tls_session
from tiercast_core.trust import authority, tls

RECORD = tls_session.RECORD_BYTES


@functools.cache
def contexts(cluster="c1"):
    keys = authority.create_authority(names.ClusterId(cluster), 1e9)
    identity = authority.create_identity(keys, names.ServerId("s1"), 1e9)
    return tls.client_context(identity), tls.server_context(identity)


class Pair:
    """A client and a server, with the bytes that are on their way to each."""

    def __init__(self, client=None):
        self.ends = (
            tls_session.Session(client or contexts()[0], server_side=False),
            tls_session.Session(contexts()[1], server_side=True),
        )
        self.wire, self.sent, self.got = [b"", b""], [b"", b""], [b"", b""]
        self.deliver(0)

    def deliver(self, to, size=1 << 30):
        data, self.wire[to] = self.wire[to][:size], self.wire[to][size:]
        self.got[to] += self.ends[to].receive(data)
        self.wire[1 - to] += self.ends[to].unsent

    def send(self, to, data):
        self.sent[to] += data
        self.wire[to] += self.ends[1 - to].encrypt(data)

    def settled(self):
        while any(self.wire):
            self.deliver(0)
            self.deliver(1)
        return self


def noise_for_a_handshake():
    with pytest.raises(ssl.SSLError):
        tls_session.Session(contexts()[1], server_side=True).receive(b"GET / HTTP/1.1\r\n" * 99)


def altered_record():
    pair = Pair().settled()
    pair.send(1, bytes(3 * RECORD))
    pair.wire[1] = pair.wire[1][:9] + bytes([pair.wire[1][9] ^ 1]) + pair.wire[1][10:]
    with pytest.raises(ssl.SSLError):
        pair.deliver(1)
    assert pair.ends[1].unsent, "an alert"


def data_behind_the_end():
    pair = Pair().settled()
    pair.send(1, b"last")
    pair.wire[1] += pair.ends[0].end() + b"more"
    pair.deliver(1)
    assert (pair.got[1], pair.ends[1].ended) == (b"last", True)


def foreign_certificate():
    with pytest.raises(ssl.SSLCertVerificationError):
        Pair(contexts("c2")[0]).settled()


def no_certificate():
    with pytest.raises(ssl.SSLError, match="certificate"):
        Pair(tls.join_client_context()).settled()


def abandoned_handshake():
    Pair().deliver(1)


FAULTS = (
    noise_for_a_handshake, altered_record, data_behind_the_end, foreign_certificate, no_certificate,
    abandoned_handshake,
)  # fmt: skip
SIZE = st.sampled_from((1, 4, 5, 6, 100, 2000, RECORD - 1, RECORD, RECORD + 1, RECORD + 22, 5 * RECORD))


@given(st.lists(st.tuples(st.integers(0, 2), st.integers(0, 1), SIZE, SIZE), max_size=30))
def test_each_session_gets_exactly_its_own_bytes_however_they_are_cut_and_interleaved(steps):
    pairs = [Pair().settled(), Pair(), Pair()]
    for number, (which, to, size, cut) in enumerate(steps):
        pair = pairs[which]
        if pair.ends[1 - to].established:
            pair.send(to, bytes([number]) * size)
        pair.deliver(to, cut)
    for pair in pairs:
        assert pair.settled().got == pair.sent
        assert all(end.established for end in pair.ends)


@pytest.mark.parametrize("fault", FAULTS)
def test_a_session_that_fails_affects_neither_a_handshake_nor_a_record_of_another(fault):
    greeting, talking = Pair(), Pair().settled()
    greeting.deliver(1)
    talking.send(0, b"in two parts")
    talking.deliver(0, 11)
    fault()
    talking.send(1, b"back")
    assert talking.settled().got == [b"in two parts", b"back"]
    assert all(end.established for end in greeting.settled().ends)


def test_a_session_that_has_ended_reads_until_its_peer_ends():
    pair = Pair().settled()
    pair.send(0, b"under way")
    pair.deliver(0, 7)
    pair.wire[1] += pair.ends[0].end()
    assert [end.ended for end in pair.settled().ends] == [False, True]
    pair.wire[0] += pair.ends[1].end()
    assert (pair.settled().got[0], pair.ends[0].ended) == (b"under way", True)


def test_threads_do_not_share_buffers():
    """OpenSSL runs without the interpreter's lock."""

    def exchange(number):
        pair = Pair().settled()
        for _ in range(100):
            pair.send(0, bytes([number]) * RECORD)
            pair.deliver(0)
        return pair.got == pair.sent

    contexts()
    with concurrent.futures.ThreadPoolExecutor(4) as threads:
        assert all(threads.map(exchange, range(4)))
