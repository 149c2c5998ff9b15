"""Runs a program's `check` command on its new files, in a temporary directory next to the files that are in use."""

import anyio

from nodeagent.roles import process_params
from nodeagent.roles.programs import captured, program, sandbox
from tiercast.common import redaction
from tiercast_core import role

CHECK_TIMEOUT_S = 30.0
REHEARSED_S = 10.0  # the preparation of a revision waits for it


async def validate_files(wanted: program.Program, within_s: float = CHECK_TIMEOUT_S) -> None:
    """Run the program's `check` command on its new files, without changing the files in use. Raises
    `RoleRefusedError` with the code `check_failed`, or `OSError`.

    If the new parameters change the program's user, the check is postponed until the program starts, because the
    new user cannot access the state directory yet.
    """
    if wanted.params.check is None or not wanted.can_write_state_directory:
        return
    with wanted.files.scratch_directory() as place:
        wanted.files.fill_scratch(place, wanted.file_specs(place))
        wanted.chown(place)
        wanted.make_files_reachable(place)
        command = wanted.command(wanted.params.check, place)
        outcome = await captured.run(wanted.context.launcher, command, within_s, outlives_program=True)
    if not outcome.is_success:
        text = outcome.describe(command.argv[0], within_s).replace(str(place), str(wanted.files.directory))
        raise role.RoleRefusedError("check_failed", text)


async def dry_run(params: process_params.ProcessParams, context: role.Context) -> str:
    """Check whether a program could start with the parameters of a prepared revision, without starting the program.
    Return the problem, or an empty string if there is none.
    """
    wanted = program.Program(params, context)
    try:
        wanted.state.mkdir(mode=0o700, parents=True, exist_ok=True)
        wanted.check()
        await validate_files(wanted, REHEARSED_S)
    except role.RoleRefusedError as refused:
        return refused.detail
    except OSError as problem:
        return f"cannot check the program on this server: {redaction.reason(problem)}"
    finally:
        with anyio.CancelScope(shield=True):
            await sandbox.remove_private_tmp(context)  # the context is not that of the running role
    return ""
