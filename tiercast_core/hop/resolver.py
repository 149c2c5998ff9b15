"""Connects to a server by its address or by its public name, directly or through the server's HTTP proxy.

A name is resolved again for every connection attempt, so that a change in DNS takes effect. An address is remembered
only after a verified TLS handshake, because routers and captive portals give wrong answers during an outage. The
remembered addresses are tried after those of the answer, and are kept on disk for a restart during a DNS outage.

A handshake proves only that an address leads to some server of the system, and an outdated answer may lead to another
one. While DNS does not respond, the known addresses therefore take turns, and none of them is forgotten.
"""

import asyncio
import contextlib
import contextvars
import functools
import itertools
import pathlib
import socket
import weakref
from collections.abc import Iterator

from tiercast import errors
from tiercast.common import endpoints, redaction
from tiercast.connection import http_proxy
from tiercast_core.host import disk, logs, proxy_setting
from tiercast_core.support import tcp

DIRECTORY = "hosts"
NAMES = 64  # the most answers that are kept, because an unsigned referral can contain any name
LOOKUP_S = 1.0  # then the known addresses are used, so that the attempt ends within limits.DIAL_TIMEOUT_S
STAGGER_S = 0.25  # between overlapping attempts, as RFC 8305 recommends
FALLBACK_S = 1.0  # before a route that is probably outdated, so that it does not win on a slow line
_PROXY = "the proxy"
"""Stands for the proxy among the addresses of a host."""

_LOG = logs.Log("hop")


class Resolver:
    """The routes to the hosts that one process connects to."""

    def __init__(self, directory: pathlib.Path | None = None) -> None:
        self._directory = directory
        self._answers: dict[str, tuple[str, ...]] = {}
        """The latest answer for each name, which may be wrong."""
        self._current: set[str] = set()
        """The names whose latest lookup has finished with an answer."""
        self._last_connected: dict[tuple[str, int], str] = {}
        """For each name and port, the address that accepted the previous connection."""
        self._verified: dict[str, tuple[str, ...]] = {}
        self._suspects: dict[str, tuple[str, ...]] = {}
        """For each host, the routes that have accepted a connection and then failed the handshake, oldest first."""
        self._lookups: dict[str, asyncio.Task[tuple[str, ...] | OSError]] = {}
        self._routes: weakref.WeakKeyDictionary[socket.socket, tuple[str, str]] = weakref.WeakKeyDictionary()

    async def connect(self, host: str, port: int, local_address: str | None = None) -> socket.socket:
        """Return a socket that is connected to a host. The caller sets the timeout. Raises `OSError` on failure."""
        proxy = None if self._directory is None else proxy_setting.load(self._directory.parent)
        if proxy is None:
            return await self._connect_directly(host, port, local_address)
        attempts = [
            functools.partial(self._connect_directly, host, port, local_address),
            functools.partial(self._tunnel, proxy, host, port, local_address),
        ]
        # A firewall may accept a direct connection and then block it.
        if self._suspects.get(host, (_PROXY,))[-1] != _PROXY:
            return (await tcp.race_connections([(FALLBACK_S, attempt) for attempt in reversed(attempts)]))[1]
        return (await tcp.race_connections([(STAGGER_S, attempt) for attempt in attempts]))[1]

    async def _connect_directly(self, host: str, port: int, local_address: str | None) -> socket.socket:
        if endpoints.is_address(host):
            address, connected = host, await tcp.connect(host, port, local_address)
        else:
            addresses = await self.addresses(host, after=self._last_connected.get((host, port), ""))
            likely = set(self._answers.get(host, addresses)).difference(self._suspects.get(host, ()))
            index, connected = await tcp.race_connections(
                [
                    (
                        STAGGER_S if one in likely else FALLBACK_S,
                        functools.partial(tcp.connect, one, port, local_address),
                    )
                    for one in addresses
                ]
            )
            address = addresses[index]
            if (host, port) not in self._last_connected and len(self._last_connected) >= NAMES:
                del self._last_connected[next(iter(self._last_connected))]
            self._last_connected[host, port] = address
        self._routes[connected] = (host, address)
        return connected

    async def _tunnel(self, proxy: http_proxy.Proxy, host: str, port: int, local_address: str | None) -> socket.socket:
        loop, response = asyncio.get_running_loop(), http_proxy.Response()
        try:
            with contextlib.ExitStack() as on_failure:
                connected = on_failure.enter_context(await tcp.connect(*proxy.address, local_address))
                await loop.sock_sendall(connected, proxy.request(http_proxy.format_target(host, port)))
                while not response.feed(await loop.sock_recv(connected, http_proxy.RESPONSE_BYTES)):
                    pass
                on_failure.pop_all()
        except OSError as error:
            raise http_proxy.ProxyError(f"{proxy.label} failed: {redaction.reason(error)}") from error
        self._routes[connected] = (host, _PROXY)
        return connected

    @contextlib.contextmanager
    def handshake(self, connected: socket.socket) -> Iterator[None]:
        """Note whether the handshake in the block verifies the peer of a socket that `connect` has returned."""
        host, route = self._routes.pop(connected)
        others = tuple(one for one in self._suspects.pop(host, ()) if one != route)
        try:
            yield
        except BaseException:
            others = (*others, route)
            raise
        finally:
            if others and len(self._suspects) < NAMES:
                self._suspects[host] = others[-NAMES:]
        if route not in {host, _PROXY}:
            self._remember_verified_address(host, route)

    async def addresses(self, name: str, *, after: str = "") -> tuple[str, ...]:
        """Return the addresses of a name in the order in which to try them. Without a current answer, the order
        continues behind the address `after`. Raises `OSError` if the lookup fails and no address is known.

        A slow lookup continues in the background, and its answer serves the next attempt.
        """
        lookup = self._lookups.get(name)
        if lookup is None or lookup.done():  # a DNS server that is down then blocks only one thread per name
            self._lookups = {other: one for other, one in self._lookups.items() if not one.done()}
            self._current.discard(name)
            lookup = self._lookups[name] = asyncio.ensure_future(self._look_up(name))
        earlier, verified = self._answers.get(name, ()), self._last_good(name)
        await asyncio.wait((lookup,), timeout=LOOKUP_S if earlier or verified else None)
        answer = lookup.result() if lookup.done() else earlier
        if isinstance(answer, OSError) and not earlier and not verified:
            raise answer
        known = list(dict.fromkeys((*verified, *earlier) if isinstance(answer, OSError) else (*answer, *verified)))
        if name not in self._current and after in known:
            first = known.index(after) + 1
            known = known[first:] + known[:first]
        suspects = self._suspects.get(name, ())
        return tuple(sorted(known, key=lambda one: suspects.index(one) if one in suspects else -1))

    async def _look_up(self, name: str) -> tuple[str, ...] | OSError:
        try:
            found = await asyncio.get_running_loop().getaddrinfo(name, None, type=socket.SOCK_STREAM)
        except UnicodeError:
            return OSError("the host name is invalid")
        except OSError as error:
            _LOG.debug("cannot resolve a name", name=name, reason=redaction.reason(error))
            return error
        # The families take turns, because an IPv6 route often leads nowhere.
        families = [[str(one[4][0]) for one in found if (one[0] == found[0][0]) == first] for first in (True, False)]
        addresses = tuple(dict.fromkeys(filter(None, itertools.chain(*itertools.zip_longest(*families)))))
        if name in self._answers or len(self._answers) < NAMES:
            self._answers[name] = addresses
            self._current.add(name)
            if (verified := self._last_good(name)) and verified[0] in addresses:  # the handshake may have come first
                self._remember_verified_address(name, verified[0])
        return addresses

    def _remember_verified_address(self, name: str, address: str) -> None:
        """Add a verified address. If the current answer has that address, drop the addresses that it lacks."""
        old, answer = self._last_good(name), self._answers[name] if name in self._current else ()
        new = (address, *(one for one in old if one != address and (one in answer or address not in answer)))
        if name in self._verified or len(self._verified) < NAMES:
            self._verified[name] = new
        if set(new) != set(old) and self._directory is not None:
            _save(self._directory, name, new)

    def _last_good(self, name: str) -> tuple[str, ...]:
        """Return the verified addresses. The file comes first, because another process may have newer ones."""
        if self._directory is not None and endpoints.is_host(name):
            with contextlib.suppress(OSError, UnicodeError):
                lines = (self._directory / name).read_text(encoding="ascii").split()
                if lines and all(map(endpoints.is_address, lines)):
                    return tuple(lines)
        return self._verified.get(name, ())


def _save(directory: pathlib.Path, name: str, addresses: tuple[str, ...]) -> None:
    with contextlib.suppress(OSError, errors.TiercastError):  # the addresses stay in memory
        if (directory / name).exists() or len(list(directory.glob("*"))) < NAMES:
            disk.DirectoryDisk(directory).write(name, "\n".join(addresses).encode())


_OF_PROCESS = contextvars.ContextVar[Resolver]("resolver")


def use_server_directory(server_directory: pathlib.Path) -> None:
    """Make this process keep its addresses in a server's directory, and use that server's proxy. Call this before
    the event loop starts.
    """
    _OF_PROCESS.set(Resolver(server_directory / DIRECTORY))


async def connect(host: str, port: int, local_address: str | None = None) -> socket.socket:
    """Return a socket that is connected to an address or a name. The caller sets the timeout, and performs the TLS
    handshake inside `handshake`. Raises `OSError` on failure.
    """
    return await (_OF_PROCESS.get(None) or Resolver()).connect(host, port, local_address)


def last_verified(host: str) -> str:
    """Return the address at which a name last led to a server of the system, or else the host itself."""
    own = _OF_PROCESS.get(None)
    return host if own is None or endpoints.is_address(host) else (*own._last_good(host), host)[0]  # noqa: SLF001 same module


def track_handshake(connected: socket.socket) -> contextlib.AbstractContextManager[None]:
    """Return the context for the TLS handshake on a socket from `connect`. The block must fail unless it has verified
    the peer.
    """
    own = _OF_PROCESS.get(None)
    return contextlib.nullcontext() if own is None else own.handshake(connected)
