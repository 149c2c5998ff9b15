"""Defines `tiercast demo`, which runs two sites of three servers on this machine, applies changes, disconnects a
site, lets it catch up, and removes everything.
"""

import contextlib
import signal
from collections.abc import Iterator
from types import FrameType
from typing import TYPE_CHECKING

import click

if TYPE_CHECKING:
    from bench.demo import cluster, engine, output

FAILED = 1
INTERRUPTED = 130


@click.command()
@click.option("--keep", is_flag=True, help="Keep the servers running until Ctrl-C, and print commands to inspect them.")
@click.option(
    "--web",
    is_flag=True,
    help=(
        "Run a sample company with a few branches instead of the checks. The demo opens the web UI and "
        "keeps running until Ctrl-C."
    ),
)
@click.option(
    "--store",
    type=click.Choice(["raft", "etcd", "etcd3"]),
    default="raft",
    show_default=True,
    help="The storage backend of the coordinator: the built-in store, or a private etcd with one or three members.",
)
@click.option("-v", "--verbose", is_flag=True, help="Also print each edit, the plan, and all measurements.")
def demo(keep: bool, web: bool, store: str, verbose: bool = False) -> int:
    """Run a demo system on this machine, with two sites of three servers each. The demo changes programs and
    settings, disconnects one site, and lets that site catch up. It also shows a program that rejects a setting.

    The demo keeps all its files in one temporary directory, and removes that directory at the end. The command
    exits with code 0 only if every check succeeded.
    """
    from bench.demo import chain, cluster, engine, output, preflight  # noqa: PLC0415 slow imports

    kind = engine.Kind(store)
    if web and store != "raft":
        raise click.UsageError("--web always uses the built-in store, so it cannot be combined with --store")
    preflight.check(kind)
    console = output.Show(verbose=verbose)
    try:
        with _terminable(), chain.World() if web else cluster.World() as world:
            closing = _web(world, console, kind) if web else _closing_line(world, console, kind, keep=keep)
    except KeyboardInterrupt:
        console.print_line("interrupted: all processes were stopped and the temporary directory was removed")
        return INTERRUPTED
    if not closing:
        return FAILED
    console.print_line(closing)
    return 0


def _closing_line(world: cluster.World, console: output.Show, kind: engine.Kind, *, keep: bool) -> str:
    """Run the demo and return its final summary line, or an empty string if a check failed."""
    from bench.demo import documents, engine, figures, observe, release, steps, story, tree  # noqa: PLC0415 as above
    from tiercast.common import redaction  # noqa: PLC0415

    console.print_line(
        f"starting two sites of three servers on this machine, in {world.root} (store: {engine.title(kind)})"
    )
    try:
        demo = story.Story(world, console, kind)
        for step in steps.STEPS:
            step(demo)
        tree.show(demo, documents.CORRECTED.revision)
        figures.show(demo)
        release.ship(demo, documents.CORRECTED.revision + figures.CHANGES + 1)
        if keep:
            _keep(
                world,
                console,
                "tiercast describe n2",
                f"tiercast server status --dir {world.directory('n2')}",
                "curl http://127.0.20.3:8080/",
            )
        if keep and (stopped := _stopped(world)):  # the user has stopped servers to see the effect, which is allowed
            console.print_line(f"{', '.join(stopped)} stopped; stopping the remaining servers")
        else:
            steps.stop(demo)
    except (observe.UnseenError, OSError) as error:
        console.print_line(f"failed: {redaction.reason(error)}")
        console.tails(world.telling_logs())
        return ""
    return demo.closing


def _web(world: cluster.World, console: output.Show, kind: engine.Kind) -> str:
    """Run the demo with the web UI until Ctrl-C. Return the final message, or an empty string if the servers did
    not start.
    """
    from bench.demo import chain, observe, story  # noqa: PLC0415 as above
    from tiercast.common import redaction  # noqa: PLC0415

    console.print_line(f"starting a head office and {len(chain.BRANCHES)} branches on this machine, in {world.root}")
    try:
        chain.start(story.Story(world, console, kind))
        chain.open_web_ui(world, console)
    except (observe.UnseenError, OSError) as problem:
        console.print_line(f"failed: {redaction.reason(problem)}")
        console.tails(world.telling_logs())
        return ""
    _keep(world, console, "tiercast web", f"curl http://{chain.BRANCHES[0].address}:8080/")
    return "all processes were stopped and the temporary directory was removed"


def _keep(world: cluster.World, console: output.Show, *commands: str) -> None:
    """Print commands for the user to try, and keep the demo's servers running until Ctrl-C."""
    console.print_line("the demo keeps running until you press Ctrl-C; try these commands in another terminal:")
    console.print_line(f"  export TIERCAST_CONTEXT_FILE={world.context_file}")
    for command in ("tiercast status", *commands):
        console.print_line(f"  {command}")
    with contextlib.suppress(KeyboardInterrupt):
        while True:
            signal.pause()


def _stopped(world: cluster.World) -> list[str]:
    """Return the servers that no longer respond to commands, even if their process has not exited yet."""
    return [name for name in world.shells if not (world.directory(name) / "run" / "shell.sock").exists()]


@contextlib.contextmanager
def _terminable() -> Iterator[None]:
    """Make SIGTERM and SIGHUP stop the demo like Ctrl-C, with the same clean-up."""

    def interrupt(_signal: int, _frame: FrameType | None) -> None:
        raise KeyboardInterrupt

    before = {entry: signal.signal(entry, interrupt) for entry in (signal.SIGTERM, signal.SIGHUP)}
    try:
        yield
    finally:
        for item, handler in before.items():
            signal.signal(item, handler)
