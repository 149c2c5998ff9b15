"""Defines the commands for the keys that servers write: `kv send`, `kv take`, and `--local` for `kv put`
and `kv del`.
"""

import contextlib
import os
import tempfile
from collections.abc import Sequence

import click
import msgspec

from tiercast import errors
from tiercast.api import kv
from tiercast.common import durations, key_names, limits, wording
from tiercast.connection import api_client, key_requests, local_socket, taking
from tiercast_cli.console import exits, options, session, yes_option
from tiercast_cli.console.output import printing
from tiercast_cli.keys import kv_lock, kv_programs, kv_published, kv_requests, watchdog
lazy from tiercast import leases

_NAMED = 20  # servers in one message


def read_value(console: session.Session, value: str | None, max_bytes: int) -> bytes:
    """Return the argument VALUE, or standard input if it is omitted or `-`. Raises `TooLargeError`, and
    `UsageError` if the input is empty, as with an unset variable or after a failed command in a pipe.
    """
    data = console.stdin.read(max_bytes + 1) if value in {None, "-"} else value.encode(errors="surrogateescape")
    if len(data) > max_bytes:
        raise errors.TooLargeError(f"the value is too large (limit {max_bytes} bytes)")
    if value in {None, "-"} and data in {b"", b"\n", b"\r\n"}:
        raise errors.UsageError(
            "no value was given, and standard input is empty", hint="to write an empty value, give '' as VALUE"
        )
    return data


def write(socket: str, kind: str, key: str, value: bytes, wait_s: float | None, form: str) -> int:
    """Write to the local server, print the result, and return the exit code."""
    return _print_write_result(local_socket.write(socket, kind, key, value, wait_s or 0.0), kind, wait_s, form)


def _print_write_result(written: kv.LocalWrite, kind: str, wait_s: float | None, form: str) -> int:
    console = session.current()
    if written.repeated:
        console.message("an entry with this ID was already stored, so nothing was appended")
    plain = {"send": written.id, "delete": str(written.deleted)}.get(kind)
    state = "committed by the coordinator" if written.committed else "stored on this server"
    console.say(printing.format_structured(form, msgspec.json.encode(written)) or plain or state)
    if wait_s is None or written.committed:
        return exits.Exit.OK
    console.message(
        "the coordinator has not confirmed the write in time; the server has stored it and keeps trying to deliver "
        "it, so do not repeat it"
    )
    return exits.Exit.TIMED_OUT


def warn_of_offline_reporters(console: session.Session, reporters: Sequence[kv.Reporter]) -> None:
    """Print which of the values that were read come from servers that are offline."""
    offline = {
        one.server: "unknown age" if one.age_s is None else f"{durations.format_duration(one.age_s)} old"
        for one in reporters
        if not one.online
    }
    if offline:
        listed = wording.listing([f"{server} ({age})" for server, age in offline.items()], _NAMED)
        console.message(f"the values of these servers may be out of date: {listed}")


@click.command(epilog=options.examples("tiercast kv send --local sales/ < receipt.json"))
@click.argument("prefix")
@click.argument("value", required=False)
@click.option(
    "--id",
    "sender_id",
    metavar="ID",
    help="Give the entry your own ID, such as a receipt number. Repeating the command with that ID appends nothing.",
)
@click.option(
    "--retry",
    "retry_s",
    type=options.Duration(),
    help=(
        "Wait this long for the server agent, even if it is stopped. By default, only a restarting agent is waited for."
    ),
)
@kv_published.local_write_options
@click.option("--wait", "waits", is_flag=True, help="Wait until the coordinator has committed the entry.")
@click.option("--timeout", type=options.Duration(), help="Wait, but no longer than this time [default: 60s].")
@printing.output_option("plain", "json", "yaml")
@yes_option.accepted
def send(  # noqa: PLR0913 the options of the command
    prefix: str,
    value: str | None,
    form: str,
    *,
    socket: str | None,
    waits: bool,
    timeout: float | None,
    sender_id: str | None = None,
    retry_s: float | None = None,
) -> int:
    """Append an entry to an outbox of the local server, and print the entry's ID.

    PREFIX is the beginning of a prefix from `keys.outbox`. If VALUE is `-` or is omitted, the value is read from
    standard input. The command returns when the entry is on the server's disk, even if the server is offline. If the
    coordinator has not committed the entry when --wait times out, the exit code is 6, and the server still delivers
    the entry. If the server agent is restarting, the command waits up to 30 seconds for it. If the agent is stopped,
    the exit code is 8.
    """
    if socket is None:
        raise errors.UsageError("only a server can send entries", hint="run the command on the server, with --local")
    data = read_value(session.current(), value, limits.OUTBOX_ENTRY_BYTES)
    wait_s = kv_requests.Wait().timeout_s if waits and timeout is None else timeout
    return _print_write_result(
        local_socket.send(socket, prefix, data, wait_s or 0.0, sender_id, retry_s), "send", wait_s, form
    )


@click.command(cls=kv_programs.ProgramRequiredCommand, epilog=options.examples("tiercast kv take sales/ -- ./book.sh"))
@click.argument("prefix")
@click.option("--follow", "-f", is_flag=True, help="Keep waiting for new entries until you press Ctrl-C.")
@click.option(
    "--keep-going",
    "-k",
    is_flag=True,
    help=(
        "If COMMAND fails, hold only that server's outbox, and continue with the others. With --follow, the entry is "
        "tried again later."
    ),
)
@click.option(
    "--ttl",
    type=options.Duration(),
    default="30s",
    show_default=True,
    help=(
        "If this process is killed, COMMAND and its descendants are killed too, and its entry stays claimed for this "
        "long. The minimum is 5s."
    ),
)
@options.system
def take(prefix: str, ttl: float, *, follow: bool, keep_going: bool = False) -> int:
    """Run COMMAND for each outbox entry under PREFIX, and remove the entry.

    COMMAND receives the entry on standard input, and its environment contains TIERCAST_ENTRY_ID and TIERCAST_KEY. The
    entry is removed after COMMAND has exited with code 0. Otherwise the entry stays and becomes a problem, and
    `tiercast kv take` exits with the exit code of COMMAND: immediately or, with --keep-going, at the end. After a crash
    or a restore, an entry may be delivered again with the same ID.

    Several consumers can run at the same time. Each server's entries are processed one at a time and in order. If the
    claim on an entry cannot be renewed, COMMAND is stopped before another consumer gets the entry, and the exit code
    is 4.
    """
    console, count, first_code = session.current(), 0, 0
    key_names.reject_empty_prefix(prefix)
    kv_lock.check_ttl(ttl)
    consumer = taking.Consumer(
        console.client(), prefix, lambda: console.random.token(16), follow=follow, now=console.clock.monotonic
    )
    click.get_current_context().with_resource(kv_programs.printing_client_log(console))
    lease = kv_lock.grant_lease(console, ttl)
    try:
        with kv_programs.exit_on_signals(), watchdog.kill_marked_on_death() as mark:
            while not consumer.has_ended:
                taken, lease = _take_next_entry(console, consumer, lease, follow=follow)
                if taken.item is None:
                    continue
                code, signals, may_have_quit = _process(console, taken.item, taken.id, lease, mark)
                name = wording.escape_line_breaks(taken.item.name)
                if signals:  # a command that was signalled to stop may exit with 0 without having finished
                    console.message(f"the command was interrupted, so {name} was not removed")
                    return kv_programs.SIGNALLED + signals[0]
                if may_have_quit and not code:
                    console.message(f"the command has received SIGQUIT, so {name} is processed again")
                    continue
                if not code:
                    consumer.finish(taken.item.name)
                    count += 1
                    continue
                consumer.fail(taken.item.name, f"the command exited with code {code}")
                console.message(f"the command exited with code {code}, so {name} was not removed")
                if not keep_going:
                    console.message("to hold only this server's outbox and continue with the others, give --keep-going")
                    return code
                first_code = first_code or code
    finally:
        _shut_down_consumer(console, consumer, lease)
    _summarise(console, consumer, count)
    return first_code


def _shut_down_consumer(console: session.Session, consumer: taking.Consumer, lease: leases.Lease) -> None:
    """Report what the consumer has done just before it stops, and release its claim."""
    if (request := consumer.last_request(lease.id)) is not None:
        with contextlib.suppress(errors.TiercastError):
            console.client().call(msgspec.structs.replace(request, patient=False))
    lease.revoke()


def _summarise(console: session.Session, consumer: taking.Consumer, count: int) -> None:
    waiting = f"; {consumer.backlog:,} more wait on servers that cannot deliver them now" if consumer.backlog else ""
    console.message(f"took {wording.count(count, 'entry', 'entries')}{waiting}")
    if consumer.offline:
        console.message(f"these servers are offline, and may hold more: {wording.listing(consumer.offline)}")


def _take_next_entry(
    console: session.Session, consumer: taking.Consumer, lease: leases.Lease, *, follow: bool
) -> tuple[kv.Taken, leases.Lease]:
    """Ask for the next entry, and return it with a lease that has enough time left to process it."""
    try:
        taken = consumer.next(lease.id, lease.ttl_s / kv_lock.RENEWALS)
        if kv_lock.wait_for_reserve(lease):
            return taken, lease
    except errors.TiercastError as error:
        code = api_client.code_of(error)
        if code in errors.RECOVERABLE and follow:
            console.progress(f"{error.message}; retrying")
            console.sleep(kv_requests.AGAIN_S)
            return kv.Taken(), lease
        if code != errors.NotFoundError.code:
            raise
    lease.revoke()
    return kv.Taken(), kv_lock.grant_lease(console, lease.ttl_s)


def _process(
    console: session.Session, item: kv.Item, entry_id: str, lease: leases.Lease, mark: int
) -> kv_lock.CommandResult:
    variables = {"TIERCAST_ENTRY_ID": entry_id, "TIERCAST_KEY": os.fsdecode(key_requests.key_bytes(item))}
    with tempfile.TemporaryFile() as value:  # writing to a pipe could block the checks of the lease
        value.write(item.data)
        value.seek(0)
        return kv_lock.run_with_lease(
            console,
            lease,
            f"the claim on {wording.escape_line_breaks(item.name)}",
            variables,
            value.fileno(),
            mark=mark,
        )
