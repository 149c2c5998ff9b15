"""Run a program's own `check` command on new files, in a folder beside those in use."""

from coordinator import role
from coordinator.support import redaction
from nodeagent.roles import process_params
from nodeagent.roles.programs import captured, program

CHECK_TIMEOUT_S = 30.0
REHEARSED_S = 10.0  # the preparation of a revision waits for it


async def judge(wanted: program.Program, within_s: float = CHECK_TIMEOUT_S) -> None:
    """Raises RoleRefusedError `check_failed`, `OSError`; nothing has changed then.

    If the program's user is going to change, the new user cannot reach the folder yet: the check then runs at the
    start.
    """
    if wanted.params.check is None or not wanted.owns_state:
        return
    with wanted.files.trial() as place:
        wanted.files.fill(place, wanted.texts(place))
        wanted.hand_over(place)
        wanted.share_files(place)
        command = wanted.command(wanted.params.check, place)
        outcome = await captured.run(wanted.context.launcher, command, within_s)
    if not outcome.good:
        text = outcome.describe(command.argv[0], within_s).replace(str(place), str(wanted.files.directory))
        raise role.RoleRefusedError("check_failed", text)


async def rehearse(params: process_params.ProcessParams, context: role.Context) -> str:
    """See `role.RoleType.rehearse`."""
    wanted = program.Program(params, context)
    try:
        wanted.state.mkdir(mode=0o700, parents=True, exist_ok=True)
        wanted.check()
        await judge(wanted, REHEARSED_S)
    except role.RoleRefusedError as refused:
        return refused.detail
    except OSError as problem:
        return f"it could not be tried out: {redaction.reason(problem)}"
    return ""
