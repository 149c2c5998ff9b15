"""Installs a program's files and runs its `pre_start` and `post_stop` hooks. These steps are the same for
long-running programs and for jobs.
"""

import pathlib

import anyio

from nodeagent.roles.programs import file_check, program
from nodeagent.supervision import machine, machine_errors, output
from tiercast.common import redaction
from tiercast_core import effects, role

TAIL_BYTES = 200


async def install(target: program.Program) -> None:
    """Check that the program can run on this server, then create its directories and write its files.

    Raises `RoleRefusedError`, in which case the program's files are unchanged.
    """
    try:
        target.prepare()
        target.check()
        await target.check_ports()
        await file_check.validate_files(target)
        target.files.stage(target.file_specs())
        target.files.swap(target.file_specs())
        target.make_files_reachable()
    except OSError as error:
        raise write_failure_error(error) from error


def write_failure_error(error: OSError) -> role.RoleRefusedError:
    """Convert an `OSError` from writing a program's files into the `RoleRefusedError` that rejects the new
    parameters.
    """
    where = f" ({error.filename})" if isinstance(error.filename, str) else ""
    code, reason = machine_errors.classify(error) or ("cannot_write", redaction.reason(error) + where)
    reason = reason.encode(errors="replace").decode()  # the program may have chosen a name that is not UTF-8
    return role.RoleRefusedError(code, f"cannot write the program's files: {reason}")


async def run_hook(target: program.Program, argv: tuple[str, ...], name: str, timeout_s: float) -> None:
    """Run `pre_start` or `post_stop` with its output in the program's log. Cancelling the call kills the command.

    Raises `OSError` unless the command exits with status 0 in time.
    """
    launcher, log = target.context.launcher, target.context.log_path
    _, earlier_bytes = output.latest_run_tail(log, 0)
    process = launcher.spawn(target.command(argv))
    ended: effects.Exit | None = None
    try:
        with anyio.move_on_after(timeout_s):
            ended = await launcher.wait(process)
    finally:
        launcher.kill(process, machine.SIGKILL, group=True)
        with anyio.CancelScope(shield=True):
            await launcher.wait(process)
    if ended is None:
        raise OSError(f"{name} timed out after {timeout_s:g} s")
    if ended.status != 0:
        _, total_bytes = output.latest_run_tail(log, 0)
        text = output.last_line(pathlib.Path(log), min(TAIL_BYTES, total_bytes - earlier_bytes))
        raise OSError(f"{name} {machine.describe(ended.status)}" + (f": {text}" if text else ""))
