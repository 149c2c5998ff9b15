"""Cached responses are served while the coordinator is unavailable, but not to a caller that it has since denied."""

from typing import Any

import msgspec
import pytest

from coordinator.api.http import answer_cache, forwarding
from tests.support import fake_mic, mic_world
from tiercast import errors
from tiercast.api import base, people, routes

pytestmark = pytest.mark.anyio
Verb = base.Verb
STATUS, HISTORY, LOGOUT = Verb.STATUS, Verb.HISTORY, Verb.LOGOUT
ANN, BOB = (
    forwarding.RequestMetadata("ann's", "192.0.2.1", "q"),
    forwarding.RequestMetadata("bob's", "192.0.2.1", "q"),
)


class Link:
    """To a MIC that answers everybody alike, until a test says otherwise."""

    may_wait = 512

    def __init__(self) -> None:
        self.code = ""

    async def ask(self, verb: str, _data: bytes) -> tuple[str, bytes]:
        if self.code:
            return self.code, msgspec.json.encode(base.Problem(self.code, "no"))
        return "", msgspec.json.encode(fake_mic.GOOD[base.Verb(verb)])


@pytest.fixture
def link() -> Link:
    return Link()


@pytest.fixture
def upward(link: Link) -> forwarding.Forwarder:
    return forwarding.Forwarder(link, mic_world.Clock(), answer_cache.ResponseCache(answer_cache.no_local_config))


async def response_source(upward: forwarding.Forwarder, who: forwarding.RequestMetadata, verb: Verb) -> str:
    """`now`, `before`, or the code."""
    request: Any = {
        STATUS: base.Status(),
        HISTORY: base.History(),
        LOGOUT: people.Logout(),
    }[verb]
    route = next(one for one in routes.ROUTES if one.verb == verb)
    answer = await upward.ask(route, who, request)
    return answer.code or ("before" if answer.as_of else "now")


@pytest.mark.parametrize(
    ("code", "status", "history"),
    [
        (errors.UnauthenticatedError.code, "no_coordinator", "no_coordinator"),
        (errors.NotAllowedError.code, "no_coordinator", "before"),
        ("busy", "before", "before"),
    ],
)
async def test_a_caller_that_the_coordinator_has_since_rejected_gets_no_cached_response(
    link: Link, upward: forwarding.Forwarder, code: str, status: str, history: str
) -> None:
    for who in (ANN, BOB):
        assert [await response_source(upward, who, verb) for verb in (STATUS, HISTORY)] == ["now", "now"]
    link.code = code
    assert await response_source(upward, ANN, STATUS) == code
    link.code = "no_coordinator"
    assert [await response_source(upward, ANN, verb) for verb in (STATUS, HISTORY)] == [status, history]
    assert [await response_source(upward, BOB, verb) for verb in (STATUS, HISTORY)] == ["before", "before"], (
        "nobody else"
    )
    link.code = ""
    assert await response_source(upward, ANN, STATUS) == "now"
    link.code = "no_coordinator"
    assert await response_source(upward, ANN, STATUS) == "before", "let in again"


async def test_a_caller_that_has_logged_out_gets_no_cached_response(link: Link, upward: forwarding.Forwarder) -> None:
    assert await response_source(upward, ANN, STATUS) == "now"
    assert await response_source(upward, ANN, LOGOUT) == "now"
    link.code = "unreachable"
    assert await response_source(upward, ANN, STATUS) == "unreachable"


async def test_while_the_certificate_of_a_web_role_is_renewed_no_coordinator_answers(
    upward: forwarding.Forwarder, link: Link, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A relay refuses a link with an expired certificate by the code alone; no person is refused."""

    async def refuse(_verb: str, _data: bytes) -> tuple[str, bytes]:
        return errors.NotAllowedError.code, b""

    monkeypatch.setattr(link, "ask", refuse)
    with pytest.raises(errors.NoCoordinatorError, match="is being renewed"):
        await response_source(upward, ANN, STATUS)
