"""Implements `tiercast server import`, which loads a revision from a bundle file. The server agent verifies the
bundle, and this module copies the files.
"""

import pathlib
import time
from collections.abc import Mapping, Sequence
from typing import BinaryIO

import click
import msgspec

from nodeagent.main import control_client
from tiercast import errors
from tiercast.common import redaction, settings, wording
from tiercast_core import names
from tiercast_core.artifacts import content, store
from tiercast_core.hop import bundle_forwarder
from tiercast_core.host import disk, file_status
from tiercast_core.propagation import bundles, operations
from tiercast_core.propagation.protocol import messages, restarts
from tiercast_core.support import bundle_file
from tiercast_core.trust import authority, statements

POLL_S = 0.2
CONTENT_BYTES = bundle_file.RECEIPT_BYTES - 4096  # the signature and the public key need less than that
FAILED, TIMED_OUT = 5, 6
_WINDOW, _TURN = "waits for its window", "waits for its turn"
Acks = Mapping[names.ServerId, messages.AckState]


def run(
    layout: settings.ServerDirectoryLayout,
    path: pathlib.Path,
    receipt: pathlib.Path,
    timeout_s: float,
    *,
    now: bool = False,
) -> int:
    """Import a bundle, wait for the site's servers, write the receipt, and return the exit code. With `now`, this
    server does not wait for its maintenance window.
    """
    if not file_status.is_dir(layout.identity):
        raise errors.NotFoundError(f"no server found in {layout.root}", hint="pass the server's directory with --dir")
    identity = authority.Identity.load(disk.DirectoryDisk(layout.root))
    try:
        bundle = _pass_bundle_to_agent(layout, identity, path)
    except OSError as error:
        raise errors.UsageError(f"cannot import {path}: {redaction.reason(error)}") from error
    click.echo(
        f"imported revision {bundle.version.revision} for the site {bundle.site}; waiting for its servers",
        err=True,
    )
    if now:
        control_client.request(layout, operations.OPEN_WINDOW.name)
    acks = _wait_for_site_servers(layout, bundle, timeout_s, identity.server_id if now else None)
    states = {server: _state(bundle, acks.get(server)) for server in bundle.servers}
    for server, name in sorted(bundle.servers.items(), key=lambda item: item[1]):
        click.echo(f"{name}: {_describe_server_progress(bundle, acks.get(server))}")
    if waiting := sorted(bundle.servers[server] for server, state in states.items() if state == _WINDOW):
        click.echo(
            f"to restart without waiting for the window, run `tiercast server open-window` on {', '.join(waiting)}",
            err=True,
        )
    rows = tuple(messages.Row(server, False, acks[server]) for server in bundle.servers if server in acks)
    signed = statements.sign(
        identity, bundle_file.RECEIPT, _encode_within_limit(bundles.Receipt(rows, _job_reports(layout)))
    )
    try:
        receipt.write_bytes(bundle_file.RECEIPT_MAGIC + signed)
    except OSError as error:
        raise errors.UsageError(
            f"the bundle was imported, but the receipt {receipt} cannot be written: {redaction.reason(error)}",
            hint="run the command again with --receipt FILE to write the receipt elsewhere",
        ) from error
    click.echo(f"wrote {receipt}; at the head office, run: tiercast bundle receipt {receipt.name}", err=True)
    if {"failed", "refused"} & set(states.values()):
        return FAILED
    return 0 if set(states.values()) == {"ready"} else TIMED_OUT


def _job_reports(layout: settings.ServerDirectoryLayout) -> bundle_forwarder.JobReports:
    """Ask the server agent and the site relay for the current results of their servers' jobs."""
    files, reports = disk.DirectoryDisk(layout.root), bundle_forwarder.JobReports()
    expected = {
        bundle_forwarder.JOBS + name.removeprefix(bundle_forwarder.ACKS) for name in files.names(bundle_forwarder.ACKS)
    }
    for name in files.names(bundle_forwarder.JOBS):
        files.remove(name)
    deadline = time.monotonic() + bundle_forwarder.JOBS_S + bundle_forwarder.IDLE_S
    while not expected.issubset(files.names(bundle_forwarder.JOBS)) and time.monotonic() < deadline:
        time.sleep(POLL_S)
    for name in files.names(bundle_forwarder.JOBS):
        reports |= msgspec.msgpack.decode(files.read(name) or b"\x80", type=bundle_forwarder.JobReports)
    return reports


def _encode_within_limit(receipt: bundles.Receipt) -> bytes:
    """Encode a receipt. If it is too large, leave out the job reports of some servers, the largest first."""
    sizes = {server: len(msgspec.msgpack.encode(report)) for server, report in receipt.jobs.items()}
    excess_bytes = len(msgspec.msgpack.encode(receipt)) - CONTENT_BYTES
    included = dict(receipt.jobs)
    for server in sorted(sizes, key=sizes.__getitem__, reverse=True):
        if excess_bytes > 0:
            del included[server]
            excess_bytes -= sizes[server]
    if omitted := len(receipt.jobs) - len(included):
        click.echo(
            f"warning: the receipt is too small for the job results of {wording.count(omitted, 'server')}",
            err=True,
        )
    return msgspec.msgpack.encode(bundles.Receipt(receipt.rows, included))


def _pass_bundle_to_agent(
    layout: settings.ServerDirectoryLayout, identity: authority.Identity, path: pathlib.Path
) -> bundles.Bundle:
    """Pass a bundle file to the server agent, which verifies and accepts it, and then unpack the bundle's
    artifacts.

    Raises `RefusedError` if the agent rejects the bundle, `DamagedError` if the file is corrupt, and `OSError` if
    the file cannot be read.
    """
    files = disk.DirectoryDisk(layout.root)
    with path.open("rb") as file:
        parts = bundle_file.verify_and_list_parts(file)
        files.write(bundle_forwarder.INCOMING, b"".join(bundle_file.read_part_blocks(file, parts[0])))
        try:
            code, response = control_client.request_with_code(layout, identity.cluster, operations.IMPORT.name)
        finally:
            files.remove(bundle_forwarder.INCOMING)
        if code:
            reason = response.decode(errors="replace") or code
            raise errors.RefusedError(
                f"the bundle was rejected: {reason}",
                hint="create a new bundle with `tiercast bundle create --site SITE`",
            )
        bundle = msgspec.msgpack.decode(response, type=bundles.Bundle)
        for part in parts[1:]:
            if part.name in bundle.artifacts:
                _unpack_artifact(
                    file,
                    part,
                    bundle.artifacts[part.name],
                    _artifact_stores(layout, bundle, identity.server_id),
                )
    return bundle


def _artifact_stores(
    layout: settings.ServerDirectoryLayout, bundle: bundles.Bundle, server_id: names.ServerId
) -> list[store.Store]:
    """Return the stores into which a bundle's artifacts are unpacked.

    If this server runs a site relay, the artifacts go into the relay's cache, from which the whole site fetches
    them. Otherwise they go into the server's own artifact store.
    """
    relays = [role for role, server in bundle.relays.items() if server == bundle.servers[server_id]]
    for role in relays:
        (layout.state / role).mkdir(mode=0o700, parents=True, exist_ok=True)
    caches = [store.Store(layout.state / role / store.RELAY_FOLDER) for role in relays]
    return caches or [store.Store(layout.releases, read_only=True)]


def _unpack_artifact(file: BinaryIO, part: bundle_file.Part, name: str, stores: Sequence[store.Store]) -> None:
    """Verify one artifact of a bundle file, and add the artifact to each of `stores` that does not have it yet."""
    for destination in stores:
        if destination.has(part.name):
            continue
        scratch = destination.new_scratch()
        try:
            with (scratch / "pack").open("wb") as pack:
                pack.writelines(bundle_file.read_part_blocks(file, part))
            content.import_pack(destination, scratch / "pack", part.name, name)
        finally:
            store.remove_tree(scratch)


def _wait_for_site_servers(
    layout: settings.ServerDirectoryLayout,
    bundle: bundles.Bundle,
    timeout_s: float,
    opened: names.ServerId | None,
) -> Acks:
    """Wait until every server has finished or waits for its window. The server `opened` is about to leave
    its window.
    """
    deadline = time.monotonic() + timeout_s
    while True:
        acks = bundle_forwarder.newest_acks(layout.root)
        states = {server: _state(bundle, acks.get(server)) for server in bundle.servers}
        is_settled = all(
            state in {"ready", "failed", "refused"} or (state == _WINDOW and server != opened)
            for server, state in states.items()
        )
        if is_settled or time.monotonic() >= deadline:
            return acks
        time.sleep(POLL_S)


def _describe_server_progress(bundle: bundles.Bundle, ack: messages.AckState | None) -> str:
    """Describe a server's progress with the bundle's revision. If the server has the revision but is not ready, the
    description includes the reason.
    """
    state = _state(bundle, ack)
    if ack is not None and state in {_WINDOW, _TURN}:
        return f"runs revision {ack.version.revision} ({ack.detail!r})"
    if ack is None or ack.version < bundle.version or state == "ready" or not ack.detail:
        return state
    return f"{state} ({ack.detail!r})"


def _state(bundle: bundles.Bundle, ack: messages.AckState | None) -> str:
    if ack is not None and restarts.awaited_revision(ack) >= bundle.version.revision:
        return _WINDOW if ack.code == messages.WINDOW_CLOSED else _TURN
    if ack is None or ack.version < bundle.version:
        return "has not reported this revision"
    if ack.outcome is not messages.Outcome.OK:
        return ack.outcome.value
    return "ready" if ack.level is messages.Level.READY else "not ready yet"
