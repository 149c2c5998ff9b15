"""The connections of a parent that accepts every child."""

from tiercast.common import clock
from tiercast_core.hop import link
from tiercast_core.propagation.protocol import messages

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
