"""Reads and validates the files of a document without blocking the coordinator.

A large document, or one with file templates, is read in a child process with limits on CPU time and memory. The limit
on a template's steps normally ends the work much earlier. These limits catch whatever the steps do not count. Any
other document is read in a thread, because even a short source can describe 10,000 servers.

The process that reads a document remembers it, and next time compiles and validates only the changed sites.
"""

import math
import re
import resource
from collections.abc import Callable, Sequence

import anyio
import anyio.to_process
import anyio.to_thread
import msgspec

from tiercast.api import findings
from tiercast.common import limits
from tiercast_core import role
from tiercast_core.document import model, reading
from tiercast_core.document.compiler import running

INLINE_BYTES = 256 * 1024  # below this, parsing needs less memory than a child process
_JINJA_TAG = re.compile(rb"\{[%{#]|\\[xuU\r\n]")
"""Matches the start of a tag or comment, and the escape sequences with which YAML or JSON could spell one."""

Files = Sequence[tuple[str, bytes]]
Catalogues = Callable[[], role.Catalogue]


def may_have_templates(files: Files) -> bool:
    """Return whether a document may contain a file template with tags. False means that it certainly does not."""
    return any(_JINJA_TAG.search(data) for _name, data in files)


class CompilerCache:
    """What a coordinator keeps from one document to the next."""

    def __init__(self) -> None:
        self.memo = reading.Memo()
        self.received: model.Document | None = None
        """The last document from a child process."""
        self.threads = anyio.CapacityLimiter(1)  # a second thread would only take more memory


def validate_files(
    files: Files,
    catalogues: Catalogues,
    basis: running.RunningSystem = running.NONE,
    memo: reading.Memo | None = None,
) -> reading.Reading:
    """Read and validate the files of a document. The function can run in this process or in a child process."""
    sources = [reading.Source(name, data) for name, data in files]
    result = reading.check(sources, catalogues(), basis, memo)
    if result.document is None:
        return result
    try:
        document = model.normalise(result.document, memo.validated.last.document if memo else None)
    except RecursionError, ValueError:  # rule S19 has reported the cause
        document = None
    return msgspec.structs.replace(result, document=document)


async def validate_with_limits(
    files: Files,
    catalogues: Catalogues,
    basis: running.RunningSystem = running.NONE,
    workspace: CompilerCache | None = None,
) -> reading.Reading:
    """Read and validate the files of a document. If the work exceeds a limit, the result is a validation error."""
    workspace = workspace or CompilerCache()
    size_bytes = sum(len(data) for _name, data in files)
    if size_bytes < INLINE_BYTES and not may_have_templates(files):
        workspace.received = None
        return await anyio.to_thread.run_sync(
            validate_files, files, catalogues, basis, workspace.memo, limiter=workspace.threads
        )
    workspace.memo = reading.Memo()
    cpu_s = limits.COMPILE_CPU_S + size_bytes // limits.COMPILE_BYTES_PER_S
    memory_bytes = limits.COMPILE_MEMORY_BYTES + size_bytes * limits.COMPILE_MEMORY_PER_BYTE
    try:
        result, body = await anyio.to_process.run_sync(
            _validate_in_child, files, catalogues, basis, cpu_s, memory_bytes, cancellable=True
        )
    except anyio.BrokenWorkerProcess, MemoryError:
        message = (
            "the process that compiles the document was stopped, probably because it needs too much CPU time or memory "
            f"(limits {cpu_s} s and {memory_bytes // 2**20:,} MiB)"
        )
        hint = "simplify the file templates, and check that the coordinator's server has free memory"
        return reading.Reading(None, (findings.Finding("S19", "error", (), message, hint),), {})
    if body is None:
        return result
    workspace.received = await anyio.to_thread.run_sync(model.from_canonical, body, workspace.received)
    return msgspec.structs.replace(result, document=workspace.received)


_MEMO_OF_CHILD = reading.Memo()


def _validate_in_child(
    files: Files, catalogues: Catalogues, basis: running.RunningSystem, cpu_s: int, memory_bytes: int
) -> tuple[reading.Reading, bytes | None]:
    """Read a document in the child process, and return the flat document separately in its canonical form. The process
    is reused, so the limit is added to the CPU time used so far.
    """
    usage = resource.getrusage(resource.RUSAGE_SELF)
    for kind, limit in (
        (resource.RLIMIT_CPU, math.ceil(usage.ru_utime + usage.ru_stime) + cpu_s),
        (resource.RLIMIT_DATA, memory_bytes),
        (resource.RLIMIT_CORE, 0),  # the signal at the CPU limit would write a core file
    ):
        hard = resource.getrlimit(kind)[1]
        resource.setrlimit(kind, (limit if hard == resource.RLIM_INFINITY else min(limit, hard), hard))
    result = validate_files(files, catalogues, basis, _MEMO_OF_CHILD)
    body = None if result.document is None else model.canonical(result.document)
    return msgspec.structs.replace(result, document=None), body
