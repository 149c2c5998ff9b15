"""Implements the `tiercast store` commands, apart from their option parsing. All functions block.

Invariants:

- A store that another process has open is never written to.
- Every change is atomic.
"""

import itertools
import pathlib
import shlex
from collections.abc import Iterator, Sequence

import msgspec

from coordinator.runtime.store import control_socket, files
from coordinator.state import chunks, consistency_check, high_water_mark
from coordinator.store import port, revision_jump
from coordinator.store.backends.raft.disk import journal, recovery, snapshot
from tiercast import errors
from tiercast.common import clock, settings, wording
from tiercast_core import names
from tiercast_core.host import disk, file_status, safe_files
from tiercast_core.trust import authority

MEMBER_BYTES = 8
_Loaded = snapshot.LoadedSnapshot  # inside `StoreCommands`, a method hides the module's name


class StoreCommands(msgspec.Struct, frozen=True):
    """Runs the `tiercast store` commands for the built-in Raft store of one server."""

    layout: settings.ServerDirectoryLayout
    identity: authority.Identity

    @property
    def directory(self) -> pathlib.Path:
        return self.layout.store

    @property
    def cluster(self) -> names.ClusterId:
        return self.identity.cluster

    # --- status and check -----------------------------------------------------------------------------------------

    def status(self) -> Iterator[str]:
        """Yield the output lines of `tiercast store status`. If the coordinator is running, any error that it
        reports is raised. If the coordinator is stopped, errors from reading the store's files are raised.
        """
        answer = self._request(control_socket.ControlRequest("status"))
        if answer is None:
            yield from _offline_status_lines(self._read())
            return
        assert answer.status is not None
        yield f"source    the running coordinator ({answer.mic})"
        yield from status_lines(answer.status, answer.member)

    def check(self) -> Iterator[str]:
        """Check the store for damage and yield the report lines. Raises `DamagedError` if the check finds a fault,
        and `InUseError` if the coordinator is running.
        """
        image = self._read()
        yield f"records   {image.records}, {image.bytes_read} bytes; all checksums are valid"
        yield f"keys      {len(image.items)} at store revision {image.state.revision}"
        yield from report_lines(consistency_check.inspect(image.items, self.cluster))

    def _read(self) -> files.MemberImage:
        with files.lock_directory(self.directory) as store_files:
            return files.read(store_files, self.cluster)

    def _request(self, ask: control_socket.ControlRequest) -> control_socket.ControlResponse | None:
        return control_socket.send_request(self.layout.socket(control_socket.NAME), ask)

    def upgrade(self) -> Iterator[str]:
        """Raise the feature level and yield the output lines. Raises `NotFoundError` if no coordinator is running
        here, or `RefusedError` if there is no higher level.
        """
        answer = self._request(control_socket.ControlRequest("raise-level"))
        if answer is None:
            raise errors.NotFoundError(
                "no coordinator is running on this machine",
                hint="start the coordinator first with `tiercast server run`",
            )
        yield f"level     {answer.revision}: older versions can no longer open this store"
        yield (
            f"kept      {snapshot.BEFORE_LEVEL}{answer.revision} in {self.directory}: a copy that "
            "older versions can read"
        )

    # --- snapshot and restore -------------------------------------------------------------------------------------

    def snapshot(self, file: pathlib.Path) -> str:
        """Write a snapshot of the store to `file`, and return the message to print. Raises `InUseError` if the file
        exists, and `OSError` if it cannot be written.
        """
        prepare_new_file(file)
        answer = self._request(control_socket.ControlRequest("snapshot", str(file)))
        if answer is not None:
            file.chmod(0o600)
            return f"saved store revision {answer.revision} to {file}, written by the running coordinator"
        image = self._read()
        header = snapshot.Header(snapshot.FORMAT, self.cluster, image.last, image.identity.members)
        disk.DirectoryDisk(file.parent).write(file.name, b"".join(snapshot.encode(header, image.state)))
        return f"saved store revision {image.state.revision} to {file}, read from the files"

    def restore(self, file: pathlib.Path) -> Iterator[str]:
        """Create a single-member store from a snapshot, and yield the output lines. Raises `DamagedError` if the
        snapshot is corrupt, `IdentityError` if it belongs to another cluster, and `InUseError` if the server
        already has a store.
        """
        loaded, _, inspected = self._load_for_restore(file)
        member = clock.SystemRandom().token(MEMBER_BYTES)
        self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        with files.lock_directory(self.directory) as store_files:
            if store_files.names():
                current, aside = shlex.quote(str(self.directory)), shlex.quote(f"{self.directory}.old")
                raise errors.InUseError(
                    f"{self.directory} already contains a store or part of one",
                    hint=f"move the directory aside and try again: mv {current} {aside}",
                )
            identity = journal.Identity(self.cluster, member, (member,))
            recovery.create_from_snapshot(store_files, identity, clock.SystemRandom(), loaded)
        yield f"restored  {inspected.version}, {inspected.keys} keys, one member ({member})"
        yield from self._outdated_version_warning(inspected.version)

    def _load_for_restore(
        self, file: pathlib.Path
    ) -> tuple[_Loaded, tuple[port.KeyValue, ...], consistency_check.CheckResult]:
        """Read a snapshot file, check that it can be restored, and raise its revision. Raises `DamagedError` if the
        snapshot is corrupt, `IdentityError` if it belongs to another cluster, and `RefusedError` if its
        configuration publishes keys.
        """
        loaded = files.load_snapshot(file)
        if loaded.header.cluster != self.cluster:
            raise errors.IdentityError(
                f"the snapshot belongs to another cluster: {loaded.header.cluster} (expected {self.cluster})"
            )
        items = tuple(item for _key, item in loaded.state.keys.pairs())
        inspected = consistency_check.inspect(items, self.cluster)
        if inspected.findings:
            raise errors.DamagedError(f"the snapshot cannot be used: {inspected.findings[0]}")
        if _has_published_keys(items):
            raise errors.RefusedError(
                "cannot restore the snapshot: this system publishes keys to its servers, "
                "and the servers would reject the snapshot's older values",
                hint=f"run `tiercast store recover --snapshot {shlex.quote(str(file))}` instead",
            )
        state = revision_jump.apply_jump(loaded.state, clock.SystemClock().wall())
        return msgspec.structs.replace(loaded, state=state), items, inspected

    def _outdated_version_warning(self, version: names.Version) -> Iterator[str]:
        """Yield a warning if the restored configuration `version` is outdated, which means that the coordinator has
        already issued a newer one. After such a restore, the coordinator stays read-only until the store is
        recovered.
        """
        for state in safe_files.find_core_role_files(self.layout.state, high_water_mark.NAME):
            mark = high_water_mark.HighWater(disk.DirectoryDisk(state.parent)).mark
            if mark is not None and mark.version > version:
                yield (
                    f"warning   the newer {mark.version} was already issued; the coordinator will report "
                    "`needs recovery` and stay read-only until you run `tiercast store recover`"
                )


def _has_published_keys(items: Sequence[port.KeyValue]) -> bool:
    """Return whether any configuration document among the store's `items` publishes keys to the servers. Earlier
    documents count too, because an offline server may still run one of them.
    """
    parts = (item for item in items if item.key.startswith(consistency_check.BODIES))
    for _, group in itertools.groupby(parts, lambda item: item.key.rpartition(b"/")[0]):
        keys = msgspec.json.decode(chunks.join(group) or b"{}").get("keys")
        if keys and keys.get("publish"):
            return True
    return False


def prepare_new_file(file: pathlib.Path) -> None:
    """Prepare to write a new file, by creating its parent directory. Raises `InUseError` if the file already
    exists, and `OSError` if the directory cannot be created.
    """
    if file_status.exists(file):
        raise errors.InUseError(f"{file} already exists", hint="choose a different file name")
    file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)


def store_commands_for(layout: settings.ServerDirectoryLayout) -> StoreCommands:
    """Return the object that runs the `tiercast store` commands for a server's Raft store. Raises `NotFoundError`
    if the directory is not a server directory, and `DamagedError` if the server's identity is corrupt.
    """
    if not file_status.is_dir(layout.identity):
        raise errors.NotFoundError(
            f"{layout.root} is not a server directory",
            hint="run this command on a coordinator's machine, and specify the server's directory with --dir",
        )
    return StoreCommands(layout, authority.Identity.load(disk.DirectoryDisk(layout.root)))


def report_lines(inspected: consistency_check.CheckResult) -> Iterator[str]:
    """Yield the report lines of a consistency check, and then raise `DamagedError` if it found any fault."""
    yield f"signed    {inspected.signed} objects, {inspected.bodies} documents"
    yield f"active    {inspected.version}"
    for finding in inspected.findings:
        yield f"invalid   {finding}"
    if inspected.findings:
        raise errors.DamagedError(
            f"the store is inconsistent: the check found {wording.count(len(inspected.findings), 'problem')}",
            hint="restore a snapshot with `tiercast store restore`",
        )


def status_lines(status: port.StoreStatus, member: str) -> Iterator[str]:
    """Yield the status lines of a running store."""
    yield f"revision  {status.revision} (compacted before {status.compacted})"
    yield f"size      {'' if status.hidden else f'{status.size_bytes} bytes in '}{status.keys} keys"
    if (space := status.space) is not None:
        yield f"database  {space.file_bytes} of {space.quota_bytes} bytes, of which {space.used_bytes} are in use"
    if status.level:
        yield f"level     {status.level}{_upgrade_hint(status)}"
    if status.hidden:
        yield f"hidden    {status.hidden}"
    else:
        yield f"log       term {status.term}, committed {status.committed}, applied {status.applied}"
        yield f"leader    {status.leader or 'none: there is no quorum'}"
    yield from _comparison_lines(status)
    for item in status.members:
        notes = [
            word for word, holds in (("this", item.member == member), ("leader", item.member == status.leader)) if holds
        ]
        if item.matched is not None:
            notes.append(f"{max(0, status.committed - item.matched)} entries behind")
        if item.silent_s is not None:
            notes.append(f"last contact {item.silent_s:.1f} s ago")
        if item.note:
            notes.append(item.note)
        place = f" {item.address}" if item.address else ""
        yield f"member    {item.member}{place}" + (f"  ({', '.join(notes)})" if notes else "")
    for alarm in status.alarms:
        yield f"alarm     {alarm}"
    if status.sealed:
        yield "sealed    this group accepts no more writes; a new group has taken over"


def _comparison_lines(status: port.StoreStatus) -> Iterator[str]:
    if status.compared_index:
        share = f"{status.compared_members} of {len(status.members)} members"
        yield f"contents  compared at log entry {status.compared_index} by {share}"
    elif len(status.members) > 1 and not status.shared:
        yield "contents  not compared yet"


def _upgrade_hint(status: port.StoreStatus) -> str:
    if status.next_level <= status.level:
        return ""
    return f"; all members support level {status.next_level}: run `tiercast store upgrade` to raise it now"


def _offline_status_lines(image: files.MemberImage) -> Iterator[str]:
    yield "source    the files (no coordinator is running on this machine, so leader and lag are unknown)"
    yield f"revision  {image.state.revision} (compacted before {image.state.compacted})"
    yield f"size      {image.state.size_bytes} bytes in {len(image.state.keys)} keys"
    yield f"level     {image.state.level}"
    yield f"log       term {image.term}, ends at {image.last.index}"
    for member in image.identity.members:
        yield f"member    {member}" + ("  (this)" if member == image.identity.member else "")
    if image.state.sealed:
        yield f"sealed    handed over to {', '.join(image.state.sealed)}"
