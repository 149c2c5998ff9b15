"""Fetches the body of the prepared revision: pulled in the background, durable and checked before it is reported as
`held`.

It does not run, and nothing here changes what is accepted. When a later target activates it, its body is here
already, and only one small object has to be sent. Law: only the body of the revision that the newest target prepares
is pulled; one that the check refuses is pulled once and never held, except after a lack of disk space; every problem
is part of `told` until the body is held.
"""

import enum

import msgspec

from coordinator import errors, limits, names
from coordinator.propagation.protocol import events, messages, objects
from coordinator.propagation.transfer import encoding

Refusal = events.Refusal
NO_ROOM = "no_room"
"""Code of a refusal for lack of disk space."""
DISK_FULL = "disk_full"
"""Code of a target that is refused for the same reason."""
DIFFERS = "body_differs"
"""Code where the parent sends another body than the announced one; it is requested again."""
AGAIN_BEATS = 30  # a minute of heartbeats until a full disk is tried again


def full(problem: str, lacks: str = DISK_FULL) -> Refusal:
    """Why a target cannot be taken for lack of disk space, descriptors or memory."""
    if lacks == DISK_FULL:
        return Refusal(DISK_FULL, f"the disk of this server is full ({problem})")
    return Refusal(lacks, f"this server cannot store the revision ({problem})")


class Trouble(msgspec.Struct, frozen=True):
    """One problem, of one role or, where `role` is empty, of the whole document."""

    role: str
    code: str
    message: str


class Told(msgspec.Struct, frozen=True):
    """The answer about the prepared revision."""

    revision: int
    digest: str
    stage: str
    """A value of `Stage`."""
    troubles: tuple[Trouble, ...] = ()


class Stage(enum.Enum):
    """The progress of the body."""

    NOTHING = "nothing"
    """No revision is prepared."""
    COMING = "coming"
    REFUSED = "refused"
    HELD = "held"
    """Durable."""


class Holding:
    """The prepared body of one server or relay."""

    def __init__(self) -> None:
        self.pointer: objects.Pointer | None = None
        self.stage = Stage.NOTHING
        self.refusal: Refusal | None = None
        self._assembly: encoding.Assembly | None = None
        self._full = False
        self._requested: int | None = None
        self._nudged: int | None = None
        self._beats = 0
        self.frame = (names.Digest(""), b"")
        """The body that came last as one zstd frame, where it came as one."""
        self._came: encoding.Assembly | None = None

    @property
    def digest(self) -> names.Digest:
        """Digest of the prepared body; empty where there is none."""
        return names.Digest("") if self.pointer is None else self.pointer.digest

    def want(self, pointer: objects.Pointer | None, *, held: bool) -> None:
        """Set the revision that the newest target prepares; `held`: its body is here, durably."""
        if pointer == self.pointer and (self.stage is not Stage.NOTHING or pointer is None):
            return
        self.pointer, self.stage, self.refusal = pointer, Stage.NOTHING, None
        self._assembly, self._full = None, False
        self._requested = self._nudged = None
        if pointer is None:
            return
        if pointer.size_bytes > limits.DOCUMENT_BYTES:
            self.refused(Refusal("too_large", f"body of {pointer.size_bytes} bytes"))
            return
        self.stage = Stage.HELD if held else Stage.COMING
        if not held:
            self._assembly = encoding.Assembly(pointer.digest, pointer.size_bytes)

    def next_pull(self, base: str) -> messages.Pull | None:
        """The next request to the parent, returned once; `base` is the digest of the present body."""
        if self._assembly is None or self._requested == self._assembly.offset:
            return None
        self._requested = self._assembly.offset
        return messages.Pull(self._assembly.digest, "" if self._full else base, self._assembly.offset)

    def nudge(self) -> None:
        """Called at every heartbeat: repeat a request that was sent before the last one and has no answer."""
        if self.stage is Stage.REFUSED and self.refusal is not None and self.refusal.code == NO_ROOM:
            self._beats += 1
            if self._beats >= AGAIN_BEATS:
                self.again()
        if self._assembly is None:
            return
        if self._nudged == self._assembly.offset:
            self._requested = None
        self._nudged = self._assembly.offset

    def again(self) -> None:
        """Retry a refused body; the former refusal is reported until it is held."""
        if self.stage is Stage.REFUSED and self.pointer is not None:
            if self.pointer.size_bytes > limits.DOCUMENT_BYTES:
                return
            self.stage, self._full = Stage.COMING, False
            self._assembly = encoding.Assembly(self.pointer.digest, self.pointer.size_bytes)
            self._requested = self._nudged = None

    def gone(self) -> None:
        """The parent has disconnected: begin again with the next one."""
        if self._assembly is not None and self.pointer is not None:
            self._assembly = encoding.Assembly(self.pointer.digest, self.pointer.size_bytes)
            self._requested = self._nudged = None

    def piece(self, chunk: messages.Chunk, base: bytes | None) -> bytes | None:
        """Add a chunk; returns the body once it is complete. A delta that does not apply is followed by one full pull
        at once; a full body that does not fit is requested again after the next heartbeats.
        """
        if self._assembly is None or chunk.digest != self._assembly.digest:
            return None
        try:
            body = self._assembly.add(chunk, base)
        except errors.ProtocolError as problem:
            again, self._full = self._full, True
            if again:
                self.refusal = Refusal(DIFFERS, problem.message)
            self.gone()
            self._requested = 0 if again else None
            return None
        if body is not None:
            self._came, self._assembly = None if self._full else self._assembly, None
            self.frame = (chunk.digest, self._came.frame if self._came is not None else b"")
        return body

    def teach(self, shelf: encoding.BodyCache, own: names.Digest) -> None:
        """In a relay, keep the encoding in which the body came, to forward it; `own` is the active body here."""
        if self._came is not None:
            shelf.learn(self._came, own)
            self._came = None

    def refused(self, refusal: Refusal) -> None:
        """The check refuses the body."""
        self.stage, self.refusal, self._beats = Stage.REFUSED, refusal, 0

    def stored(self) -> None:
        """The body is durable."""
        self.stage, self.refusal = Stage.HELD, None

    def status(self) -> Told:
        """The answer for a request; the caller may add problems of its machine."""
        refusal = self.refusal
        result = () if refusal is None else (Trouble("", refusal.code, refusal.detail),)
        revision = 0 if self.pointer is None else self.pointer.revision
        return Told(revision, self.digest, self.stage.value, result)
