"""The connections of a parent that accepts every child."""

from coordinator.hop import link
from coordinator.propagation.protocol import messages
from tiercast.common import clock

WALL = clock.SystemClock().wall()


class Links:
    """A parent that knows whoever comes to it."""

    def __init__(self) -> None:
        self.here: list[link.Link] = []

    def opened(self, made: link.Link) -> None:
        self.here.append(made)
        made.authenticated()

    def received(self, made: link.Link, frame: messages.AnyFrame) -> None: ...

    def closed(self, made: link.Link, reason: str) -> None: ...
