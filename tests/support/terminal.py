"""Runs the command line in this process, with a fake terminal, a simulated clock, and the real table of routes.

The routes decode every request of a command, so that an invalid one fails the test.
"""

import contextlib
import io
import json
import pathlib
import re
import urllib.parse
from collections.abc import Iterator
from typing import Any, TextIO

import msgspec

from coordinator.api.requests import build, parameters
from coordinator.api.responses import headers, problems
from tests.support import builders, fake_mic, hints
from tiercast import errors
from tiercast.api import base, routes
from tiercast.connection import api_client, contexts
from tiercast_cli import main
from tiercast_cli.console import session

WALL_S = 1_790_000_000.0


class Clock:
    """Advances only while a caller sleeps."""

    def __init__(self) -> None:
        self.now = 0.0
        self.slept: list[float] = []

    def monotonic(self) -> float:
        return self.now

    def wall(self) -> float:
        return WALL_S + self.now

    def sleep(self, span_s: float) -> None:
        self.slept.append(span_s)
        self.now += span_s


class Counting:
    """Sequential ids."""

    def __init__(self) -> None:
        self.count = 0

    def uniform(self, low: float, _high: float) -> float:
        return low

    def token(self, _size_bytes: int) -> str:
        self.count += 1
        return f"key-{self.count}"


class Tty(io.StringIO):
    def isatty(self) -> bool:
        return True


class System:
    """WS and MIC in one: decodes requests by the table of routes, and answers from `fake_mic.GOOD`, or raises the
    exception there.
    """

    place = "https://127.0.0.1:8443"

    def __init__(self, clock: Clock) -> None:
        self.answers: dict[str, Any] = dict(fake_mic.GOOD)
        self.requests: list[tuple[str, Any]] = []
        self.asks: list[api_client.Ask] = []
        self.as_of = ""
        self.streams: list[Any] = []
        """The data of the next streams: bytes, and perhaps an exception at the end."""
        self._clock = clock

    def follow(self, ask: api_client.Ask) -> Iterator[bytes]:
        route, _ = understood(ask)
        assert route.streams
        self.asks.append(ask)
        for part in self.streams.pop(0):
            if isinstance(part, BaseException):
                raise part
            yield from part.split(b"\n")

    def call(self, ask: api_client.Ask) -> api_client.Answer:
        self.asks.append(ask)
        route, request = understood(ask)
        self.requests.append((route.verb, request))
        answer = self.answers[route.verb]
        if isinstance(answer, list):
            answer = answer.pop(0) if len(answer) > 1 else answer[0]
        if isinstance(answer, Exception | KeyboardInterrupt):
            raise answer
        if isinstance(answer, base.Problem):
            document = problems.document(answer, "rq-1")
            return api_client.answered(document.status, msgspec.json.encode(document))
        self._clock.now += 0.5
        body = msgspec.json.encode(answer)
        return api_client.answered(headers.response_head(route, body).status, body, self.as_of)

    def request(self, verb: base.Verb) -> Any:
        """The last request of that verb."""
        return [request for sent_verb, request in self.requests if sent_verb == verb][-1]


def understood(ask: api_client.Ask) -> tuple[routes.Route, Any]:
    """The matching row of the table, and the request that it builds."""
    parts = urllib.parse.urlsplit(ask.path)
    for route in routes.ROUTES:
        pattern = re.sub(r"\\\{(\w+)\\\}", r"(?P<\1>[^/]+)", re.escape(route.path))
        match = re.fullmatch(pattern, parts.path)
        if match is None or route.method != ask.method:
            continue
        assert len(ask.body) <= route.body.size_bytes, "the server reads no more than the table says"
        query = parameters.validated_query(urllib.parse.parse_qs(parts.query, keep_blank_values=True), route.query)
        request_parts = parameters.RequestParts(
            path={name: urllib.parse.unquote(value) for name, value in match.groupdict().items()},
            query=query,
            body=ask.body,
            media_type=ask.headers.get("Content-Type", ""),
            if_match=ask.headers.get("If-Match", ""),
        )
        return route, build.request(route, request_parts)
    raise errors.NotFoundError(f"no route for {ask.method} {ask.path}")


class Done(msgspec.Struct):
    exit: int
    out: str
    stderr: str

    def json(self) -> Any:
        return json.loads(self.out)


class Terminal:
    """Runs commands; `typed` are a person's answers, empty without a terminal."""

    def __init__(self, directory: pathlib.Path) -> None:
        self.clock = Clock()
        self.system = System(self.clock)
        self.environment: dict[str, str] = {"HOME": str(directory)}
        place = contexts.path(self.environment)
        contexts.write_context(place, "demo", self.system.place, b"PEM", "secret-token")
        self.random: Counting | None = None
        """If set, the IDs continue from one command to the next."""
        self.connected: list[contexts.Context] = []

    def run(self, *words: str, typed: str = "", stdin: bytes = b"", colour: bool = False) -> Done:
        out, stderr = (Tty() if colour else io.StringIO()), (Tty() if typed else io.StringIO())
        shown = self._session(out, stderr, typed.encode() or stdin, terminal=bool(typed))
        with contextlib.redirect_stdout(out):  # click prints help itself
            code = main.run(words, shown)
        hints.check(words, out.getvalue() + stderr.getvalue())
        return Done(code, out.getvalue(), stderr.getvalue())

    def written(self, *words: str) -> bytes:
        """Output of a command into a file or a pipe, byte for byte."""
        file = io.BytesIO()
        out = io.TextIOWrapper(file, "utf-8")
        main.run(words, self._session(out, io.StringIO(), b"", terminal=False))
        return file.getvalue()

    def _session(self, out: TextIO, stderr: TextIO, stdin: bytes, *, terminal: bool) -> session.Session:
        return session.Session(
            environment=self.environment,
            stdin=io.BytesIO(stdin),
            out=out,
            talk=stderr,
            terminal=terminal,
            clock=self.clock,
            random=self.random or Counting(),
            sleep=self.clock.sleep,
            connect=self._connect,
            catalogue=lambda _tell: builders.CATALOGUE,
        )

    def _connect(self, context: contexts.Context) -> System:
        self.connected.append(context)
        return self.system
