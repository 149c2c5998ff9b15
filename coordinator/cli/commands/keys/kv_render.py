"""Defines `tiercast kv render`, which renders keys and ready services into a file. The work is done in `render`."""

import pathlib
import shlex

import click

from coordinator import errors
from coordinator.cli import exits, options, session
from coordinator.cli.commands.keys import kv_programs, kv_published

_SHELL_OPERATORS = frozenset({"&&", "||", "|", ";", "&", "<", ">", ">>", "2>", "2>&1"})


@click.command(cls=kv_programs.Command)
@click.argument("template", type=click.Path(path_type=pathlib.Path))
@click.argument("file", type=click.Path(path_type=pathlib.Path))
@click.option("--watch", is_flag=True, help="Keep the file up to date until you press Ctrl-C.")
@click.option(
    "--check",
    metavar="COMMAND",
    default=None,
    help="Replace the file only if this command succeeds. {file} stands for the path of the new file.",
)
@click.option(
    "--settle",
    type=options.Duration(),
    default=None,
    help="With --watch, hold back even the first change of a burst until nothing has changed for this time.",
)
@kv_published.local_options
@options.system
def render(
    template: pathlib.Path,
    file: pathlib.Path,
    check: str | None,
    settle: float | None,
    *,
    watch: bool,
    socket: str | None,
) -> int:
    """Render keys and ready services into a file, and run COMMAND if the file has changed.

    TEMPLATE is a Jinja template that can call key(NAME), key(NAME, DEFAULT), keys(PREFIX) and services(TEMPLATE). All
    keys are read at one revision. FILE is replaced atomically, and keeps its owner and mode.

    If a key is missing or the template has an error, FILE is kept and the exit code is 3. If the check or COMMAND
    fails, the exit code is 5. With --watch, the command reports such errors, continues, and retries.
    """
    from coordinator.cli.commands.keys.render import renderer, sources  # noqa: PLC0415 only this command needs Jinja

    console = session.current()
    if settle is not None and not watch:
        raise errors.UsageError("--settle requires --watch")
    if file.name in {"", "-", ".."}:
        raise errors.UsageError(f"FILE must be the path of a file, not {str(file)!r}")
    check_arguments = () if check is None else _split_check(check)
    if check is not None and renderer.FILE not in check:
        console.message(f"warning: the check does not contain {renderer.FILE}, so it cannot see the new content")
    source = sources.Coordinator(console) if socket is None else sources.Local(console, socket)
    job = renderer.Renderer(console, source, renderer.Options(template, file, check_arguments, kv_programs.program()))
    try:
        with kv_programs.exit_on_signals():
            if watch:
                job.watch(settle or 0.0)
            return job.render_once()
    except KeyboardInterrupt:
        return exits.Exit.INTERRUPTED


def _split_check(check: str) -> list[str]:
    try:
        arguments = shlex.split(check)
    except ValueError:
        raise errors.UsageError("--check has an unfinished quotation or escape") from None
    if not arguments:
        raise errors.UsageError("--check must not be empty")
    if operator := next((argument for argument in arguments if argument in _SHELL_OPERATORS), None):
        raise errors.UsageError(
            f"--check contains {operator}, but does not run in a shell",
            hint="""write --check "sh -c '...'", or put the commands into a script""",
        )
    return arguments
