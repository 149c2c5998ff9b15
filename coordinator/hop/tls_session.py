"""One end of a TLS connection without I/O: `ssl.SSLObject` with buffers that all sessions of a thread share.

OpenSSL does all of TLS. Buffers for each connection would be out of the processor's caches whenever a parent comes back
to one of its many children, and would stay as large as the largest frame. Law: the shared buffers are empty whenever a
method returns or raises, so no byte passes from one session to another. They only ever hold what is on the wire; the
beginning of an incomplete record waits inside OpenSSL.
"""

import contextlib
import ssl
import threading

RECORD_BYTES = 16 * 1024  # the most that a record of TLS carries, so one read leaves nothing of it behind


class _Buffers(threading.local):
    def __init__(self) -> None:
        self.incoming, self.outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()


_BUFFERS = _Buffers()


class Session:
    """Only for the thread that created it. After an error it must not be used again."""

    __slots__ = ("_incoming", "_outgoing", "_records", "ended", "established", "tls", "unsent")

    def __init__(self, context: ssl.SSLContext, *, server_side: bool) -> None:
        """No host name is checked: a certificate of a hop names a server id."""
        assert not context.check_hostname
        self._incoming, self._outgoing = _BUFFERS.incoming, _BUFFERS.outgoing
        self.tls = context.wrap_bio(self._incoming, self._outgoing, server_side=server_side)
        """For the peer's certificate; others must not read or write with it."""
        self._records: ssl.SSLObject = getattr(self.tls, "_sslobj", self.tls)
        """The object of C to which `read` and `write` only pass their arguments, where CPython has it."""
        self.established = False
        """The handshake is over."""
        self.ended = False
        """The peer has said that it sends no more."""
        self.unsent = b""
        """What the last `receive` answers, also where it raised: the handshake, or an alert."""

    def receive(self, data: bytes) -> bytes:
        """The plain text that is complete with these bytes of the wire; without any, a client begins its handshake.

        The caller sends `unsent` next. Raises `ssl.SSLError`.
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
        """The bytes for the wire. Raises `ssl.SSLError`."""
        try:
            taken = self._records.write(data)
            while taken < len(data):
                taken += self._records.write(memoryview(data)[taken:])
        finally:
            encrypted = self._outgoing.read()
        return encrypted

    def end(self) -> bytes:
        """The bytes for the wire which say that this end sends no more; it may still receive."""
        try:
            with contextlib.suppress(ssl.SSLError):  # mostly that the peer has not said the same yet
                self.tls.unwrap()
        finally:
            notice = self._outgoing.read()
        return notice
