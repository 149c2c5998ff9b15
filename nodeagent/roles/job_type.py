"""Declares the role type `job`. A job's program is validated and checked in advance exactly like the program of a
`process` role.
"""

from collections.abc import Callable

import msgspec

from nodeagent.roles import process_type
from nodeagent.roles.jobs import params
from tiercast_core import role
from tiercast_core.document import references


def _load() -> Callable[[], role.Role]:
    from nodeagent.roles.jobs import job_role  # noqa: PLC0415 only the worker process that runs a job needs it

    return job_role.JobRole


TYPE = msgspec.structs.replace(
    process_type.TYPE,
    name=references.JOB,
    params=params.JobParams,
    load=_load,
    reads_document=False,
    hot=params.can_reload,
    doubts=params.find_warnings,
)
