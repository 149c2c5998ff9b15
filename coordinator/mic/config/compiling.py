"""Reads and validates the files of a document without blocking the coordinator.

A large document, or one with file templates, is read in a child process with limits on CPU time and memory. The limit
on a template's steps normally ends the work much earlier. These limits catch whatever the steps do not count.
"""

import math
import re
import resource
from collections.abc import Callable, Sequence

import anyio
import anyio.to_process

from coordinator import limits, role
from coordinator.config import findings, reading
from coordinator.config.compiler import running

INLINE_BYTES = 64 * 1024  # about 50 ms of YAML; starting a child process takes longer
_FLAT_PER_YAML = 16  # bytes of the running document that take as long to decode as one byte of YAML
_JINJA_TAG = re.compile(rb"\{[%{#]|\\[xuU\r\n]")
"""Matches the start of a tag or comment, and the escape sequences with which YAML or JSON could spell one."""

Files = Sequence[tuple[str, bytes]]
Catalogues = Callable[[], role.Catalogue]


def may_have_templates(files: Files) -> bool:
    """Return whether a document may contain a file template with tags. False means that it certainly does not."""
    return any(_JINJA_TAG.search(data) for _name, data in files)


def judged(files: Files, catalogues: Catalogues, basis: running.Running = running.NONE) -> reading.Reading:
    """Read and validate the files of a document. The function can run in this process or in a child process."""
    return reading.check([reading.Source(name, data) for name, data in files], catalogues(), basis)


async def checked(
    files: Files, catalogues: Catalogues, basis: running.Running = running.NONE
) -> reading.Reading:
    """Read and validate the files of a document. If the work exceeds a limit, the result is a validation error."""
    size_bytes = sum(len(data) for _name, data in files) + len(basis.body) // _FLAT_PER_YAML
    if size_bytes < INLINE_BYTES and not may_have_templates(files):
        return judged(files, catalogues, basis)
    cpu_s = limits.COMPILE_CPU_S + size_bytes // limits.COMPILE_BYTES_PER_S
    memory_bytes = limits.COMPILE_MEMORY_BYTES + size_bytes * limits.COMPILE_MEMORY_PER_BYTE
    try:
        return await anyio.to_process.run_sync(
            _limited, files, catalogues, basis, cpu_s, memory_bytes, cancellable=True
        )
    except (anyio.BrokenWorkerProcess, MemoryError):
        message = (
            "the process that compiles the document was stopped, probably because it needs too much CPU time or memory "
            f"(limits {cpu_s} s and {memory_bytes // 2**20:,} MiB)"
        )
        hint = "simplify the file templates, and check that the coordinator's server has free memory"
        return reading.Reading(None, (findings.Finding("S19", "error", (), message, hint),), {})


def _limited(
    files: Files, catalogues: Catalogues, basis: running.Running, cpu_s: int, memory_bytes: int
) -> reading.Reading:
    """Read a document in the child process. The process is reused, so the limit is added to the CPU time used so far."""
    usage = resource.getrusage(resource.RUSAGE_SELF)
    for kind, limit in (
        (resource.RLIMIT_CPU, math.ceil(usage.ru_utime + usage.ru_stime) + cpu_s),
        (resource.RLIMIT_DATA, memory_bytes),
        (resource.RLIMIT_CORE, 0),  # the signal at the CPU limit would write a core file
    ):
        hard = resource.getrlimit(kind)[1]
        resource.setrlimit(kind, (limit if hard == resource.RLIM_INFINITY else min(limit, hard), hard))
    return judged(files, catalogues, basis)
