"""Which protocol a client speaks is read off its first record; whatever cannot be read is none of gRPC's."""

import ssl

import pytest

from coordinator.api.etcd import client_hello


def hello(*protocols: str) -> bytes:
    """As OpenSSL writes it."""
    context = ssl.create_default_context()
    if protocols:
        context.set_alpn_protocols(list(protocols))
    sent = ssl.MemoryBIO()
    with pytest.raises(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), sent, server_hostname="localhost").do_handshake()
    return sent.read()


@pytest.mark.parametrize("protocols", [("h2",), ("grpc-exp", "h2"), ("h2", "http/1.1"), ("http/1.0",), ()])
def test_the_protocols_that_a_client_offers_are_read(protocols: tuple[str, ...]) -> None:
    record = hello(*protocols)
    assert client_hello.alpn_protocols(record) == tuple(one.encode() for one in protocols)
    assert client_hello.first_record_size(record[:5]) == len(record)


def test_a_record_that_is_cut_anywhere_is_read_without_an_error() -> None:
    record = hello("h2")
    assert {client_hello.alpn_protocols(record[:size]) for size in range(len(record))} == {()}


@pytest.mark.parametrize("head", [b"", b"GET /", b"PRI *", b"\x16\x03\x01"])
def test_what_is_no_tls_has_no_record(head: bytes) -> None:
    assert client_hello.first_record_size(head) == 0
