"""Requests over an open link, in both directions: split, reassembled, relayed, answered, timed out.

Laws: every request that `ask` sends ends in exactly one `Answered` for its owner, at worst with code `unreachable`,
`lost` or `timed_out`; pending requests are bounded per link and direction, large ones by `limits.ASKS_UNDER_WAY`; the size
of incomplete requests is bounded per link by what the owner allows that link, and that of answers by the request.
"""

import msgspec

from coordinator import limits, names
from coordinator.propagation.protocol import events, join_messages, messages

ASK_TIMEOUT_S = 30.0  # the slowest verb is validating 32 MiB in a child process
DOWNWARD_BYTES = 1024 * 1024  # only uploads are larger than this
WORD_CHARACTERS = 64  # of a verb, a code or a server id; longer ones are invalid

RAISE_BOOT = "boot"
"""Sent to a server that repeats numbers it has used before: the greatest known boot counter, decimal."""
RETRY = "retry"
"""Sent to a ServerShell by its own machine, and by it to its nodes: retry what was refused or has failed."""

CHECK = "check"
"""Sent to a ServerShell: the progress of the prepared revision there, and its problems on that machine. Sent to an
IC: its progress, and why it cannot hold the body, on which all its servers depend.
"""

LOG = "log"
"""Asked of a ServerShell: a page of what a role's program printed; ends with one of the three codes where there is none."""
NO_LOG, NO_RUN, BAD_CURSOR = "no_log", "no_run", "bad_cursor"
EXITS = "exits"
"""Asked of a ServerShell: how the programs of its roles ended the last times."""
PORTS = "ports"
"""Asked of a ServerShell: at which of these addresses and ports nothing can listen, and what holds them."""
METRICS = "metrics"
"""Asked of a ServerShell: its own metrics."""
COUNTS = "counts"
"""Asked of a ServerShell: the part of them that MIC adds up."""
TRACE = "trace"
"""Asked of an IC or a ServerShell: how long a revision took there (`stopwatch.Asked`)."""
RESTART = "restart"
"""Asked of a ServerShell by a signed order of MIC, and by it of the role's node: stop that role and start it again."""
ACTIVITY = "activity"
"""Asked of a ServerShell: signed decisions of MIC which of its instances are active; it answers with what they do."""
STORE = "store"
"""Asked of a ServerShell by a signed order of MIC: copy the store, or drop what is there of MIC."""
NO_NODE = "no_node"
"""Code where the node of that role does not run."""

RENEW = "servers.renew"
"""Sent by a ServerShell and relayed to MIC: renew the certificate; the request is signed by the present key."""
OF_EXPIRED = frozenset({RENEW})
"""The verbs that are accepted over a link whose certificate has expired."""

UPWARD_VERBS = frozenset({"servers.enroll", join_messages.JOIN, join_messages.LEAVE, RENEW})
"""The verbs that a relay forwards from a child to MIC, which decides by their content; all others end at the relay."""
UNREACHABLE = "unreachable"
LOST = "lost"
"""The link ended after the request had been sent: it may or may not have been carried out (I13)."""
TIMED_OUT = "timed_out"
TOO_LARGE = "too_large"
BUSY = "busy"


class Owner(msgspec.Struct, frozen=True):
    """The origin of a request: this process under a number of its own (`link` None), or the ask `id` of `link`, which
    is being relayed.
    """

    link: names.LinkId | None
    id: int


class Asked(msgspec.Struct, frozen=True):
    """Output: a complete request has arrived; `answer` it, or forward it by `ask` under `Owner(link, id)`."""

    link: names.LinkId
    id: int
    verb: str
    server: str
    data: bytes


class Answered(msgspec.Struct, frozen=True):
    """Output: a request of this process has ended; `code` is empty on success."""

    id: int
    code: str
    data: bytes


Output = events.Send | Asked | Answered


class _Pending(msgspec.Struct):
    owner: Owner
    link: names.LinkId
    expires: float
    most_bytes: int
    data: bytearray


class _Incoming(msgspec.Struct):
    verb: str
    server: str
    data: bytearray


class _UnderWay:
    """The pending requests of each link in one direction, and which of them are large."""

    def __init__(self) -> None:
        self._of: dict[names.LinkId, dict[int, bool]] = {}

    def begins(self, link: names.LinkId, number: int, most: int, *, large: bool) -> bool:
        """Count another request; false where there are too many."""
        known = self._of.setdefault(link, {})
        if number in known or len(known) >= most:
            return False
        if large and sum(known.values()) >= limits.ASKS_UNDER_WAY:
            return False
        known[number] = large
        return True

    def ended(self, link: names.LinkId, number: int) -> None:
        self._of.get(link, {}).pop(number, None)

    def gone(self, link: names.LinkId) -> None:
        self._of.pop(link, None)


class Asks:
    """The pending requests over all links."""

    def __init__(self) -> None:
        self._pending: dict[int, _Pending] = {}
        self._incoming: dict[names.LinkId, dict[int, _Incoming]] = {}
        self._sent, self._open = _UnderWay(), _UnderWay()
        self._ids = 0
        self.accepted = limits.ASKS_UNDER_WAY
        """How many requests at once the peer accepts."""

    @property
    def deadline(self) -> float | None:
        """When the first pending request expires; the oldest does, for all have the same time."""
        return next(iter(self._pending.values())).expires if self._pending else None

    def ask(
        self, owner: Owner, link: names.LinkId | None, verb: str, server: str, data: bytes, now: float
    ) -> tuple[Output, ...]:
        """Send a request; `link` is None where the server has no link."""
        if link is None:
            return self._finish(owner, UNREACHABLE, b"")
        if len(data) > limits.ASK_BYTES:
            return self._finish(owner, TOO_LARGE, b"")
        self._ids += 1
        if not self._sent.begins(link, self._ids, self.accepted, large=len(data) > limits.ASK_WAITING_BYTES):
            return self._finish(owner, BUSY, b"")
        most_bytes = DOWNWARD_BYTES if server else limits.ASK_BYTES
        self._pending[self._ids] = _Pending(owner, link, now + ASK_TIMEOUT_S, most_bytes, bytearray())
        return tuple(
            events.Send((link,), messages.Ask(self._ids, verb, server, last, part))
            for part, last in _parts(data)
        )

    def answer(self, link: names.LinkId, ask_id: int, code: str, data: bytes) -> tuple[Output, ...]:
        """Answer the request of an `Asked`."""
        self._open.ended(link, ask_id)
        if len(data) > limits.ASK_BYTES:
            code, data = TOO_LARGE, b""
        return tuple(
            events.Send((link,), messages.Answer(ask_id, code, last, part)) for part, last in _parts(data)
        )

    def received(
        self,
        link: names.LinkId,
        frame: messages.Ask,
        *,
        most_bytes: int = DOWNWARD_BYTES,
        most: int = limits.ASKS_UNDER_WAY,
    ) -> tuple[Output, ...]:
        """Handle a part of a request; `most` may be pending, and incomplete ones may take `most_bytes`."""
        of_link = self._incoming.setdefault(link, {})
        incoming = of_link.get(frame.id)
        if incoming is None:
            large = not frame.last or len(frame.data) > limits.ASK_WAITING_BYTES
            if not self._open.begins(link, frame.id, most, large=large):
                return (events.Send((link,), messages.Answer(frame.id, BUSY, True, b"")),)
            verb, server = frame.verb[:WORD_CHARACTERS], frame.server[:WORD_CHARACTERS]
            incoming = of_link[frame.id] = _Incoming(verb, server, bytearray())
        incoming.data += frame.data
        if sum(len(item.data) for item in of_link.values()) > most_bytes:
            del of_link[frame.id]
            return self.answer(link, frame.id, TOO_LARGE, b"")
        if not frame.last:
            return ()
        del of_link[frame.id]
        return (Asked(link, frame.id, incoming.verb, incoming.server, bytes(incoming.data)),)

    def answered(self, link: names.LinkId, frame: messages.Answer) -> tuple[Output, ...]:
        """Handle a part of an answer; ignored where it comes from another link than the request went to."""
        pending = self._pending.get(frame.id)
        if pending is None or pending.link != link:
            return ()
        pending.data += frame.data
        if len(pending.data) > pending.most_bytes:
            return self._finish(self._ended(frame.id), TOO_LARGE, b"")
        if not frame.last:
            return ()
        return self._finish(self._ended(frame.id), frame.code[:WORD_CHARACTERS], bytes(pending.data))

    def gone(self, link: names.LinkId) -> tuple[Output, ...]:
        """A link has ended: requests sent over it get no answer, and those received over it need none."""
        self._incoming.pop(link, None)
        self._open.gone(link)
        outputs: list[Output] = []
        for number in [n for n, p in self._pending.items() if p.link == link]:
            outputs += self._finish(self._ended(number), LOST, b"")
        self._sent.gone(link)
        return tuple(outputs)

    def tick(self, now: float) -> tuple[Output, ...]:
        """End expired requests."""
        outputs: list[Output] = []
        for number in [n for n, p in self._pending.items() if p.expires <= now]:
            outputs += self._finish(self._ended(number), TIMED_OUT, b"")
        return tuple(outputs)

    def _ended(self, number: int) -> Owner:
        pending = self._pending.pop(number)
        self._sent.ended(pending.link, number)
        return pending.owner

    def _finish(self, owner: Owner, code: str, data: bytes) -> tuple[Output, ...]:
        if owner.link is None:
            return (Answered(owner.id, code, data),)
        return self.answer(owner.link, owner.id, code, data)


def refusal(link: names.LinkId, ask: messages.Ask) -> events.Send:
    """The answer to a child that may not send such requests; nothing of the request is kept."""
    return events.Send((link,), messages.Answer(ask.id, "not_allowed", True, b""))


def _parts(data: bytes) -> list[tuple[bytes, bool]]:
    """Data in parts, each with whether it is the last; empty data is one empty part."""
    size = limits.ASK_PART_BYTES
    starts = range(0, max(len(data), 1), size)
    return [(data[position : position + size], position + size >= len(data)) for position in starts]
