"""TCP and Unix stream sockets in memory, with the interface of `socket.socket`."""

import collections
import errno
import io
import ipaddress
import os
import socket
import ssl
import stat
import struct

from tests.simulation.linux.kernel import KERNEL
from tests.simulation.linux.network import NETWORK

FIRST_DESCRIPTOR = 1_000_000
OPEN = {}
"""All open sockets, by descriptor."""
SYN_AGAIN_S = (1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0)
TLS_MARK = b"\x16"
"""All that is left of TLS on the command line's connections: the first byte, by which the web role recognises TLS."""
_FIN, _RESET = object(), object()


def _error(number):
    return OSError(number, os.strerror(number))


class End:
    """The kernel's side of a socket, which duplicates of the socket share."""

    def __init__(self, process):
        self.process, self.machine = process, process.machine
        self.users = 0
        self.name = None
        self.peer = None
        self.backlog = None
        self.received = bytearray()
        self.sent_bytes = 0
        self.low_water = 1
        self.error = self.keepalive_s = 0
        self.is_connecting = self.has_ended = self.is_shut = self.is_forgotten = self.omits_tls = False
        self.unsent = collections.deque()
        self.watches = {}
        self.wake = None
        self._arrives_at = 0.0

    def is_readable(self):
        return len(self.received) >= self.low_water or self.has_ended or bool(self.error or self.backlog)

    def is_writable(self):
        return not self.is_connecting

    def changed(self):
        for watch in self.watches.values():
            watch.check()
        if self.wake is not None:
            self.wake()

    def transmit(self, segment):
        if not self.is_forgotten and self.machine.is_on:
            self.unsent.append(segment)
            self.flush()

    def flush(self):
        here, there = self.machine, self.peer.machine
        if not there.is_on or NETWORK.is_blocked(here, there):
            return
        if here.boot_id != self.process.boot_id or not here.is_on:
            self.unsent.clear()
        while self.unsent:
            segment = self.unsent.popleft()
            self._arrives_at = max(self._arrives_at, KERNEL.now + NETWORK.delay_s(here, there))
            if NETWORK.faults and isinstance(segment, bytes):
                self._arrives_at += NETWORK.sending_s(here, there, len(segment))
            self._arrives_at += 1e-9
            KERNEL.after(self._arrives_at - KERNEL.now, self.peer.arrive, segment)

    def arrive(self, segment):
        if not self.users:
            if isinstance(segment, bytes) and self.machine.is_on:
                KERNEL.after(NETWORK.delay_s(self.machine, self.peer.machine), self.peer.arrive, _RESET)
            return
        if segment is _FIN:
            self.has_ended = True
        elif segment is _RESET:
            self.error = errno.ECONNRESET
        else:
            self.received += segment
        self.changed()

    def close(self):
        if self.backlog is not None:
            del NETWORK.listeners[self.machine][self.name]
            for waiting in self.backlog:
                waiting.users = 0
                waiting.transmit(_RESET)
        elif self.peer is not None and not self.is_shut:
            self.transmit(_FIN)

    # --- connecting -----------------------------------------------------------------------------------------------

    def join(self, listener, name):
        accepted = End(listener.process)
        accepted.name, accepted.peer, accepted.users, self.peer = name, self, 1, accepted
        NETWORK.ends += (self, accepted)
        listener.backlog.append(accepted)
        listener.changed()

    def send_syn(self, address, port, attempt=0):
        if not self.users:
            return
        self.machine.dialled.add(address)
        target, seen = NETWORK.find(self.machine, address)
        pair = (self.machine, target)
        if (
            target is not None
            and target.is_on
            and not any(NETWORK.is_blocked(*direction) for direction in (pair, pair[::-1]))
        ):
            KERNEL.after(2 * NETWORK.delay_s(*pair), self._answered, target, (seen, port))
        elif attempt < len(SYN_AGAIN_S):
            KERNEL.after(SYN_AGAIN_S[attempt], self.send_syn, address, port, attempt + 1)
        else:
            self._connected(errno.ETIMEDOUT)

    def _answered(self, target, name):
        listening = NETWORK.listeners.get(target, {})
        listener = listening.get(name) or listening.get(("0.0.0.0", name[1]))
        if (self.machine.name, target.name, name[1]) in NETWORK.rejected:
            listener = None
        if self.users and listener is not None:
            self.join(listener, name)
        self._connected(0 if listener is not None else errno.ECONNREFUSED)

    def _connected(self, error):
        self.is_connecting, self.error = False, error
        self.changed()


class Socket:
    def __init__(self, family=socket.AF_INET, type=socket.SOCK_STREAM, proto=0, *, end=None):  # noqa: A002 as in `socket`
        self.family, self.type, self.proto = family, type, proto
        self.end = end or End(KERNEL.current)
        self.end.users += 1
        self._timeout_s = None
        self.is_marked_as_tls = False
        self._owner = KERNEL.current
        self._descriptor = FIRST_DESCRIPTOR + KERNEL.number()
        OPEN[self._descriptor] = self
        self._owner.at_exit[self._descriptor] = self.close

    def __enter__(self):
        return self

    def __exit__(self, *_problem):
        self.close()

    def close(self):
        if self._descriptor >= 0:
            del OPEN[self._descriptor], self._owner.at_exit[self._descriptor]
            self._descriptor = -1
            self.end.users -= 1
            if not self.end.users:
                self.end.close()

    def dup(self):
        copy = Socket(self.family, self.type, self.proto, end=self.end)
        copy.settimeout(self._timeout_s)
        return copy

    def fileno(self):
        return self._descriptor

    def setblocking(self, blocks):
        self._timeout_s = None if blocks else 0.0

    def settimeout(self, timeout_s):
        self._timeout_s = timeout_s

    def gettimeout(self):
        return self._timeout_s

    def setsockopt(self, level, option, value):
        if (level, option) == (socket.SOL_SOCKET, socket.SO_RCVLOWAT):
            self.end.low_water = value
        elif (level, option) == (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE):
            self.end.keepalive_s = value

    def getsockopt(self, level, option, size=None):
        if (level, option) == (socket.SOL_SOCKET, socket.SO_ERROR):
            return self.end.error
        if (level, option) == (socket.SOL_SOCKET, socket.SO_PEERCRED):
            return struct.pack("iII", self.end.peer.process.pid, os.geteuid(), os.getegid())
        if (level, option) == (socket.IPPROTO_TCP, socket.TCP_INFO):
            round_trip_s = 2 * NETWORK.delay_s(self.end.machine, self.end.peer.machine)
            facts = int(round_trip_s * 1e6), self.end.sent_bytes, self.end.peer.sent_bytes
            return struct.pack("68xI48xQQ", *facts).ljust(size, b"\0")[:size]
        return 0 if size is None else bytes(size)

    def getsockname(self):
        return self.end.name or ("" if self.family == socket.AF_UNIX else ("0.0.0.0", 0))

    def getpeername(self):
        if self.end.peer is None:
            raise _error(errno.ENOTCONN)
        return self.end.peer.name or ""

    # --- listening and connecting ---------------------------------------------------------------------------------

    def bind(self, name):
        machine = self.end.machine
        if self.family == socket.AF_UNIX:
            if os.path.lexists(name):
                raise _error(errno.EADDRINUSE)
            os.mknod(name, stat.S_IFSOCK | 0o600)
            self.end.name = os.fspath(name)
            return
        address, port = name[0] or "0.0.0.0", name[1]
        if address not in {*machine.addresses, "0.0.0.0"} and not address.startswith("127."):
            raise _error(errno.EADDRNOTAVAIL)
        if (address, port) in NETWORK.listeners.get(machine, ()):
            raise _error(errno.EADDRINUSE)
        self.end.name = (address, port or _free_port())

    def listen(self, _backlog=0):
        if self.end.backlog is None:
            listening = NETWORK.listeners.setdefault(self.end.machine, {})
            if self.end.name in listening:
                raise _error(errno.EADDRINUSE)
            self.end.backlog = collections.deque()
            listening[self.end.name] = self.end

    def accept(self):
        self._wait(self.end.is_readable)
        end = self.end.backlog.popleft()
        end.users -= 1
        accepted = Socket(self.family, self.type, self.proto, end=end)
        return accepted, accepted.getpeername()

    def connect(self, name):
        end = self.end
        if self.family == socket.AF_UNIX:
            os.lstat(name)
            listener = NETWORK.listeners.get(end.machine, {}).get(os.fspath(name))
            if listener is None:
                raise _error(errno.ECONNREFUSED)
            end.join(listener, listener.name)
            return
        end.name, end.is_connecting = end.name or (end.machine.addresses[0], _free_port()), True
        end.send_syn(resolve(name[0]), name[1])
        self._wait(end.is_writable)
        if end.error:
            raise _error(end.error)

    def connect_ex(self, name):
        try:
            self.connect(name)
        except socket.gaierror:
            raise
        except OSError as error:
            return error.errno
        return 0

    def do_handshake(self):
        """Do nothing, because the command line's connections omit TLS."""

    def _wait(self, is_ready):
        if self._descriptor < 0:
            raise _error(errno.EBADF)
        if is_ready():
            return
        if self._timeout_s == 0.0:
            raise ssl.SSLWantReadError if self.is_marked_as_tls else _error(errno.EAGAIN)
        self.poll(is_ready, self._timeout_s)

    def poll(self, is_ready, timeout_s):
        end_at = None if timeout_s is None else KERNEL.now + timeout_s
        while not is_ready():
            if end_at is not None and KERNEL.now >= end_at - 1e-9:
                raise TimeoutError("timed out")
            left_s = None if end_at is None else end_at - KERNEL.now
            KERNEL.block(lambda resume: setattr(self.end, "wake", resume), left_s)

    # --- data -----------------------------------------------------------------------------------------------------

    def send(self, data, _flags=0):
        if self._descriptor < 0:
            raise _error(errno.EBADF)
        if self.end.error or self.end.is_shut or self.end.peer is None:
            raise _error(self.end.error or errno.EPIPE)
        if data:
            end = self.end
            end.sent_bytes += len(data)
            NETWORK.carried_bytes[end.machine, end.peer.machine] += len(data)
            end.transmit(bytes(data))
        return len(data)

    sendall = send

    def sendmsg(self, buffers):
        return self.send(b"".join(buffers))

    def recv(self, size, flags=0):
        end = self.end
        if not end.received:
            self._wait(end.is_readable)
            if end.error and not (end.received or end.has_ended):
                raise _error(end.error)
        data = bytes(end.received[:size])
        if not flags or not flags & int(socket.MSG_PEEK):
            del end.received[:size]
        return data

    def recv_into(self, buffer, size=0):
        data = self.recv(size or len(buffer))
        buffer[: len(data)] = data
        return len(data)

    def makefile(self, *_mode):
        return io.BufferedReader(_Reader(self))

    def shutdown(self, how):
        end = self.end
        if end.peer is None:
            raise _error(errno.ENOTCONN)
        if how != socket.SHUT_RD and not end.is_shut:
            end.is_shut = True
            end.transmit(_FIN)
        if how != socket.SHUT_WR:
            end.has_ended = True
            end.changed()


class _Reader(io.RawIOBase):
    """Keeps the connection open until it is closed itself, like the result of `socket.makefile`."""

    def __init__(self, source):
        self._source = source.dup()
        self.readinto = self._source.recv_into

    def readable(self):
        return True

    def close(self):
        self._source.close()
        super().close()


def mark_as_tls(_context, plain, **_options):
    """Take over the connection, as `wrap_socket` does."""
    with plain:
        marked = plain.dup()
    marked.end.omits_tls = marked.is_marked_as_tls = True
    marked.send(TLS_MARK)
    return marked


async def wait(_runtime, connection, timeout_s, *, write=False):
    connection.poll(connection.end.is_writable if write else connection.end.is_readable, timeout_s)


def _free_port():
    return 32768 + KERNEL.number() % 28000


def resolve(host):
    try:
        return str(ipaddress.ip_address(host))
    except ValueError:
        if host not in NETWORK.names:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known") from None
        return NETWORK.names[host]


def getaddrinfo(host, port, *_filters, **_named_filters):
    return [(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", (resolve(host), port))]
