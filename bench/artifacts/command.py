"""Defines `tiercast bench artifacts`."""

import contextlib
import pathlib
import shutil
import tempfile
from collections.abc import Iterator

import click

from bench import measures, showing
from bench.artifacts import branch, live, sizes
from tiercast import errors
from tiercast_cli.console.output import printing

_PATH = click.Path(path_type=pathlib.Path, exists=True)


@click.command()
@click.option(
    "--update", "own", type=(_PATH, _PATH), multiple=True, metavar="OLD NEW",
    help="Measure the update between two of your folders or archives. You can repeat this option.",
)  # fmt: skip
@click.option(
    "--wheels", type=click.Path(path_type=pathlib.Path, file_okay=False), metavar="DIR",
    help="Measure updates of Django, NumPy and ruff. pip downloads their wheels into this folder.",
)  # fmt: skip
@click.option(
    "--live",
    "is_live",
    is_flag=True,
    help="Also measure a running branch behind a throttled network link. Needs root.",
)
@click.option(
    "--large",
    type=click.IntRange(0, 4096),
    default=1024,
    show_default=True,
    metavar="MIB",
    help=(
        "The artifact size for the memory measurement of --live, or 0 to skip it. Needs nine times "
        "this size in disk space."
    ),
)
@printing.output_option("table", "json")
def artifacts(
    own: tuple[tuple[pathlib.Path, pathlib.Path], ...],
    wheels: pathlib.Path | None,
    large: int,
    form: str,
    *,
    is_live: bool,
) -> int:
    """Measure the bytes that an update of an application needs, in comparison with rsync.

    Without --update and --wheels, the update is a small edit of Tiercast's own code.
    """
    if is_live and not branch.is_possible():
        raise errors.UsageError(
            "--live requires root privileges and the commands `ip` and `tc`",
            hint="run as root with iproute2 installed, or omit --live",
        )
    if shutil.which("rsync") is None:
        click.echo("rsync is not installed, so there is no comparison with it", err=True)
    updates = [(f"{old.name} to {new.name}", old, new) for old, new in own]
    updates += sizes.wheels(wheels) if wheels else ()
    return showing.drain(showing.Showing(form, None), _figures(updates, large << 20, is_live=is_live))


def _figures(updates: list[sizes.Update], large_bytes: int, *, is_live: bool) -> Iterator[measures.Measure]:
    with contextlib.ExitStack() as stack:
        scratch = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="tiercast-bench-")))
        run = live.Run(stack.enter_context(branch.running())) if is_live else None
        if run is not None and large_bytes:  # first, before smaller transfers have raised the peaks
            showing.progress("measuring the memory")
            yield run.memory(large_bytes)
        for update in updates or [sizes.own_source(scratch)]:
            showing.progress(update[0])
            with tempfile.TemporaryDirectory(dir=scratch) as name:
                folder = pathlib.Path(name)
                yield from sizes.figures(update, folder)
                if run is not None:
                    yield run.line_bytes(update[0], folder / "old", folder / "new")
        if run is not None:
            showing.progress("measuring a throttled link and the downtime")
            yield from (*run.throttled(), *run.shared(), *run.downtime())
