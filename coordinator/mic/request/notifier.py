"""Wakes the coordinator's controllers and long polls when its state changes."""

import anyio


class Notifier:
    """Wakes the tasks that wait for the state to change.

    During a rollout, hundreds of reports arrive that only change the counts. Those reports wake the callers of
    `wait`, but not the callers of `changed`.
    """

    def __init__(self) -> None:
        self._change: anyio.Event | None = None
        self._anything: anyio.Event | None = None

    def notify(self) -> None:
        """Announce a significant change, such as a new revision, a new rollout state or a loss of leadership."""
        change, self._change = self._change, None
        if change is not None:
            change.set()
        self.progressed()

    def progressed(self) -> None:
        """Announce reports from servers that have not changed the state of the rollout."""
        anything, self._anything = self._anything, None
        if anything is not None:
            anything.set()

    async def wait(self) -> None:
        """Wait for the next `notify` or `progressed`."""
        if self._anything is None:
            self._anything = anyio.Event()
        await self._anything.wait()

    async def changed(self) -> None:
        """Wait for the next `notify`."""
        await self.next_change().wait()

    def next_change(self) -> anyio.Event:
        """Return the event that the next `notify` sets."""
        if self._change is None:
            self._change = anyio.Event()
        return self._change
