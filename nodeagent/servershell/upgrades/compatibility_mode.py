"""Switches this server's compatibility mode (`coordinator.host.compatibility`) on or off to match the rest of the
system.
"""

import os
from collections.abc import Iterable

from coordinator import names
from coordinator.config import topology
from coordinator.host import compatibility, logs
from coordinator.propagation import mirror
from tiercast.common import redaction, settings
from tiercast.connection.portable import agent

_LOG = logs.Log("servershell")


class CompatibilityMode:
    def __init__(self, layout: settings.ServerDirectoryLayout, content: mirror.Content) -> None:
        self._layout = layout
        self._explicit = compatibility.requested_mode(os.environ)
        self._published: tuple[str | None] | None = None
        self._commands_0_6: bool | None = None
        self.enabled = False
        """Whether the server is in mode 0.1, the only mode that changes how programs are started."""
        self.update(content, ())

    def update(self, content: mirror.Content, nodes: Iterable[topology.Node]) -> tuple[names.NodeName, ...]:
        """Update this server's compatibility mode to the one that the coordinator has published in `content`.
        Return the worker processes that must restart because the mode has changed.
        """
        if content.target is not None:
            self._tell_senders(is_on=content.target.commands_0_6 or self._explicit == compatibility.COMMANDS_0_6)
        if content.target is None or self._published == (content.target.published_mode,):
            return ()
        published = content.target.published_mode
        first = self._published is None
        before = self.enabled
        try:
            mode = compatibility.decide_and_record_mode(self._layout, explicit=self._explicit, published=published)
        except OSError as problem:
            _LOG.error("could not record the compatibility mode", reason=redaction.reason(problem))
            self.enabled = compatibility.is_server_in_mode_0_1(self._layout.root)
            return ()
        self._published, self.enabled = (published,), mode == compatibility.MODE
        if self.enabled == before:
            return ()
        _LOG.info("compatibility mode", enabled=self.enabled)
        return (
            () if first else tuple(node.name for node in nodes if compatibility.roles_restarted_by_switch(node.roles))
        )

    def _tell_senders(self, *, is_on: bool) -> None:
        """Record the mode 0.6-commands in a file, because it concerns the time when no agent is running."""
        if is_on == self._commands_0_6:
            return
        file = self._layout.root / agent.MODE_FILE
        try:
            if is_on:
                file.touch()
            else:
                file.unlink(missing_ok=True)
        except OSError as problem:
            _LOG.error("could not record the compatibility mode", reason=redaction.reason(problem))
        else:
            self._commands_0_6 = is_on

    def roles_sharing_folder(self, node: topology.Node) -> list[str]:
        """Return the roles of a worker process that use the process's folder as their working directory, as under
        release 0.1.0. The list is empty unless the compatibility mode is on.
        """
        return [role.name for role in compatibility.roles_sharing_directory(node.roles)] if self.enabled else []
