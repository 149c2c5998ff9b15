"""Implements `tiercast login --sso`, which logs in through the identity provider.

The provider redirects the user's browser to a port on the loopback interface (RFC 8252). If the browser runs on
another machine, it cannot reach that port, so the user pastes the redirect's URL into the terminal instead. The
command waits for both the redirect and a pasted URL, and uses whichever arrives first.
"""

import contextlib
import os
import queue
import sys
import threading
import urllib.parse
from collections.abc import Iterator, Mapping
lazy import webbrowser

from tiercast import errors
from tiercast.api import sso
from tiercast.common import redaction
from tiercast.connection import api_client
from tiercast_cli.console import session
lazy from tiercast_cli.accounts import redirect_listener

LOGIN = f"{api_client.ADMIN}/login/sso"
PORT = 8250  # fixed, because many providers compare the port of a redirect URI too
FAILOVER_S = 60.0  # many providers let an authorization code expire after this time
RETRY_S = 1.0
ADDRESS_BYTES = 32 * 1024
_NO_COORDINATOR = frozenset({errors.NoCoordinatorError.code, errors.NoQuorumError.code})
_Redirects = queue.SimpleQueue[str | None]
"""Receives the query of each redirect or pasted address, and None when standard input ends."""


def redirect_origin(port: int) -> str:
    """Return the address at which the command waits for the provider's redirect."""
    return f"http://127.0.0.1:{port}"


def login(console: session.Session, ttl_s: float | None, port: int, *, browser: bool) -> api_client.Answer:
    """Log in through the identity provider, and return the API response that contains the token. Raises
    `TiercastError` if the login fails.
    """
    client = console.client()
    started = client.call(console.build_post(f"{LOGIN}/start", sso.Start(redirect_origin(port)))).as_(sso.Started)
    redirects: _Redirects = queue.SimpleQueue()
    with _listen(console, port, started.state, redirects) as is_listening:
        console.message(f"log in at this address:\n\n  {started.url}\n")
        if browser and is_listening and _has_browser(console.environment):
            threading.Thread(target=_open, args=(started.url,), daemon=True).start()
        console.message(
            "If your browser runs on another machine, the login redirects it to "
            f"{redirect_origin(port)}, which it cannot load.\n"
            "In that case, copy the address from the browser's address bar, paste it here and press Enter."
        )
        threading.Thread(target=_read_pasted, args=(console, redirects), daemon=True).start()
        query = _wait(console, started, redirects, is_listening=is_listening)
    request = {"ticket": started.ticket, "query": query, **({} if ttl_s is None else {"ttl_s": ttl_s})}
    ask = console.build_post(f"{LOGIN}/finish", request)
    deadline = console.clock.monotonic() + FAILOVER_S
    while True:
        try:
            return client.call(ask)
        except api_client.ProblemError as problem:
            if problem.problem.code not in _NO_COORDINATOR or console.clock.monotonic() >= deadline:
                raise
        console.progress("waiting for a coordinator")
        console.sleep(RETRY_S)


def _wait(console: session.Session, started: sso.Started, redirects: _Redirects, *, is_listening: bool) -> str:
    """Wait for the identity provider's redirect or for a pasted URL that belongs to this login, and return its
    query string.
    """
    deadline = console.clock.monotonic() + started.seconds
    while True:
        try:
            query = redirects.get(timeout=max(0.0, deadline - console.clock.monotonic()))
        except queue.Empty:
            raise errors.TimedOutError(
                f"the login was not completed within {started.seconds / 60:.0f} minutes",
                hint="run `tiercast login --sso` again",
            ) from None
        if query is None:
            if not is_listening:
                raise errors.UsageError(
                    "the login cannot finish: the port for the browser's redirect is unavailable, and no redirect "
                    "address was pasted before standard input ended",
                    hint="choose a free port with --port",
                )
        elif _is_own_redirect(query, started.state):
            return query
        else:
            console.message(
                "the pasted address does not belong to this login; paste the whole address from the "
                "browser's address bar"
            )


def _is_own_redirect(query: str, state: str) -> bool:
    values = dict(urllib.parse.parse_qsl(query))
    return values.get("state") == state and ("code" in values or "error" in values)


@contextlib.contextmanager
def _listen(console: session.Session, port: int, state: str, redirects: _Redirects) -> Iterator[bool]:
    """Listen for the identity provider's redirect in a background thread during the `with` block. Yields False if
    the port cannot be opened, and True otherwise.
    """

    def accept(query: str) -> bool:
        return _is_own_redirect(query, state)

    try:
        listener = redirect_listener.Listener(port, accept, redirects.put)
    except OSError as problem:
        console.message(
            f"cannot listen on port {port} ({redaction.reason(problem)}), so after you log in, paste the address from "
            "the browser's address bar here"
        )
        listener = None
    with contextlib.nullcontext() if listener is None else listener.running():
        yield listener is not None


def _read_pasted(console: session.Session, redirects: _Redirects) -> None:
    # Python aborts at exit if a thread is still reading from the buffered standard input, so use the raw stream.
    stream = getattr(console.stdin, "raw", console.stdin)
    with contextlib.suppress(OSError, ValueError):
        # Reading from the terminal would stop a background job.
        if not stream.isatty() or os.tcgetpgrp(stream.fileno()) == os.getpgrp():
            while line := stream.readline(ADDRESS_BYTES):
                if address := line.decode(errors="replace").strip().strip("'\""):
                    redirects.put(address.partition("?")[2].partition("#")[0])
    redirects.put(None)


def _has_browser(environment: Mapping[str, str]) -> bool:
    """Return whether a graphical browser can be opened for the user. Without a display, Python's `webbrowser`
    module would start a text browser in the terminal.
    """
    if any(environment.get(name) for name in ("BROWSER", "DISPLAY", "WAYLAND_DISPLAY")):
        return True
    return sys.platform == "darwin" and not environment.get("SSH_CONNECTION")


def _open(url: str) -> None:
    with contextlib.suppress(webbrowser.Error):
        webbrowser.open(url)
