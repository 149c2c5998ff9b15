"""Holds the responses in which servers report whether they have stored the prepared revision. The responses are
kept only in this coordinator's memory.
"""

import anyio

from tiercast_core import names
from tiercast_core.document import model
from tiercast_core.propagation.child import prepared_body


class PrepareResponses:
    """The responses of all servers and site relays about one prepared revision."""

    def __init__(self) -> None:
        self.digest = ""
        self.servers: dict[names.ServerId, prepared_body.PrepareStatus | str] = {}
        """Each server's response, or the reason why there is none."""
        self.relays: dict[names.LinkId, prepared_body.PrepareStatus | str] = {}
        """Each connected site relay's response, or the reason why there is none."""
        self.document: model.Document | None = None
        """The revision's document, which assigns roles to applications. It is decoded for the first problem."""
        self.time = float("-inf")
        """The monotonic time of the last request, in seconds."""
        self.turn = anyio.Lock()

    def select_revision(self, digest: str) -> None:
        """Start collecting responses about the prepared revision with this digest. Any responses about another
        revision are discarded.
        """
        if self.digest != digest:
            self.digest, self.servers, self.relays, self.time = digest, {}, {}, float("-inf")
            self.document = None
