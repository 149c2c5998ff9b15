"""Deletes the saved settings of the roles that have left this server, and of the folders that it no longer gets."""

import pathlib

import anyio
import anyio.to_thread

from nodeagent.servershell import core
from nodeagent.supervision import saved_settings
from tiercast_core import names
from tiercast_core.document import expansion, published_keys, references, topology

RETRY_S = 60.0
_Kept = tuple[frozenset[str], tuple[str, ...]]


class Sweeper:
    """Compares the saved settings with the running document whenever that matters."""

    def __init__(self, server_directory: pathlib.Path, shell: core.Shell) -> None:
        self._directory, self._shell = server_directory, shell
        self._swept: _Kept | None = None
        self._wake = anyio.Event()

    def notify(self, *, has_worker_ended: bool = False) -> None:
        """Check again. A program can save values until it has stopped, so the end of a worker counts as a change."""
        if has_worker_ended:
            self._swept = None
        self._wake.set()

    async def run(self) -> None:
        while True:
            self._wake, is_complete = anyio.Event(), True
            own, expanded = self._shell.admission, self._shell.expanded
            if own is not None and expanded is not None and (kept := _find_kept(expanded, own.name)) != self._swept:
                self._swept = kept
                is_complete = await anyio.to_thread.run_sync(saved_settings.remove_withdrawn, self._directory, *kept)
                self._swept = self._swept if is_complete else None
            with anyio.move_on_after(None if is_complete else RETRY_S):
                await self._wake.wait()


def _find_kept(expanded: expansion.Expanded, server: names.ServerName) -> _Kept:
    """Return the identities of a server's programs, including disabled ones, and the prefixes published to it."""
    if (place := topology.placement_of(expanded.document, server)) is None:
        return frozenset(), ()
    programs = (one for one in expanded.by_server.get(server, ()) if one.type in references.PROGRAMS)
    published = published_keys.prefixes_for_site(expanded.document, place.site)
    return frozenset(one.identity for one in programs), tuple(prefix.decode() for prefix in published)
