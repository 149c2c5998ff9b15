"""Measure how long this server took to store a revision, to make each role ready, and to make all roles ready.
The module is pure.
"""

from collections.abc import Iterator

from tiercast_core import names
from tiercast_core.propagation import stopwatch
from tiercast_core.propagation.protocol import events, messages


class TimedAgent(stopwatch.TimedMachine):
    """Wraps the server agent's state machine, and records how long each revision takes to be stored and to become
    ready.
    """

    def _ready(self, event: object, outputs: tuple[object, ...]) -> Iterator[tuple[names.Version, str]]:
        """Yield `(version, role name)` for each role that `event` reports as ready. If `outputs` report that the
        whole server is ready, also yield `(version, "")`.
        """
        ack = stopwatch.ack_in(event)
        for role in () if ack is None else ack.roles:
            if role.level >= messages.Level.READY and role.outcome is messages.Outcome.OK:
                assert ack is not None
                yield ack.version, role.role
        sent = (output.frame for output in outputs if isinstance(output, events.Send))
        for frame in sent:
            if isinstance(frame, messages.Ack) and stopwatch.is_ready(frame.state):
                yield frame.state.version, ""
