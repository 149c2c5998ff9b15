"""Keeps the addresses of one system, and the order in which a client tries them.

- The user's own addresses come first, and are never removed.
- The learned addresses are those that a verified web role announced last. If the addresses come from a context, they
  are kept in the `address_cache`. A client never writes the contexts file.
- An address that has failed is tried last, and a learned one that has never worked comes after all others.
- Once a client has reached the address to which the API is moving, all clients of the process that were given the same
  addresses and CA turn to it, because the move waits until the old address is unused.
"""

import contextlib
import math
import os
import pathlib
import stat
from collections.abc import Iterable

import msgspec

from tiercast import errors
from tiercast.common import clock as clocks
from tiercast.common import endpoints, limits
from tiercast.connection import address_cache, contexts

LEARNED = 32  # bounds the time that a request can spend on addresses that the user has not chosen
RETURN_S = 300.0
"""How long a client prefers a learned address to an own address that has failed. An attempt can cost seconds."""

Server = tuple[str, int]

_moves: dict[tuple[str, tuple[str, ...]], Server] = {}
"""The verified address to which the API has last moved, by a context's CA and own addresses."""


def parse(server: str) -> Server:
    """Return the host and port of a system's URL. Raises `UsageError` if the URL is invalid."""
    scheme, hosts, rest = endpoints.split_url(server if "://" in server else f"https://{server}")
    endpoint = endpoints.parse(hosts, limits.PORT_WS)
    if scheme != "https" or endpoint is None or rest.strip("/"):
        raise errors.UsageError(
            f"{endpoints.redact_url(server)} is not a valid address of a system",
            hint="write the address in the form https://host:8443",
        )
    return endpoint.host.lower(), endpoint.port


def explain_port(urls: Iterable[str]) -> str:
    """Return an addition to an error's message if one of these URLs has no port, for which a browser would use 443.
    It is no hint, because a Python program's traceback shows only the message.
    """
    for url in urls:
        host, port = parse(url)
        if not url.rstrip("/ ").endswith(f":{port}") and port == limits.PORT_WS:
            return f"; an address without a port means port {port}, so use {_to_url((host, 443))} for a load balancer"
    return ""


def parse_valid(urls: Iterable[str]) -> list[Server]:
    """Return the distinct hosts and ports of those URLs that are valid."""
    result: dict[Server, None] = {}
    for url in urls:
        with contextlib.suppress(errors.UsageError):
            result[parse(url.strip())] = None
    return list(result)


def with_moved(context: contexts.Context, url: str, announced: str) -> contexts.Context:
    """Return the context with the address to which the API is moving. `announced` is the last announcement of a web
    role, which is empty if the system is too old for one.

    If the context begins with the address of a web role, the move may retire that address, so the new one comes first.
    Any other address, such as a proxy's, stays first.
    """
    own, learned = context.own_servers, [one for one in context.learned_servers if one != url]
    if announced and parse(own[0]) not in parse_valid(announced.split(",")):
        return context if url in context.servers else context.with_servers(own, (url, *learned))
    return context.with_servers((url, *(one for one in own if one != url)), learned)


def with_cached(place: pathlib.Path, name: str, stored: contexts.Context) -> contexts.Context:
    """Return the context `name` of the contexts file at `place`, with the addresses that were learned last."""
    cached = address_cache.read(place, name, stored)
    is_usable = cached is not None and len(parse_valid(cached)) == len(cached)
    return stored.with_servers(stored.own_servers, cached or ()) if is_usable else stored


def save_in_context(context: contexts.StoredContext, announced: str) -> str:
    """Save the learned addresses in the contexts file, which users copy to other machines. `announced` is the last
    announcement of a web role, if there was one. Return why the addresses were not saved, or an empty string.
    """

    def updated(known: contexts.Contexts) -> contexts.Contexts:
        stored = known.contexts.get(context.name)
        # The command may have followed a move of the API, which adds an own address.
        if stored is None or stored.ca != context.ca or not set(context.own_servers) <= set(stored.own_servers):
            return known
        addresses = KnownAddresses(with_cached(context.place, context.name, stored), clocks.SystemClock())
        addresses.learn(announced)
        current = stored.with_servers(stored.own_servers, addresses.learned_urls)
        return msgspec.structs.replace(known, contexts={**known.contexts, context.name: current})

    try:
        if updated(known := contexts.read(context.place)) != known:
            if not _is_own_file(context.place) or not context.place.stat().st_mode & stat.S_IWUSR:
                return f"{context.place} is read-only or belongs to another user"
            contexts.change(context.place, updated)
    except (errors.UsageError, errors.InUseError, OSError):
        return f"{context.place} cannot be updated"
    return ""


def _find_stored(context: contexts.StoredContext, known: contexts.Contexts) -> contexts.Context | None:
    """Return a context as its file has it, unless the user has pointed it to another system or other addresses."""
    stored = known.contexts.get(context.name)
    return stored if stored and (stored.ca, stored.own_servers) == (context.ca, context.own_servers) else None


def _is_own_file(place: pathlib.Path) -> bool:
    return not hasattr(os, "geteuid") or place.stat().st_uid == os.geteuid()


class KnownAddresses:
    """The addresses of one client. Threads may share an instance."""

    def __init__(self, context: contexts.Context, clock: clocks.Clock) -> None:
        self._context, self._clock = context, clock
        self._own = list(dict.fromkeys(map(parse, context.own_servers)))
        self._learned = self._without_own(context.learned_servers)
        self._failed_at: dict[Server, float] = {}
        self._worked: set[Server] = set()
        self._system = context.ca, tuple(context.own_servers)
        self.successor: Server | None = None
        """The address to which the API has last moved, once this process has reached it."""
        self._moved_at = -math.inf
        self._announced_move: Server | None = None
        self.port_note = explain_port(context.own_servers)
        self.announced = ""
        """The last announcement of a web role."""
        self.unsaved_reason = ""
        """Why the cache does not have the learned addresses, or an empty string."""

    @property
    def learned_urls(self) -> list[str]:
        return list(map(_to_url, self._learned))

    def in_order(self) -> list[Server]:
        """Return the addresses in the order in which the next request should try them."""
        if (moved := _moves.get(self._system)) is not None and moved != self.successor:
            self.turn_to(moved)
        servers, successor = self._by_failures(), self.successor
        is_preferred = successor not in self._failed_at and self._clock.monotonic() < self._moved_at + RETURN_S
        return list(dict.fromkeys((successor, *servers))) if successor and is_preferred else servers

    def turn_to(self, server: Server) -> None:
        """Prefer the address to which the API is moving, after it has presented a certificate from the CA."""
        self._add_own(_to_url(server))
        self.record_success(server)
        self.successor = _moves[self._system] = server
        self._moved_at = self._clock.monotonic()

    def _by_failures(self) -> list[Server]:
        failed_at = self._failed_at.copy()
        if all(server in failed_at for server in (*self._own, *self._learned)):
            self._reload()
        useless = failed_at.keys() - self._worked - set(self._own)
        servers = sorted((*self._own, *self._learned), key=lambda one: (one in useless, failed_at.get(one, -math.inf)))
        if servers[0] in self._own:
            return servers
        due = [one for one in self._own if failed_at.get(one, -math.inf) + RETURN_S < self._clock.monotonic()]
        return list(dict.fromkeys((*due, *servers)))

    def is_own(self, server: Server) -> bool:
        return server in self._own

    def record_failure(self, server: Server) -> None:
        self._failed_at[server] = self._clock.monotonic()

    def record_success(self, server: Server) -> None:
        self._failed_at.pop(server, None)
        self._worked.add(server)

    def learn_move(self, url: str) -> str:
        """Add the address that a response has announced as its server's successor to the learned ones. Return the
        address, or an empty string if it is missing or invalid.
        """
        self._announced_move = next(iter(parse_valid([url])), None) if url else None
        if self._announced_move is None:
            return ""
        self._learned = self._without_own((url, *self.learned_urls))
        return url

    @property
    def is_left_behind(self) -> bool:
        """Whether the last response has announced a successor that this process has not reached."""
        return self._announced_move not in {None, self.successor}

    def _add_own(self, url: str) -> None:
        if parse(url) not in self._own:
            current = self._context.with_servers(list(map(_to_url, self._own)), self.learned_urls)
            moved = with_moved(current, url, self.announced)
            self._own = parse_valid(moved.own_servers)
            self._learned = self._without_own(moved.learned_servers)

    def learn(self, announced: str) -> None:
        """Replace the learned addresses with those in a web role's announcement.

        The address of a system's only web role is not added, because that role is what the own addresses lead to.
        """
        if not announced or announced == self.announced:
            return
        self.announced, urls = announced, announced.split(",")
        if len(urls) == 1 and not self._learned:
            return
        if parse_valid(urls) and (learned := self._without_own(urls)) != self._learned:
            self._learned = learned
            self._save()

    def _without_own(self, urls: Iterable[str]) -> list[Server]:
        return [server for server in parse_valid(urls) if server not in self._own][:LEARNED]

    def _reload(self) -> None:
        """Add the addresses that other clients have saved since this client last got a response."""
        if isinstance(context := self._context, contexts.StoredContext):
            with contextlib.suppress(errors.UsageError):
                if stored := _find_stored(context, contexts.read(context.place)):
                    saved = with_cached(context.place, context.name, stored).learned_servers
                    learned = self._without_own((*self.learned_urls, *saved))
                    if learned != self._learned:
                        self._learned, self.announced = learned, ""

    def _save(self) -> None:
        """Save the learned addresses in the cache. A request never waits for a lock, and never fails for the cache."""
        if not isinstance(context := self._context, contexts.StoredContext):
            return
        self.unsaved_reason = ""
        try:
            if not _is_own_file(context.place):  # its owner could not replace what this user would write
                self.unsaved_reason = f"{context.place} belongs to another user"
            elif stored := _find_stored(context, contexts.read(context.place)):
                address_cache.write(context.place, context.name, stored, self.learned_urls)
        except (errors.UsageError, OSError, ValueError):
            self.unsaved_reason = f"{address_cache.folder_of(context.place)} cannot be written"


def _to_url(server: Server) -> str:
    return f"https://{endpoints.Endpoint(*server)}"
