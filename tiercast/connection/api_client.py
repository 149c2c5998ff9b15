"""Defines the types of API requests and responses, and the interface of an API client. The module `https`
implements the interface, and tests use a fake client.
"""

import math
from collections.abc import Iterator, Mapping
from typing import Protocol, TypeVar

import msgspec

from tiercast import errors
from tiercast.api import base, unsupported
from tiercast.common import redaction

ANSWER_S = 60.0  # validating the largest document takes half of this time
JSON = "application/json"
CFG = "/api/admin/v1/cfg"
ADMIN = "/api/admin/v1"
AS_OF = "Tiercast-As-Of"
MOVED = "Tiercast-Moved-To"
SERVERS = "Tiercast-Servers"


_Shape = TypeVar("_Shape")


class Problem(msgspec.Struct, frozen=True):
    """The fields of an API error response (an RFC 9457 problem document) that the command line uses. Every field is
    optional, because an error may come from a proxy rather than from Tiercast.
    """

    code: str = "internal"
    detail: str = ""
    hint: str = ""
    errors: "tuple[base.Fault, ...]" = ()
    request_id: str = ""


class ProblemError(errors.TiercastError):
    """The API rejected the request."""

    def __init__(self, problem: Problem) -> None:
        super().__init__(problem.detail, hint=problem.hint)
        self.problem = problem


def code_of(error: errors.TiercastError) -> str:
    """Return the error's code, which determines the exit code."""
    return error.problem.code if isinstance(error, ProblemError) else error.code


class Ask(msgspec.Struct, frozen=True, kw_only=True):
    """An HTTP request to the API."""

    method: str = "GET"
    path: str
    body: bytes = b""
    headers: Mapping[str, str] = {}
    timeout_s: float = ANSWER_S
    patient: bool = True
    """Whether to retry a refused connection briefly. False if the caller retries and reports the failure itself."""
    skip: int = 0
    """The number of addresses to try last, so that concurrent attempts do not all wait for the same server."""
    parameters: Mapping[str, object] = msgspec.field(default_factory=dict)
    """The values from which the query in `path` was built, if a direct connection can carry the request."""
    limit_s: float = math.inf
    """The time for the whole request at all servers, whereas `timeout_s` applies to each step."""


def post(path: str, body: bytes, key: str) -> Ask:
    """Build a POST request with a JSON body. The idempotency `key` makes it safe to repeat."""
    headers = {"Content-Type": JSON, "Idempotency-Key": key}
    return Ask(method="POST", path=path, body=body, headers=headers)


class Answer(msgspec.Struct, frozen=True):
    """A successful response from the API. An error response is raised as `ProblemError` instead."""

    status: int
    body: bytes
    as_of: str = ""
    """If no coordinator responded, the version and age of the cached data: `<generation>.<revision>, <seconds>`."""
    place: str = ""
    """The URL of the server that responded."""
    moved: str = ""
    """The server's current address, if the request was sent to a former one."""
    announced: str = ""
    """The addresses of the web roles, separated by commas, if the server has announced them."""
    unsaved_reason: str = ""
    """Why those addresses could not be saved in the cache, or an empty string."""
    is_repeated: bool = False
    """Whether the request was sent more than once, so that a copy may still be on its way."""

    def as_(self, shape: type[_Shape]) -> _Shape:
        """Decode the response body as the type `shape`. Raises `ProtocolError` if the body does not match that
        type.
        """
        try:
            return msgspec.json.decode(self.body, type=shape)
        except msgspec.DecodeError as cause:
            raise errors.ProtocolError(
                f"the system's response cannot be read: {redaction.reason(cause)}",
                hint="if this `tiercast` command is an older version than the system runs, upgrade the command",
            ) from cause


class Client(Protocol):
    """The interface of a client that sends requests to the API of one system."""

    @property
    def place(self) -> str:
        """The system's address, for use in messages."""
        ...

    def call(self, ask: Ask) -> Answer:
        """Send a request and return the response. Raises `ProblemError` if the API rejects the request,
        `UnreachableError` if no server responds, `UnknownOutcomeError` if the response to a change is lost, and
        `IdentityError` if the server's certificate is not trusted.
        """
        ...

    def follow(self, ask: Ask) -> Iterator[bytes]:
        """Yield the lines of a streaming response without their line endings. Raises the same errors as `call`."""
        ...


def answered(status: int, body: bytes, as_of: str = "") -> Answer:
    """Convert an HTTP status and body to an `Answer`. Raises `ProblemError` if the status is 400 or higher."""
    if status < 400:
        return Answer(status, body, as_of)
    try:
        problem = msgspec.json.decode(body, type=Problem)
    except msgspec.DecodeError:
        text = (
            f"the server responded with HTTP status {status} and no explanation; check that the "
            "address belongs to Tiercast's API"
        )
        problem = Problem(code="protocol", detail=text)
    raise ProblemError(_explain_unknown_path(problem))


def _explain_unknown_path(problem: Problem) -> Problem:
    """Replace an error about an unknown API path with its likely cause. Either the user gave an empty name, which
    became part of the path, or the system is older than this `tiercast` command. Other errors are returned
    unchanged.
    """
    cause = unsupported.parse_error_detail(problem.detail)
    if problem.code != errors.NotFoundError.code or cause is None or cause.code is not unsupported.Code.PATH:
        return problem
    if "//" in cause.name or cause.name.endswith("/"):
        return msgspec.structs.replace(
            problem,
            code=errors.UsageError.code,
            detail="a name in the command's arguments must not be empty",
            hint="",
        )
    detail = "the system runs an older version that does not support this command"
    return msgspec.structs.replace(
        problem, detail=detail, hint="upgrade the servers that run the roles of type ws and mic"
    )
