"""Connects to a server by its address or by its public name.

A name is resolved again for every connection attempt, so that a change in DNS takes effect. If the lookup fails or
is slow, the last good answer is used. That answer is also kept on disk, so a server that restarts during a DNS outage
still finds its parents.
"""

import asyncio
import contextlib
import contextvars
import pathlib
import socket

from coordinator import errors
from coordinator.host import disk, logs
from coordinator.support import endpoints, redaction, tcp

DIRECTORY = "hosts"
NAMES = 64  # the most answers that are kept, because an unsigned referral can contain any name
LOOKUP_S = 1.0  # then the last good answer is used, so that the attempt ends within limits.DIAL_TIMEOUT_S

_LOG = logs.Log("hop")


class Resolver:
    """The answers for the names that one process connects to."""

    def __init__(self, directory: pathlib.Path | None = None) -> None:
        self._directory = directory
        self._answers: dict[str, tuple[str, ...]] = {}
        self._lookups: dict[str, asyncio.Task[tuple[str, ...] | OSError]] = {}

    async def addresses(self, name: str) -> tuple[str, ...]:
        """Return the addresses of a name. Raises `OSError` if the lookup fails and no earlier answer is known.

        A slow lookup continues in the background, and its answer serves the next attempt.
        """
        lookup = self._lookups.get(name)
        if lookup is None or lookup.done():  # a DNS server that is down then blocks only one thread per name
            self._lookups = {other: one for other, one in self._lookups.items() if not one.done()}
            lookup = self._lookups[name] = asyncio.ensure_future(self._look_up(name))
        known = self._last_good(name)
        await asyncio.wait((lookup,), timeout=LOOKUP_S if known else None)
        answer = lookup.result() if lookup.done() else known
        if isinstance(answer, OSError) and not known:
            raise answer
        return known if isinstance(answer, OSError) else answer

    async def _look_up(self, name: str) -> tuple[str, ...] | OSError:
        try:
            found = await asyncio.get_running_loop().getaddrinfo(name, None, type=socket.SOCK_STREAM)
        except UnicodeError:
            return OSError("the host name is invalid")
        except OSError as error:
            _LOG.debug("cannot resolve a name", name=name, reason=redaction.reason(error))
            return error
        addresses = tuple(dict.fromkeys(str(entry[4][0]) for entry in found))
        has_changed = set(addresses) != set(self._last_good(name))
        if name in self._answers or len(self._answers) < NAMES:
            self._answers[name] = addresses
        if has_changed and self._directory is not None:
            await asyncio.to_thread(_save, self._directory, name, addresses)
        return addresses

    def _last_good(self, name: str) -> tuple[str, ...]:
        """Return the last answer. The file comes first, because another process of this server may have a newer one."""
        if self._directory is not None and endpoints.is_host(name):
            with contextlib.suppress(OSError, UnicodeError):
                lines = (self._directory / name).read_text(encoding="ascii").split()
                if lines and all(map(endpoints.is_address, lines)):
                    return tuple(lines)
        return self._answers.get(name, ())


def _save(directory: pathlib.Path, name: str, addresses: tuple[str, ...]) -> None:
    with contextlib.suppress(OSError, errors.TiercastError):  # the answer stays in memory
        if (directory / name).exists() or len(list(directory.glob("*"))) < NAMES:
            disk.DirectoryDisk(directory).write(name, "\n".join(addresses).encode())


_OF_PROCESS = contextvars.ContextVar[Resolver]("resolver")


def keep_answers(server_directory: pathlib.Path) -> None:
    """Make this process keep its answers in a server's directory. Call this before the event loop starts."""
    _OF_PROCESS.set(Resolver(server_directory / DIRECTORY))


async def connect(host: str, port: int, local_address: str | None = None) -> socket.socket:
    """Return a socket that is connected to an address or a name. The caller sets the timeout. Raises `OSError` on
    failure.
    """
    if endpoints.is_address(host):
        return await tcp.connect(host, port, local_address)
    *others, last = await (_OF_PROCESS.get(None) or Resolver()).addresses(host)
    for address in others:
        with contextlib.suppress(OSError):  # includes the timeout: an IPv6 route often leads nowhere
            async with asyncio.timeout(tcp.FIRST_S):
                return await tcp.connect(address, port, local_address)
    return await tcp.connect(last, port, local_address)
