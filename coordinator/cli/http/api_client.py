"""A request to the API and its answer, as values; `https` sends them, and tests use a fake."""

from collections.abc import Iterator, Mapping
from typing import Protocol, TypeVar

import msgspec

from coordinator import errors
from coordinator.apitypes import base
from coordinator.support import redaction

ANSWER_S = 60.0  # validating the largest document takes half of it
JSON = "application/json"
CFG = "/api/admin/v1/cfg"
ADMIN = "/api/admin/v1"
AS_OF = "Tiercast-As-Of"
MOVED = "Tiercast-Moved-To"

OLDER = "upgrade its servers with ws and mic"

_Shape = TypeVar("_Shape")


class Problem(msgspec.Struct, frozen=True):
    """The fields of a problem document (RFC 9457) that the command line uses; one from a proxy may lack others."""

    code: str = "internal"
    detail: str = ""
    hint: str = ""
    errors: tuple[base.Fault, ...] = ()
    request_id: str = ""


class ProblemError(errors.TiercastError):
    """The API refused the request."""

    def __init__(self, problem: Problem) -> None:
        super().__init__(problem.detail, hint=problem.hint)
        self.problem = problem


def code_of(error: errors.TiercastError) -> str:
    """The error's code, which determines the exit code."""
    return error.problem.code if isinstance(error, ProblemError) else error.code


class Ask(msgspec.Struct, frozen=True, kw_only=True):
    """One request."""

    method: str = "GET"
    path: str
    body: bytes = b""
    headers: Mapping[str, str] = {}
    timeout_s: float = ANSWER_S
    patient: bool = True
    """Retry a refused connection for a moment; False where the caller retries and reports that itself."""


def post(path: str, body: bytes, key: str) -> Ask:
    """A change as JSON; with the idempotency `key` it can be repeated safely."""
    headers = {"Content-Type": JSON, "Idempotency-Key": key}
    return Ask(method="POST", path=path, body=body, headers=headers)


class Answer(msgspec.Struct, frozen=True):
    """A successful answer; errors are exceptions."""

    status: int
    body: bytes
    as_of: str = ""
    """Set where no coordinator answered: `<generation>.<revision>, <seconds>` of the data's age."""
    place: str = ""
    """The server that answered."""
    moved: str = ""
    """The present address of that server, where it was asked at a former one."""
    compatible: bool = False
    """Whether that server is in the compatibility mode."""

    def as_(self, shape: type[_Shape]) -> _Shape:
        """Decode the body. Raises `ProtocolError`."""
        try:
            return msgspec.json.decode(self.body, type=shape)
        except (msgspec.DecodeError, UnicodeDecodeError) as wrong:
            raise errors.ProtocolError(
                f"the answer cannot be read: {redaction.reason(wrong)}",
                hint="is this command line older than the system?",
            ) from wrong


class Client(Protocol):
    """The API of one system."""

    @property
    def place(self) -> str:
        """The address, for messages."""
        ...

    def call(self, ask: Ask) -> Answer:
        """Raises `ProblemError`, `UnreachableError`, `UnknownOutcomeError`, `IdentityError`."""
        ...

    def follow(self, ask: Ask) -> Iterator[bytes]:
        """Lines of a stream, without their end, until it ends. Raises as `call` does."""
        ...


def answered(status: int, body: bytes, as_of: str = "") -> Answer:
    """The answer of a successful response. Raises `ProblemError` for any other."""
    if status < 400:
        return Answer(status, body, as_of)
    try:
        problem = msgspec.json.decode(body, type=Problem)
    except (msgspec.DecodeError, UnicodeDecodeError):
        text = f"status {status} without a reason; is this the API of Tiercast?"
        problem = Problem(code="protocol", detail=text)
    raise ProblemError(_of_path(problem))


def _of_path(problem: Problem) -> Problem:
    """The command line asks for no path that this version lacks, unless a name in it is empty."""
    nowhere, _, path = problem.detail.partition("/api/")
    if problem.code != errors.NotFoundError.code or nowhere != "there is nothing at ":
        return problem
    if "//" in path or path.endswith("/"):
        return msgspec.structs.replace(
            problem, code=errors.UsageError.code, detail="a name is empty", hint=""
        )
    told = "the system runs an older version, which cannot do this"
    return msgspec.structs.replace(problem, detail=told, hint=OLDER)
