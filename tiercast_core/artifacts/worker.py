"""Imports, exports and verifies artifacts (see `content`) in a child process with a low priority.

These tasks need up to a few hundred MiB of memory and seconds of CPU time. A child process returns that memory when
it exits, and never delays the heartbeats of its parent.
"""

import gc
import os
import pathlib
import signal
import sys
from typing import Literal

import msgspec

from tiercast import errors
from tiercast.common import redaction
from tiercast_core.artifacts import content, increments, pack, release, sharing, store
from tiercast_core.support import syscalls

NICENESS = 10
_ERRORS = (
    *(pack.DamagedPackError, pack.DamagedBaseError, errors.DamagedError),
    *(errors.NoSpaceError, errors.TooLargeError, errors.UsageError),
)


class Task(msgspec.Struct, frozen=True):
    action: Literal["import", "export", "verify", "adopt", "share", "back up"]
    """`adopt` imports the release from which this process runs. `share` and `back up` need no digest."""
    digest: str
    base: str = ""
    pack_id: str = ""
    """For an `import` task, the id of the fully downloaded pack in the store's `partial` folder."""
    name: str = ""
    series: tuple[tuple[str, str], ...] = ()
    """For a `back up` task, the digest and the name of each artifact."""
    folder: bytes = b""
    """For a `back up` task, the folder that receives the increments."""


class _Result(msgspec.Struct, frozen=True):
    summary: content.Summary = content.Summary()
    code: str = ""
    message: str = ""


def run_in_process(artifacts: store.Store, task: Task) -> content.Summary:
    """Import, export or verify an artifact in this process. Errors from the functions in `content` are passed on to
    the caller.
    """
    match task.action:
        case "import":
            return content.import_pack(artifacts, artifacts.partial(task.pack_id), task.digest, task.name)
        case "verify":
            return content.verify(artifacts, task.digest)
        case "adopt":
            if (folder := release.running_folder()) is not None:
                content.import_release(artifacts, folder)
        case "export":
            content.export_pack(artifacts, task.digest, task.base)
        case "share":
            sharing.link_identical_files(artifacts)
        case "back up":
            increments.write(artifacts, task.series, pathlib.Path(os.fsdecode(task.folder)))
    return content.Summary()


async def run(artifacts: store.Store, task: Task) -> content.Summary:
    """Import, export or verify an artifact in a child process, which is killed if the caller is cancelled. Raises
    `TiercastError` if the task fails.
    """
    import anyio  # noqa: PLC0415 the child starts in half the time without it

    request = msgspec.msgpack.encode((os.fsencode(artifacts.root), artifacts.read_only, task))
    try:
        child = await anyio.run_process([sys.executable, "-P", "-m", __name__], input=request, check=False)
    except OSError as error:
        raise translate_os_error(error) from error
    if child.returncode:
        cause = child.stderr.decode(errors="replace").strip().rpartition("\n")[2][:200]
        raise errors.TiercastError(
            "the child process for packing, unpacking and verifying artifacts ended with status "
            f"{child.returncode}{cause and f': {cause}'}"
        )
    result = msgspec.msgpack.decode(child.stdout, type=_Result)
    if result.code:
        raise next((kind for kind in _ERRORS if kind.code == result.code), errors.TiercastError)(result.message)
    return result.summary


def translate_os_error(error: OSError) -> errors.TiercastError:
    """Convert an `OSError` from storing an artifact to a `TiercastError` with a message for users. A full disk
    becomes `NoSpaceError`.
    """
    if errors.lacking(error) == "disk_full":
        return errors.NoSpaceError("cannot store the artifact: the disk of the artifact store is full")
    return errors.TiercastError(f"cannot store the artifact: {redaction.reason(error)}")


def _main() -> None:
    syscalls.signal_on_parent_exit(signal.SIGKILL)
    os.nice(NICENESS)
    root, read_only, task = msgspec.msgpack.decode(sys.stdin.buffer.read(), type=tuple[bytes, bool, Task])
    try:
        result = _Result(run_in_process(store.Store(pathlib.Path(os.fsdecode(root)), read_only), task))
    except (errors.TiercastError, OSError) as error:
        problem = translate_os_error(error) if isinstance(error, OSError) else error
        result = _Result(code=problem.code, message=problem.message)
    sys.stdout.buffer.write(msgspec.msgpack.encode(result))
    gc.freeze()  # spares the collections of the interpreter's shutdown


if __name__ == "__main__":
    _main()
