"""The answers of servers about the prepared revision, with their time; kept in the memory of one MIC only."""

import anyio
import msgspec

from coordinator import names
from coordinator.apitypes import prepare


class Answer(msgspec.Struct, frozen=True):
    """The answer of a ServerShell, in the shape that it sends."""

    revision: int = 0
    digest: str = ""
    stage: str = ""
    troubles: tuple[prepare.Trouble, ...] = ()
    progress: str = ""


class Looks:
    """The answers about one revision."""

    def __init__(self) -> None:
        self.digest = ""
        self.servers: dict[names.ServerId, Answer | str] = {}
        """By server, its answer or the reason why there is none."""
        self.relays: dict[names.LinkId, Answer | str] = {}
        """The same for the linked ICs."""
        self.time = float("-inf")
        """Monotonic second of the last request."""
        self.turn = anyio.Lock()

    def of(self, digest: str) -> None:
        """Forget the answers about any other revision."""
        if self.digest != digest:
            self.digest, self.servers, self.relays, self.time = digest, {}, {}, float("-inf")
