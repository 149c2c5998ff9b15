"""Defines `tiercast kv render`, which renders keys and ready services into files. The work is done in `render`."""

import pathlib

import click

from tiercast import errors
from tiercast.common import key_names
from tiercast_cli.console import exits, options, session
from tiercast_cli.keys import kv_programs, kv_published
lazy from tiercast_cli.keys.render import renderer, sources


@click.command(cls=kv_programs.Command)
@click.argument("template", type=click.Path(path_type=pathlib.Path))
@click.argument("file", type=click.Path(path_type=pathlib.Path))
@click.argument("more", metavar="[TEMPLATE FILE]...", nargs=-1, type=click.Path(path_type=pathlib.Path))
@click.option("--watch", is_flag=True, help="Keep the file up to date until you press Ctrl-C.")
@click.option(
    "--strict/--no-strict", default=True, help="Keep the old file if the template causes a warning [default: strict]."
)
@click.option(
    "--key-prefix",
    metavar="PREFIX",
    callback=options.not_empty,
    help="Look up the template's keys in this folder, except for names that start with /.",
)
@click.option(
    "--check",
    metavar="COMMAND",
    multiple=True,
    help=(
        "Replace the file only if this command succeeds. {file} stands for the path of the new file. With several "
        "files, give one check for all of them, or one for each."
    ),
)
@click.option(
    "--settle",
    type=options.Duration(),
    default=None,
    help="With --watch, hold back even the first change of a burst until nothing has changed for this time.",
)
@click.option(
    "--acknowledge",
    metavar="FOLDER",
    callback=options.not_empty,
    help="With --watch, report on this folder instead of those that the templates read.",
)
@click.option(
    "--metrics",
    metavar="URL",
    help="With --watch, read the program's Prometheus metrics here, and reject keys that make its requests fail or "
    "slow down.",
)
@kv_published.base_option
@kv_published.local_options
@options.system
def render(  # noqa: PLR0913 one for each option
    template: pathlib.Path,
    file: pathlib.Path,
    more: tuple[pathlib.Path, ...],
    check: tuple[str, ...],
    settle: float | None,
    key_prefix: str | None,
    *,
    acknowledge: str | None,
    metrics: str | None,
    watch: bool,
    strict: bool,
    base: bool,
    socket: str | None,
) -> int:
    """Render keys and ready services into a file, and run COMMAND if the file has changed.

    TEMPLATE is a Jinja template that can use key(NAME), keys(PREFIX), dirs(PREFIX), services(NAME), env(NAME),
    server.name and site.name. FILE is replaced atomically, and keeps its owner and mode. If FILE is -, the result is
    printed. Several pairs of TEMPLATE and FILE are rendered from one revision, and COMMAND runs once for all of them.

    If a key is missing or the template has an error or a warning, FILE is kept and the exit code is 3. If the check or
    COMMAND fails, the exit code is 5. With --watch, the command reports such errors, continues, and retries. It also
    confirms or rejects the settings in the folders that it reads, so a write that breaks FILE fails.
    """
    console, templates, files = session.current(), (template, *more[::2]), (file, *more[1::2])
    for option, value in (("--acknowledge", acknowledge), ("--settle", settle), ("--metrics", metrics)):
        if value is not None and not watch:
            raise errors.UsageError(f"{option} requires --watch")
    if len(templates) != len(files):
        raise errors.UsageError(f"the template {templates[-1]} has no FILE", hint="write -- before a command")
    if unusable := [str(path) for path in files if path.name in {"", ".."}]:
        raise errors.UsageError(f"FILE must be the path of a file, not {unusable[0]!r}")
    pairs = list(map(renderer.Pair, templates, files, _assign_checks(check, len(files)), strict=False))
    if check and not any(renderer.FILE in argument for pair in pairs for argument in pair.check):
        console.message(f"warning: the check does not contain {renderer.FILE}, so it cannot see the new content")
    prefix = _absolute_folder("--key-prefix", key_prefix or key_names.ROOT)
    folder = _absolute_folder("--acknowledge", acknowledge) if acknowledge else ""
    source = sources.Coordinator(console, wants_base=base) if socket is None else sources.Local(console, socket)
    chosen = renderer.Options(pairs, kv_programs.program(), prefix, strict, folder, metrics)
    job = renderer.Renderer(console, source, chosen)
    try:
        with kv_programs.exit_on_signals():
            if watch:
                job.watch(settle or 0.0)
            return job.render_once()
    except KeyboardInterrupt:
        return exits.Exit.INTERRUPTED


def _absolute_folder(option: str, name: str) -> str:
    folder, root = name.removesuffix("/") + "/", key_names.ROOT
    if folder.startswith("/") and not folder.startswith(root):
        raise errors.UsageError(
            f"{option} must be below {root}, but is {name!r}",
            hint=f"omit the first slash or, for keys that an etcd client has written, give {root}{folder}",
        )
    return folder if folder.startswith("/") else root + folder


def _assign_checks(checks: tuple[str, ...], files: int) -> list[list[str]]:
    """Return the arguments of each file's check. For a single file, the last --check counts."""
    if not checks:
        return [[]] * files
    if 1 in {files, len(checks)}:
        return [kv_programs.split_command("--check", checks[-1])] * files
    if len(checks) != files:
        raise errors.UsageError(
            f"there are {len(checks)} checks for {files} files",
            hint="give one --check for all files, or one for each; `--check true` accepts any file",
        )
    return [kv_programs.split_command("--check", check) for check in checks]
