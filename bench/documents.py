"""`tiercast bench documents`: measures how long the coordinator and the offline commands take to process a
document.

The generated documents list names in the order that users typically do: the core roles first, then all others by
name.
"""

import datetime as dt
import functools
import gc
import pathlib
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import click
import msgspec

from bench import chain_document, measures, showing
from bench.propagation import cpu_load, workload
from tiercast import errors
from tiercast_cli.console.output import document_text, printing
from tiercast_core import names, role
from tiercast_core.document import expansion, model, validation
from tiercast_core.document.changes import diff, excerpt, transition
from tiercast_core.document.migration import kinds, steps
from tiercast_core.document.reading import document as document_reading
from tiercast_core.host import role_types

SITE_SERVERS = 100
MOVED = 50
TODAY = dt.date(2026, 1, 1)


@click.command()
@click.option(
    "--servers",
    "sizes",
    default="1000,10000",
    show_default=True,
    help="The numbers of servers to measure, separated by commas.",
)
@click.option(
    "--rounds",
    type=click.IntRange(1, 20),
    default=3,
    show_default=True,
    help="The number of runs; the median is reported.",
)
@click.option("--only", default="", metavar="WORD", help="Measure only the operations whose name contains this word.")
@printing.output_option("table", "json")
def documents(form: str, sizes: str, rounds: int, only: str) -> int:
    """Measure how long it takes to read, validate, compare and plan documents of several sizes.

    Each server has five roles. The operations are measured in this process, and through the commands `validate`,
    `fmt` and `plan`.
    """
    return showing.drain(showing.Showing(form, None), _measure(_sizes(sizes), rounds, only))


def _measure(sizes: Sequence[int], rounds: int, only: str) -> Iterator[measures.Measure]:
    with tempfile.TemporaryDirectory() as place:
        for size in sizes:
            before = _as_written(workload.system(size, max(1, size // SITE_SERVERS)))
            path = pathlib.Path(place, f"{size}.yaml")
            path.write_text(document_text.yaml_text(before), encoding="utf-8")
            case = f"{size} servers, {len(model.canonical(before))} bytes"
            acts = {**_operations(before, path), **_commands(path), **_of_source(size, pathlib.Path(place))}
            for name, act in ((name, act) for name, act in acts.items() if only in name):
                showing.progress(f"{size} servers: {name}")
                watch = cpu_load.Watch()
                rows = [act() for _ in range(rounds)]
                foreign = round(watch.foreign_excluding_children(), 3)
                for figure in rows[0]:
                    value = round(statistics.median(row[figure] for row in rows), 3)
                    yield measures.Measure(
                        bench="documents", case=case, figure=f"{name}_{figure}", value=value, foreign=foreign
                    )


def _as_written(document: model.Document) -> model.Document:
    """Order the roles as users do: first the core roles by type, and then the programs by name."""

    def place(name: names.RoleName) -> tuple[int, str]:
        kind = document.roles[name].type or ""
        return (model.CORE_TYPES.index(kind) if kind in model.CORE_TYPES else len(model.CORE_TYPES)), name

    roles = {name: document.roles[name] for name in sorted(document.roles, key=place)}
    return msgspec.structs.replace(document, roles=roles)


def _sizes(text: str) -> list[int]:
    try:
        result = [int(word) for word in text.split(",")]
    except ValueError:
        raise errors.UsageError(f"{text[:40]!r} is not a comma-separated list of server counts") from None
    if not all(0 < size <= 10_000 for size in result):
        raise errors.UsageError(f"each server count in {text[:40]!r} must be between 1 and 10000")
    return result


_Act = Callable[[], Mapping[str, float]]


def _operations(before: model.Document, path: pathlib.Path) -> Mapping[str, _Act]:
    """Return functions that measure each operation on a document within this process, keyed by the operation's
    name.
    """
    known, after = role_types.load(), workload.touched(before)
    findings = [finding for finding in validation.validate(before, known) if finding.severity == "error"]
    assert not findings, f"the workload is not valid: {findings[0].message}"
    live = (transition.DocumentInUse(None, before),)
    everywhere = transition.plan(live, _change_every_program(before), known, today=TODAY)
    body = model.canonical(before)
    as_yaml = (document_reading.Source("bench.yaml", path.read_bytes()),)
    as_json = (document_reading.Source("bench.json", msgspec.json.encode(before)),)
    acts: Mapping[str, Callable[[], Any]] = {
        "read_yaml": lambda: document_reading.read(as_yaml),
        "read_json": lambda: document_reading.read(as_json),
        "decode": lambda: model.decode(body),
        "expand": lambda: expansion.expand(_fresh(before)),
        "validate": lambda: validation.validate(before, known),
        "difference": lambda: diff.difference(_fresh(before), _fresh(after), known),
        "plan": lambda: transition.plan(
            (transition.DocumentInUse(None, _fresh(before)),), _fresh(after), known, today=TODAY
        ),
        "steps": functools.partial(_steps, before, _with_moved(before), known),
        "canonical": lambda: model.canonical(after),
        "answer": lambda: excerpt.plan(everywhere, full=False),
    }
    return {name: functools.partial(_timed, act) for name, act in acts.items()}


def _fresh(document: model.Document) -> model.Document:
    """Return a copy of a document that keeps no results of earlier rounds."""
    return msgspec.structs.replace(document)


def _of_source(servers: int, folder: pathlib.Path) -> Mapping[str, _Act]:
    """Return the benchmark functions for a document that uses site templates, keyed by name. The functions time
    these operations:

    - validating the source document,
    - validating the compiled document,
    - planning a change that gives all branches new addresses.
    """
    known, text = role_types.load(), chain_document.text(servers).encode()
    result = document_reading.check([document_reading.Source("chain.yaml", text)], known)
    assert result.document is not None and result.valid, result.findings  # noqa: PT018 one condition
    flat, flat_json = result.document, msgspec.json.encode(result.document)
    (folder / "chain.yaml").write_bytes(text)
    (folder / "flat.yaml").write_text(document_text.yaml_text(flat), encoding="utf-8")
    acts: Mapping[str, Callable[[], Any]] = {
        "chain_source": lambda: document_reading.check([document_reading.Source("chain.yaml", text)], known),
        "chain_flat_json": lambda: document_reading.check([document_reading.Source("flat.json", flat_json)], known),
        "chain_new_addresses": functools.partial(_steps, flat, chain_document.renumbered(flat), known),
    }
    return {
        **{name: functools.partial(_timed, act) for name, act in acts.items()},
        "command_chain_source": functools.partial(_run, "validate", str(folder / "chain.yaml")),
        "command_chain_flat": functools.partial(_run, "validate", str(folder / "flat.yaml")),
    }


def _steps(before: model.Document, after: model.Document, known: role.Catalogue) -> steps.MigrationPlan:
    """Plan all steps of a migration."""
    before, after = _fresh(before), _fresh(after)
    migration = steps.plan_migration(
        before, after, kinds.ObservedState(known, (transition.DocumentInUse(None, before),), today=TODAY)
    )
    assert migration.steps, migration.refusals
    assert not migration.refusals, migration.refusals
    return migration


def _with_moved(document: model.Document) -> model.Document:
    """Return a copy of the document in which the first `MOVED` sites run their relay on another server. Applying
    such a change requires a migration.
    """
    structure = {site: dict(servers) for site, servers in document.structure.items()}
    for servers in list(structure.values())[:MOVED]:
        name, source_server = next(
            (name, server) for server, placed in servers.items() for name in placed if document.roles[name].type == "ic"
        )
        other = next(server for server in reversed(servers) if server != source_server)
        servers[source_server] = tuple(one for one in servers[source_server] if one != name)
        servers[other] = (*servers[other], name)
    return msgspec.structs.replace(document, structure=structure)


def _change_every_program(document: model.Document) -> model.Document:
    """Return the document with a different command for every program, which gives the largest possible plan."""
    roles = {
        name: msgspec.structs.replace(item, params={"command": [*item.params["command"], "more"]})
        if item.type == "process"
        else item
        for name, item in document.roles.items()
    }
    return msgspec.structs.replace(document, roles=roles)


def _timed(act: Callable[[], Any]) -> Mapping[str, float]:
    """Measure the wall-clock time and the CPU time. On a busy machine, only the CPU time is meaningful."""
    gc.collect()
    began, used = time.perf_counter(), time.process_time()
    act()
    return {"ms": (time.perf_counter() - began) * 1000, "cpu_us": (time.process_time() - used) * 1e6}


def _commands(path: pathlib.Path) -> Mapping[str, _Act]:
    """Return functions that measure the commands `validate`, `fmt` and `plan`, each in its own process."""
    file = str(path)
    return {
        "command_validate": functools.partial(_run, "validate", file),
        "command_fmt": functools.partial(_run, "fmt", file),
        "command_plan": functools.partial(_run, "plan", file, "--offline", file),
    }


def _run(*words: str) -> Mapping[str, float]:
    """Run a `tiercast` command and return its CPU time and peak memory. A small intermediate process starts the
    command, because a child process inherits its parent's peak memory figure.
    """
    command = [sys.executable, "-P", "-c", _COUNTED, sys.executable, "-P", "-c", _TIERCAST, *words]
    used = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, check=True).stdout.split()
    return {"cpu_us": float(used[0]) * 1e6, "peak_bytes": float(used[1]) * 1024}


_TIERCAST = "from tiercast_cli import start; start.main()"
_COUNTED = """
import resource, subprocess, sys
subprocess.run(sys.argv[1:], stdout=subprocess.DEVNULL, check=True)
used = resource.getrusage(resource.RUSAGE_CHILDREN)
print(used.ru_utime + used.ru_stime, used.ru_maxrss)
"""
