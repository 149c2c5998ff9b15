"""Implements one end of a TLS connection without doing any I/O. A session is an `ssl.SSLObject` that shares its
buffers with all other sessions of the same thread.

OpenSSL implements all of TLS. The buffers are shared for two reasons. With one pair of buffers per connection, a
parent that cycles through many children would always miss the CPU cache. Each buffer would also stay as large as
the largest frame.

Invariants:

- The shared buffers are empty whenever a method returns or raises, so no byte can leak from one session to another.
- The shared buffers hold only bytes as they are sent on the network. An incomplete TLS record stays inside OpenSSL.
"""

import contextlib
import ssl
import threading

RECORD_BYTES = 16 * 1024  # the maximum payload of a TLS record, so one read consumes a whole record


class _Buffers(threading.local):
    def __init__(self) -> None:
        self.incoming, self.outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()


_BUFFERS = _Buffers()


class Session:
    """A TLS session. Only the thread that created it may use it, and it must not be used again after an error."""

    __slots__ = ("_incoming", "_outgoing", "_records", "ended", "established", "tls", "unsent")

    def __init__(self, context: ssl.SSLContext, *, server_side: bool) -> None:
        """Create a session. Host names are not checked, because the certificates identify servers by id."""
        assert not context.check_hostname
        self._incoming, self._outgoing = _BUFFERS.incoming, _BUFFERS.outgoing
        self.tls = context.wrap_bio(self._incoming, self._outgoing, server_side=server_side)
        """The TLS object, exposed only to get the peer's certificate. Callers must not read or write through it."""
        self._records: ssl.SSLObject = getattr(self.tls, "_sslobj", self.tls)
        """CPython's underlying C object if it is available, which saves a wrapper call on every read and write."""
        self.established = False
        """Whether the handshake is complete."""
        self.ended = False
        """Whether the peer has announced that it will send no more data."""
        self.unsent = b""
        """The handshake data or alert that the last `receive` produced for the peer. It is set even if `receive`
        raised.
        """

    def receive(self, data: bytes) -> bytes:
        """Process bytes from the network, and return the plaintext of all complete TLS records. A client passes
        empty data to start its handshake.

        After each call, the caller must send the bytes in the attribute `unsent` to the peer. Raises `ssl.SSLError`
        if the data is invalid or the handshake fails.
        """
        incoming, records = self._incoming, []
        try:
            incoming.write(data)
            if not self.established:
                self.tls.do_handshake()
                self.established = True
            while incoming.pending:
                record = self._records.read(RECORD_BYTES)
                if not record:
                    self.ended = True
                    break
                records.append(record)
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLZeroReturnError:
            self.ended = True
        finally:
            if incoming.pending:
                incoming.read()
            self.unsent = self._outgoing.read() if self._outgoing.pending else b""
        return b"".join(records)

    def encrypt(self, data: bytes | bytearray | memoryview) -> bytes:
        """Encrypt `data` and return the bytes to send. Raises `ssl.SSLError` if the session has failed."""
        try:
            written_bytes = self._records.write(data)
            while written_bytes < len(data):
                written_bytes += self._records.write(memoryview(data)[written_bytes:])
        finally:
            encrypted = self._outgoing.read()
        return encrypted

    def end(self) -> bytes:
        """Return the TLS close notification to send. The session can still receive data afterwards."""
        try:
            with contextlib.suppress(ssl.SSLError):  # usually means that the peer has not closed its side yet
                self.tls.unwrap()
        finally:
            notice = self._outgoing.read()
        return notice
