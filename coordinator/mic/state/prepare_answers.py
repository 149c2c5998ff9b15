"""Holds the responses in which servers report whether they have stored the prepared revision. The responses are
kept only in this coordinator's memory.
"""

import anyio
import msgspec

from coordinator import names
from coordinator.apitypes import prepare


class Answer(msgspec.Struct, frozen=True):
    """A server agent's report on whether it has stored and checked the prepared revision."""

    revision: int = 0
    digest: str = ""
    stage: str = ""
    troubles: tuple[prepare.Trouble, ...] = ()
    progress: str = ""


class Looks:
    """The responses of all servers and site relays about one prepared revision."""

    def __init__(self) -> None:
        self.digest = ""
        self.servers: dict[names.ServerId, Answer | str] = {}
        """Each server's response, or the reason why there is none."""
        self.relays: dict[names.LinkId, Answer | str] = {}
        """Each connected site relay's response, or the reason why there is none."""
        self.time = float("-inf")
        """The monotonic time of the last request, in seconds."""
        self.turn = anyio.Lock()

    def of(self, digest: str) -> None:
        """Start collecting responses about the prepared revision with this digest. Any responses about another
        revision are discarded.
        """
        if self.digest != digest:
            self.digest, self.servers, self.relays, self.time = digest, {}, {}, float("-inf")
