"""The client's encoding of HTTP requests and decoding of responses."""

import pytest

from tiercast import errors
from tiercast.connection import http_messages

OK = b"HTTP/1.1 200 OK\r\n"
CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n"


def decode(data, step):
    response = http_messages.Response()
    for start in range(0, len(data), step):
        assert not response.is_complete
        response.feed(data[start : start + step])
    if not response.is_complete:
        response.feed(b"")
    return response


@pytest.mark.parametrize("step", [1, 3, 1000])
@pytest.mark.parametrize(
    ("data", "body", "is_kept"),
    [
        (OK + b"content-LENGTH: 5\r\n\r\nhe\r\no", b"he\r\no", True),
        (OK + b"Content-Length: 0\r\n\r\n", b"", True),
        (b"HTTP/1.1 100 Continue\r\n\r\n" + OK + b"Content-Length: 1\r\n\r\na", b"a", True),
        (b"HTTP/1.1 204 No Content\r\n\r\n", b"", True),
        (CHUNKED + b"2;x=y\r\n\r\n\r\nA\r\n0123456789\r\n0\r\nTrailer: 1\r\n\r\n", b"\r\n0123456789", True),
        (OK + b"Connection: close\r\nContent-Length: 1\r\n\r\na", b"a", False),
        (b"HTTP/1.0 200 OK\nContent-Length: 1\n\na", b"a", False),
        (OK + b"\r\nuntil the end", b"until the end", False),
    ],
)
def test_a_response_is_decoded_however_it_is_split(data, body, is_kept, step):
    response = decode(data, step)
    assert (response.is_complete, response.body, response.keeps_connection) == (True, body, is_kept)


def test_a_connection_with_bytes_after_the_response_is_not_kept():
    assert not decode(OK + b"Content-Length: 1\r\n\r\nab", 1000).keeps_connection


@pytest.mark.parametrize("data", [b"", OK, OK + b"Content-Length: 2\r\n\r\na", CHUNKED + b"1\r\na\r\n"])
def test_a_truncated_response_is_an_error(data):
    with pytest.raises(ConnectionResetError):
        decode(data, 1000)


@pytest.mark.parametrize(
    "data",
    [
        b"SSH-2.0-OpenSSH\r\n",
        OK + b"Content-Length: -1\r\n\r\n",
        CHUNKED + b"-1\r\n",
        OK + b"x" * http_messages.HEAD_BYTES,
        CHUNKED + b"1" * http_messages.HEAD_BYTES,
    ],
    ids=["other protocol", "length", "chunk size", "endless head", "endless chunk size"],
)
def test_a_malformed_response_is_rejected(data):
    with pytest.raises(http_messages.NotHttpError):
        decode(data, 1000)


@pytest.mark.parametrize(("target", "value"), [("/a b", ""), ("/a\r\nX: 1", ""), ("/a", "1\r\nX: 1")])
def test_a_name_or_header_cannot_add_lines_to_a_request(target, value):
    with pytest.raises(errors.UsageError):
        http_messages.request("GET", target, {"Name": value}, b"")
