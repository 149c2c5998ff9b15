"""Wakes the coordinator's controllers and long polls when its state changes."""

import anyio


class Notifier:
    """Wakes the tasks that wait for the coordinator's state to change.

    During a rollout, servers send hundreds of reports that only change the number of ready servers. Those reports
    wake the tasks that called `wait`. Tasks that called `wait_for_change` are woken only by significant changes.
    """

    def __init__(self) -> None:
        self._change: anyio.Event | None = None
        self._anything: anyio.Event | None = None

    def notify(self) -> None:
        """Announce a significant change, such as a new revision, a new rollout state or a loss of leadership."""
        change, self._change = self._change, None
        if change is not None:
            change.set()
        self.notify_progress()

    def notify_progress(self) -> None:
        """Announce progress reports from servers that have not changed the rollout's state. Only the tasks that
        follow the rollout's progress are woken.
        """
        anything, self._anything = self._anything, None
        if anything is not None:
            anything.set()

    async def wait(self) -> None:
        """Wait for the next state change of any kind, including a progress report from a server."""
        if self._anything is None:
            self._anything = anyio.Event()
        await self._anything.wait()

    async def wait_for_change(self) -> None:
        """Wait for the next significant state change, ignoring progress reports from servers."""
        await self.next_change().wait()

    def next_change(self) -> anyio.Event:
        """Return an `anyio.Event` that is set by the next call of `notify`."""
        if self._change is None:
            self._change = anyio.Event()
        return self._change
