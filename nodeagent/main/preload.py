"""Loads the code that most worker processes need, and detects when that code changes on disk."""

import contextlib
import gc
import hashlib
import importlib
import os
import sys
import time
from collections.abc import Iterable

import anyio
import msgspec
from cryptography.hazmat.primitives.asymmetric import ed25519

from nodeagent.basedrole import events
from nodeagent.main import heap_gaps, immortal, node
from nodeagent.roles import process_params
from nodeagent.supervision import ready_marks, spec
from tiercast.api import program_messages
from tiercast.common import clock
from tiercast_core import effects
from tiercast_core.host import event_loop, procfs
from tiercast_core.support import syscalls

MODULES = (
    "anyio._backends._asyncio",
    "coordinator.role_types",
    "nodeagent.roles.greeter_type",
    "nodeagent.roles.job_type",
    "nodeagent.roles.process",
    "nodeagent.roles.process_type",
)
"""The modules to load in advance, which each worker process would otherwise import after its start."""
AGENT_MODULES = (
    "coordinator.ic.ic",
    "cryptography.hazmat.backends.openssl.backend",
    "encodings.idna",
)
"""The modules that are worth loading only if the server agent shares them. The agent and a site relay both
need nearly all of this code.
"""
DEVELOPMENT_MODULES = ("coordinator.runtime.roles.mic", "coordinator.runtime.roles.ws")
"""The modules that the fork server of `tiercast dev` loads once for both worker processes, while the agent starts."""
DECODED_TYPES = (
    effects.Command,
    effects.ProcessId,
    events.DesiredRole,
    program_messages.History,
    process_params.ProcessParams,
    ready_marks.Progress,
    spec.Spec,
)
"""The types that a worker process decodes. msgspec analyzes a type on first use, and stores the result in the class."""


class LoadedCodeSnapshot:
    """A snapshot of the files from which this process has loaded its code, used to detect an upgrade."""

    def __init__(self, files: Iterable[str], directories: Iterable[str], since: float) -> None:
        """Record the current state of the loaded code files, so that a later upgrade can be detected. `since` is
        the time at which this process began to load `files`.

        The state of `directories` is recorded too, because installing a package changes one of those directories.
        """
        files = list(files)
        self._paths = "\0".join([*files, *directories])  # one object, so that a check unshares few pages
        self._state = self._files_fingerprint()
        now = clock.SystemClock().wall()
        self._changed_while_loading = any(since < _file_stamp(path)[0] <= now for path in files)

    def is_outdated(self) -> bool:
        """Return whether the code on disk may differ from the loaded code, because a recorded file or directory has
        been modified, replaced, created or deleted.
        """
        return self._changed_while_loading or self._files_fingerprint() != self._state

    def _files_fingerprint(self) -> int:
        return hash(tuple(map(_file_stamp, self._paths.split("\0"))))


def _file_stamp(path: str) -> tuple[float, int, int]:
    try:
        status = os.stat(path)  # noqa: PTH116 several times faster than pathlib
    except OSError:
        return (0.0, 0, 0)
    return (status.st_ctime, status.st_ino, status.st_size)


def import_shared_code(*optional: str, immortalize: bool = True) -> LoadedCodeSnapshot:
    """Import and initialize the code that worker processes have in common. The fork server calls this function
    once, so that the worker processes need not load the code themselves. The `optional` modules are
    loaded too, if they can be. Return a snapshot of the loaded files.
    """
    gc.disable()  # nearly everything that an import creates stays alive
    for name in MODULES:
        importlib.import_module(name)
    for name in optional:
        with contextlib.suppress(ImportError):
            importlib.import_module(name)
    for decoded in DECODED_TYPES:
        msgspec.json.Decoder(decoded)
    _ = anyio.open_signal_receiver  # AnyIO imports its module on first use
    event_loop.factory()
    node.role_entry_points()
    procfs.boot_id()
    hashlib.sha256()
    blank_key = ed25519.Ed25519PrivateKey.from_private_bytes(bytes(32))
    blank_key.public_key().verify(blank_key.sign(b""), b"")  # OpenSSL builds its tables on first use
    files = filter(None, (vars(module).get("__file__") for module in list(sys.modules.values())))
    code = LoadedCodeSnapshot([sys.executable, *files], sys.path, _start_time())
    gc.enable()
    gc.collect()
    if immortalize:
        immortal.mark_all()
        heap_gaps.fill()
    gc.freeze()  # a collection in a worker process would otherwise write to every object, and so copy it
    syscalls.release_free_memory()
    return code


def _start_time() -> float:
    """Return when this process started, in seconds since 1970."""
    own = procfs.stat("self")
    assert own is not None
    age_s = time.clock_gettime(time.CLOCK_BOOTTIME) - own.start_ticks / os.sysconf("SC_CLK_TCK")
    return clock.SystemClock().wall() - age_s
