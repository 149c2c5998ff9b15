"""`tiercast bench disks`: measures what an idle standby group writes, and how much space a history of
releases takes.
"""

import contextlib
import json
import os
import pathlib
import random
import subprocess
import time
from collections.abc import Iterator, Mapping

import click

from bench import measures, showing
from bench.chain import servers
from bench.demo import addresses, cluster, story
from tiercast.common import settings
from tiercast_cli.console.output import printing
from tiercast_core.artifacts import store

HEAD_OFFICE = addresses.ServerAddress("hq", "hq", "127.0.94.1")
BRANCH = (
    addresses.ServerAddress("n1", "north", "127.0.94.11"),
    addresses.ServerAddress("n2", "north", "127.0.94.12"),
)
FILES, FILE_BYTES = 40, 50_000
DISK_BYTES = 600 << 20  # mkfs.ext4 gives a smaller disk unusually small blocks
SETTLED_S = 90.0
"""The wait before the writes are counted, in which the new roles store their last good parameters once."""
READY_S = 120.0
_SECTOR_BYTES = 512


@click.command()
@click.option(
    "--releases", type=click.IntRange(0, 1000), default=101, show_default=True,
    help="The number of releases to ship, or 0 to skip this measurement.",
)  # fmt: skip
@click.option(
    "--idle-seconds", "idle_s", type=click.IntRange(min=0), default=600, show_default=True,
    help="How long to count the writes of a standby group, or 0 to skip this measurement. Needs root.",
)  # fmt: skip
@printing.output_option("table", "json")
def disks(form: str, releases: int, idle_s: int) -> int:
    """Measure the disk writes of an idle standby group, and the space that releases take on disk and in a backup."""
    if idle_s and os.geteuid() != 0:
        click.echo("counting the writes needs root, so only the releases are measured", err=True)
        idle_s = 0
    return showing.drain(showing.Showing(form, None), _measure(releases, idle_s))


def _measure(releases: int, idle_s: int) -> Iterator[measures.Measure]:
    if releases:
        for figure, value in _ship(releases).items():
            yield measures.Measure(bench="disks", case=f"{releases} releases", figure=figure, value=value)
    if idle_s:
        for figure, value in _idle(idle_s).items():
            yield measures.Measure(bench="disks", case=f"an idle group for {idle_s} s", figure=figure, value=value)


def _ship(releases: int) -> dict[str, int]:
    """Ship releases that each replace one file, and return how much the head office's directory and a backup grow."""
    with cluster.World({place.name: place for place in (HEAD_OFFICE, BRANCH[0])}) as world:
        _start(world, BRANCH[0])
        empty_backup, empty_disk = (
            _backup_bytes(world, "empty.tcb"),
            _used_bytes(world.directory(HEAD_OFFICE.name)),
        )
        build, noise = world.root / "build", random.Random(0)
        build.mkdir()
        for release in range(releases):
            showing.progress(f"shipping release {release + 1} of {releases}")
            for number in [release % FILES] if release else range(FILES):
                (build / f"part{number}").write_bytes(noise.randbytes(FILE_BYTES))
            story.good(world.run("artifact", "put", str(build), "--name", f"shop/{release}"))
            shop = _program(artifacts={"app": f"shop/{release}"}, ready={"after": "0s"})
            _apply(world, {BRANCH[0]: {"shop": shop}})
        backup = _backup_bytes(world, "full.tcb")
        artifacts = store.Store(settings.ServerDirectoryLayout(world.directory(HEAD_OFFICE.name)).artifacts)
        servers.until(lambda: not artifacts.unshared_digests(), "the coordinator did not link equal files", READY_S)
        return {
            "distinct_bytes": (FILES + releases - 1) * FILE_BYTES,
            "backup_growth_bytes": backup - empty_backup,
            "disk_growth_bytes": _used_bytes(world.directory(HEAD_OFFICE.name)) - empty_disk,
        }


def _idle(idle_s: int) -> dict[str, int]:
    """Return the bytes per day that the servers of an idle standby group write, including the file system's journal."""
    with (
        cluster.World({place.name: place for place in (HEAD_OFFICE, *BRANCH)}) as world,
        contextlib.ExitStack() as stack,
    ):
        folders = [stack.enter_context(_own_disk(world.directory(place.name))) for place in BRANCH]
        stack.callback(lambda: world.cut_power(list(world.shells)))
        _start(world, *BRANCH)
        member = {**_program(standby=["sleep", "1000000"], synced=["true"]), "group": "db"}
        _apply(world, {place: {f"db{n}": {**member, "order": n}} for n, place in enumerate(BRANCH, 1)})
        servers.until(lambda: _is_protected(world), "the group did not become protected", READY_S)
        showing.progress("counting the writes of the idle group")
        time.sleep(SETTLED_S)
        before = [_written_bytes(folder) for folder in folders]
        time.sleep(idle_s)
        daily = [(_written_bytes(one) - old) * 86400 // idle_s for one, old in zip(folders, before, strict=True)]
        servers.until(lambda: _is_protected(world), "the group did not stay protected", 1.0)
        return dict(zip(("active_daily_bytes", "standby_daily_bytes"), daily, strict=True))


def _start(world: cluster.World, *branch: addresses.ServerAddress) -> None:
    servers.start_first_server(world, HEAD_OFFICE)
    for place in branch:
        servers.join(world, HEAD_OFFICE, place)
        world.start(place.name)


def _program(**params: object) -> dict[str, object]:
    return {"type": "process", "params": {"command": ["sleep", "1000000"], **params}}


def _apply(world: cluster.World, placed: Mapping[addresses.ServerAddress, Mapping[str, object]]) -> None:
    site = {place.name: {"address": place.address, "roles": list(roles)} for place, roles in placed.items()}
    document = {
        "schema": "tiercast/2",
        "roles": {name: role for roles in placed.values() for name, role in roles.items()},
        "sites": {BRANCH[0].site: {"servers": site}},
    }
    path = world.root / "system.json"
    path.write_text(json.dumps(document), encoding="utf-8")
    story.good(world.run("apply", str(path), "--yes", "--wait", "all"))


def _is_protected(world: cluster.World) -> bool:
    groups = json.loads(world.run("status", "-o", "json").out or "{}").get("groups", ())
    return [group["state"] for group in groups] == ["protected"]


def _backup_bytes(world: cluster.World, name: str) -> int:
    (world.root / "passphrase").write_text("the passphrase of the benchmark\n", encoding="utf-8")
    story.good(world.run("backup", "create", "-o", name, "--passphrase-file", "passphrase"))
    return (world.root / name).stat().st_size


def _used_bytes(folder: pathlib.Path) -> int:
    return sum(allocated_bytes(folder).values())


def allocated_bytes(folder: pathlib.Path) -> dict[pathlib.Path, int]:
    """Return the disk space of each file and folder below `folder`. A file with several links is listed once."""
    by_inode = {}
    for parent, folders, files in os.walk(folder):
        for path in (pathlib.Path(parent, name) for name in (*folders, *files)):
            with contextlib.suppress(FileNotFoundError):
                status = path.lstat()
                by_inode[status.st_ino] = (path, status.st_blocks * _SECTOR_BYTES)
    return dict(by_inode.values())


@contextlib.contextmanager
def _own_disk(folder: pathlib.Path) -> Iterator[pathlib.Path]:
    """Mount a new ext4 file system on `folder`, so that the kernel counts only the writes of one server."""
    image = folder.with_suffix(".img")
    with image.open("wb") as file:
        file.truncate(DISK_BYTES)
    folder.mkdir()
    subprocess.run(["mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", image], check=True)
    subprocess.run(["mount", "-o", "loop", image, folder], check=True)
    try:
        (folder / "lost+found").rmdir()
        yield folder
    finally:
        subprocess.run(["umount", "--lazy", folder], check=True)


def _written_bytes(folder: pathlib.Path) -> int:
    subprocess.run(["sync", "--file-system", folder], check=True)
    device = folder.stat().st_dev
    fields = (
        pathlib.Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text(encoding="ascii").split()
    )
    return int(fields[6]) * _SECTOR_BYTES
