"""Checks and sets the priority and the resource limits of a program.

A limit is either enforced as written or rejected with `limit_unavailable`. Only `open_files` in a
`tiercast/1` document is lowered instead, with a warning.
"""

import os
import pathlib
import resource

from nodeagent.roles import process_params
from nodeagent.supervision import child_setup, control_group
from tiercast_core import effects, role

NICE_CEILING = 20  # RLIMIT_NICE permits nice values down to 20 minus the limit: getrlimit(2)


def check(params: process_params.ProcessParams, *, may_lower: bool = False) -> None:
    """Raise `RoleRefusedError` (`limit_unavailable`) if this server may not set one of the program's limits."""
    current_nice = os.getpriority(os.PRIO_PROCESS, 0)
    if params.nice and params.nice < current_nice and not child_setup.can_set_limits(effects.Bounds(nice=params.nice)):
        lowest = min(current_nice, NICE_CEILING - resource.getrlimit(resource.RLIMIT_NICE)[0])
        raise _limit_unavailable_error(
            f"the parameter nice is {params.nice}, but the lowest value that this server may set is {lowest}; "
            "raise nice, or give the server agent CAP_SYS_NICE"
        )
    files, data = open_files(params.limits, may_lower=may_lower), data_rlimit_bytes(params.limits)
    for name, kind, value, unit, bounds in (
        ("open_files", resource.RLIMIT_NOFILE, files, "", effects.Bounds(open_files=files)),
        ("memory", resource.RLIMIT_DATA, data, " bytes", effects.Bounds(data_bytes=data)),
    ):
        hard = resource.getrlimit(kind)[1]
        if hard != resource.RLIM_INFINITY and value > hard and not child_setup.can_set_limits(bounds):
            raise _limit_unavailable_error(
                f"limits.{name} is {value}{unit}, but the hard limit on this server is {hard}{unit}; "
                f"lower limits.{name}, or raise the hard limit of the server agent"
            )
    if params.limits.cpu is not None and (obstacle := control_group.why_controller_unusable("cpu")):
        raise _limit_unavailable_error(f"limits.cpu cannot be enforced on this server: {obstacle}")


def open_files(limits: process_params.Limits, *, may_lower: bool) -> int:
    """Return the `RLIMIT_NOFILE` value for the program, or 0 if none is needed."""
    wanted, hard = limits.open_files or 0, resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    is_above = hard != resource.RLIM_INFINITY and wanted > hard
    return (
        hard if may_lower and is_above and not child_setup.can_set_limits(effects.Bounds(open_files=wanted)) else wanted
    )


def data_rlimit_bytes(limits: process_params.Limits) -> int:
    """Return the `RLIMIT_DATA` value for each of the program's processes, or 0 if none is needed. `RLIMIT_DATA`
    enforces the memory limit on servers that cannot enforce it with a cgroup.
    """
    memory = process_params.size_bytes(limits.memory)
    return memory if memory is not None and control_group.why_controller_unusable("memory") else 0


def memory_enforcement(limits: process_params.Limits) -> str:
    """Describe how this server enforces the memory limit. Return an empty string if there is no limit."""
    if limits.memory is None:
        return ""
    if obstacle := control_group.why_controller_unusable("memory"):
        return f"at most {limits.memory} for the data segment of each process (RLIMIT_DATA), because {obstacle}"
    return f"at most {limits.memory} for all processes together (cgroup)"


def enforce(limits: process_params.Limits, group: pathlib.Path | None) -> None:
    """Write the limits to the program's cgroup. Raises `RoleRefusedError` (`limit_unavailable`)."""
    memory = None if data_rlimit_bytes(limits) else process_params.size_bytes(limits.memory)
    cpu_percent = None if limits.cpu is None else int(limits.cpu[:-1])
    if memory is None and cpu_percent is None:
        return
    problem = "the cgroup cannot be created" if group is None else control_group.set_limits(group, memory, cpu_percent)
    if problem:
        raise _limit_unavailable_error(f"the program's limits cannot be enforced on this server: {problem}")


def _limit_unavailable_error(detail: str) -> role.RoleRefusedError:
    return role.RoleRefusedError("limit_unavailable", detail)
