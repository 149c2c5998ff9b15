"""Loads the modules that need joserfc and aiohttp, so that a coordinator without pods never loads these libraries."""

import importlib

import anyio.to_thread

_MODULES = ("coordinator.accounts.pods.identities", "coordinator.accounts.pods.kubernetes")
_loaded: set[str] = set()


async def load() -> None:
    """Import the modules in a thread, because the first import takes long enough to delay heartbeats."""
    for name in _MODULES:
        if name not in _loaded:
            await anyio.to_thread.run_sync(importlib.import_module, name)
            _loaded.add(name)
