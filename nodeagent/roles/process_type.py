"""Declares the role type `process`, which turns any existing program into a role without code.

This module is cheap to import: it loads only what validation, placement and planning need.
"""

from collections.abc import Callable

from nodeagent.roles import process_params
from tiercast_core import effects, names, role


def _load() -> Callable[[], role.Role]:
    from nodeagent.roles import process  # noqa: PLC0415 only the node that runs one imports it

    return process.ProcessRole


def _check(params: role.Params) -> tuple[str, ...]:
    from nodeagent.roles.programs import executables  # noqa: PLC0415 as above

    assert isinstance(params, process_params.ProcessParams)
    return executables.problems(params)


async def _dry_run_program(params: role.Params, context: role.Context) -> str:
    from nodeagent.roles.programs import file_check  # noqa: PLC0415 as above

    assert isinstance(params, process_params.ProcessParams)
    return await file_check.dry_run(params, context)


def _program_command(params: role.Params, context: role.Context) -> effects.Command:
    from nodeagent.roles.programs import program  # noqa: PLC0415 as above

    assert isinstance(params, process_params.ProcessParams)
    return program.Program(params, context).command(())


TYPE = role.RoleType(
    name=names.RoleTypeName("process"),
    params=process_params.ProcessParams,
    load=_load,
    reads_document=False,
    stateful=process_params.is_stateful,
    ports=process_params.ports,
    hot=process_params.can_reload,
    check=_check,
    keeps_data=True,
    patience_s=process_params.ready_timeout_s,
    steady_s=process_params.steady_s,
    doubts=process_params.find_warnings,
    rehearse=_dry_run_program,
    cancellable=True,
    takes_secrets=True,
    program=_program_command,
)
