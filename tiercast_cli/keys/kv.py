"""Defines `tiercast kv`, which reads, writes and watches the keys that users store, and manages their leases.

A key name that starts with `/` is absolute. Any other key name is relative to `/kv/`. Values are printed byte for
byte. A newline is added after a value only on a terminal or between several values.
"""

import contextlib
import itertools
import pathlib
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import click
import msgspec

from tiercast import errors
from tiercast.api import kv as api_kv
from tiercast.common import decoding, key_names, key_secrets, limits, redaction, wording
from tiercast.connection import api_client, key_requests, local_socket
from tiercast_cli.console import command_group, exits, options, session, yes_option
from tiercast_cli.console.output import printing
from tiercast_cli.keys import (
    kv_listing,
    kv_outbox,
    kv_programs,
    kv_published,
    kv_remaining_copies,
    kv_requests,
    kv_site_listing,
    kv_watch,
    kv_writes,
)
from tiercast_cli.keys.settings import kv_schemas, kv_site_writes, site_text

_PREFIX = click.option("--prefix", is_flag=True, help="Treat KEY as a prefix, and act on all keys that start with it.")
_STRUCTURED = ("json", "yaml")
_OTHER_COMMANDS = {
    "lock": f"{__package__}.kv_lock:lock",
    "render": f"{__package__}.kv_render:render",
    "apply": f"{__package__}.settings.kv_apply:apply",
    "exec": f"{__package__}.settings.kv_exec:exec_",
    "export": f"{__package__}.kv_lines_export:export",
    "import": f"{__package__}.kv_copy:import_",
    "history": f"{__package__}.kv_history:history",
    "revert": f"{__package__}.kv_history:revert",
    "readers": f"{__package__}.settings.kv_readers:list_readers",
    "abort": f"{__package__}.settings.kv_stages:abort",
    "configure": f"{__package__}.settings.kv_configure:configure",
    "drop-history": f"{__package__}.kv_history:drop_history",
    "purge-history": f"{__package__}.kv_history_purge:purge_history",
    "send": f"{__package__}.kv_outbox:send",
    "take": f"{__package__}.kv_outbox:take",
}


@click.group(cls=command_group.Group, commands=command_group.LazyCommands(_OTHER_COMMANDS))
def kv() -> None:
    """Apply settings, and read, write, watch and lock keys in the coordinator's key-value store.

    Reads and writes at the coordinator are linearizable, so a read always sees every write that finished before it.
    """


@kv.command()
@click.argument("key", default="")
@_PREFIX
@click.option("--limit", type=click.IntRange(min=1), default=None, help="Return at most this many keys.")
@click.option(
    "--rev",
    type=click.IntRange(min=1),
    default=None,
    help="Read the keys as they were at this store revision.",
)
@click.option("--keys-only", is_flag=True, help="Print only the keys, without their values.")
@click.option("--site", metavar="NAME", help="Read the values that this site has in an owned folder.")
@kv_published.local_options
@options.system
@printing.output_option("plain", "table", "value", "name", "json", "yaml")
def get(  # noqa: PLR0913 one for each option
    key: str,
    limit: int | None,
    rev: int | None,
    form: str,
    *,
    prefix: bool,
    keys_only: bool,
    socket: str | None,
    site: str | None = None,
) -> int:
    """Read one key, or all keys with a prefix.

    For a single key, the command prints only the value. With --prefix, the command prints a table of keys and
    values, which hides the values that a schema marks as `writeOnly`. To read all keys, give --prefix without KEY. To
    save a value byte for byte, use `-o value > FILE`. If you read a single key that does not exist, the exit code is 1.

    With --local, the command reads a published key from the local server's copy, or a key that the server reports.
    It needs neither a token nor a network connection.
    """
    console = session.current()
    if not key and not prefix:
        raise errors.UsageError(
            "no key was specified", hint="name a key, or run `tiercast kv get --prefix` to read all keys"
        )
    if site is not None:
        kv_site_listing.reject_other_sources(rev, socket)
        return kv_site_listing.get(console, key, site, form, limit, prefix=prefix, keys_only=keys_only)
    if socket is None:
        wanted = {"key": key, "prefix": prefix, "keys_only": keys_only}
        pages = key_requests.pages(console.client(), wanted, limit, rev or 0)
    else:
        kv_published.reject_rev_with_local(rev)
        pages = iter([kv_published.read_local_page(socket, key, limit, prefix=prefix, keys_only=keys_only)])
    first = next(pages)
    reporters: dict[str, api_kv.Reporter] = {}
    sizes: list[int] = []

    def noted() -> kv_listing.Pages:
        for page, body in itertools.chain([first], pages):
            reporters.update((one.server, one) for one in page.reporters or ())
            sizes.append(len(page.items))
            yield page, body

    if form in _STRUCTURED:
        kv_listing.print_structured(console, noted(), form)
    elif form == "name" or keys_only:
        kv_listing.print_names(console, noted())
    elif form == "value" or (form == "plain" and not prefix):
        kv_listing.print_values(console, noted(), alone=form == "value" and not prefix)
    else:
        schemas = kv_schemas.read(console, key) if socket is None and first[0].items else kv_schemas.Schemas()
        kv_listing.print_table(console, noted(), schemas)
    kv_outbox.warn_of_offline_reporters(console, list(reporters.values()))
    if count := first[0].overriding_sites:
        console.message(site_text.describe_read(count, is_prefix=prefix))
    return exits.Exit.OK if any(sizes) else _report_nothing_found(console, key, socket, prefix=prefix)


def _find_secret(console: session.Session, key: str, socket: str | None) -> str:
    """Return the name of the secret that `kv apply` has stored instead of a key, if the caller can see any."""
    folder, slash, _ = key.rpartition("/")
    markers = folder + slash + key_names.TYPE_MARKER
    with contextlib.suppress(errors.TiercastError):
        if socket is None:
            found = key_requests.read_all_blocking(console.client(), {"key": markers, "prefix": True}).types
        else:
            found = local_socket.read_published_keys(socket, markers, prefix=True).types
        if key_names.absolute(key) in key_secrets.list_secrets(item.name for item in found or ()):
            return key_secrets.to_secret_name(key)
    return ""


def _report_nothing_found(console: session.Session, key: str, socket: str | None, *, prefix: bool) -> int:
    """Explain an empty result of `kv get`, and return the exit code. A prefix without keys is no error."""
    if not prefix and (secret := _find_secret(console, key, socket)):
        console.message(f"{wording.escape_line_breaks(key)} is not a key, but the folder's secret {secret}")
        console.message(f"  hint: to print its value, run `tiercast secret get {secret}`")
        return exits.Exit.UNEXPECTED
    hint = key_names.leading_slash_hint(key)
    if not hint and not prefix and key.endswith("/"):
        hint = "add --prefix to list the keys that start with this name"
    if hint or not prefix:
        console.message(f"{'no key has the prefix' if prefix else 'no such key'}: {wording.escape_line_breaks(key)}")
    if hint:
        console.message(f"  hint: {hint}")
    return exits.Exit.OK if prefix else exits.Exit.UNEXPECTED


@kv.command()
@click.argument("key")
@click.argument("value", required=False)
@click.option(
    "--lease",
    type=click.IntRange(min=0),
    default=0,
    help="Attach the key to the lease with this ID, so that the key is deleted when the lease expires.",
)
@click.option("--ttl", type=options.Duration(), help="Delete the key after this time, unless it is written again.")
@click.option("--if-absent", is_flag=True, help="Write only if the key does not exist.")
@click.option(
    "--if-revision",
    type=click.IntRange(min=1),
    default=None,
    metavar="N",
    help="Write only if the key's `mod_revision` is N, as shown by `kv get -o json`.",
)
@click.option("--site", metavar="NAME", help="Set the value only at this site, in its section of an owned folder.")
@kv_published.local_write_options
@kv_writes.write_options
@options.system
@printing.output_option("plain", *_STRUCTURED)
@yes_option.accepted
def put(  # noqa: PLR0913 one for each option
    key: str,
    value: str | None,
    lease: int,
    if_revision: int | None,
    form: str,
    *,
    if_absent: bool,
    socket: str | None,
    writer: kv_writes.Writer,
    ttl: float | None = None,
    site: str | None = None,
) -> int:
    """Set the value of a key.

    If VALUE is `-` or is omitted, the value is read from standard input, which must not be empty. To write an
    empty value, give '' as VALUE. If the condition of --if-absent or --if-revision is not met, or if the key is on
    trial, nothing is changed and the exit code is 4.

    If programs read the key, the change goes in stages and goes back if one of them fails, as for `kv apply`. A write
    with a lease or a TTL always takes effect at once. The command returns when the reachable servers and
    programs have the value. The exit code is 5 if a program rejects it, and 6 after a timeout.

    With --local, the command sets a key that the local server reports, and returns when the key is on that server's
    disk, even if the server is offline. Only with --wait or --timeout does it wait for the coordinator.
    """
    console = session.current()
    if if_absent and if_revision is not None:
        raise errors.UsageError(
            "--if-absent and --if-revision cannot be used together", hint="use only one of the two conditions"
        )
    if site is not None and socket is not None:
        raise errors.UsageError("--site and --local cannot be used together")
    revision = 0 if if_absent else if_revision
    if is_immediate := bool(lease or ttl is not None):
        writer.reject_stages("--lease or --ttl")
    if (site, socket) != (None, None) and (is_immediate or revision is not None):
        option = "--local" if site is None else "--site"
        raise errors.UsageError(f"--lease, --ttl, --if-absent and --if-revision cannot be used with {option}")
    if site is not None:
        data = kv_outbox.read_value(console, value, limits.KV_SECTIONS_BYTES)
        _check_type(console, key, data)
        return kv_site_writes.write(console, key, site, data, writer, form)
    if socket is not None:
        data = kv_outbox.read_value(console, value, limits.OUTBOX_ENTRY_BYTES)
        return kv_outbox.write(socket, "put", key, data, writer.local_wait_s(), form)
    data = kv_outbox.read_value(console, value, limits.STORE_VALUE_BYTES)
    if is_immediate or revision is not None:
        _check_type(console, key, data)
    if not is_immediate:
        return writer.finish(key, _submit_put(writer, key, data, revision), form, is_single=True)
    request = _encode_put(key, data) | {"lease": lease} | ({} if ttl is None else {"ttl_s": ttl})
    if revision is not None:
        answer = _put_if_revision(console, request, revision)
    else:
        answer = kv_requests.post(console, "put", request)
    _read_result(console, answer)
    return writer.finish(key, kv_writes.Result(msgspec.json.decode(answer.body)), form, is_single=True)


def _check_type(console: session.Session, key: str, data: bytes) -> None:
    """Raise `UsageError` for a value that does not fit its key. The coordinator checks only a plain put for that."""
    write = _encode_put(key, data)
    plain = {"encoding": write.pop("encoding", None), "writes": [write]}
    kv_writes.Writer(console, None, urgent=True).submit(plain, is_dry_run=True)


def _submit_put(writer: kv_writes.Writer, key: str, data: bytes, revision: int | None) -> kv_writes.Result:
    write = _encode_put(key, data) | ({} if revision is None else {"revision": revision})
    request = {"encoding": write.pop("encoding", None), "writes": [write]}
    if revision is None:
        return _submit(writer, request)
    if (result := writer.write_if(request)) is None:
        found = key_requests.read_all_blocking(writer.console.client(), {"key": key, "keys_only": True})
        raise _false_condition_error(next(iter(found.items), None))
    return _warn_of_overrides(writer, result, is_prefix=False)


def _submit(writer: kv_writes.Writer, request: dict[str, Any], *, is_prefix: bool = False) -> kv_writes.Result:
    result = writer.write(request)
    assert result is not None, "the request has no condition"
    return _warn_of_overrides(writer, result, is_prefix=is_prefix)


def _warn_of_overrides(writer: kv_writes.Writer, result: kv_writes.Result, *, is_prefix: bool) -> kv_writes.Result:
    if count := result.fields.get("overriding_sites"):
        writer.console.message(site_text.describe_write(count, is_prefix=is_prefix))
    return result


def _encode_put(key: str, data: bytes) -> dict[str, Any]:
    if (text := key_requests.json_safe_text(data)) is not None:
        return {"key": key, "value": text}
    return {"key": key_requests.to_base64(key.encode()), "value": key_requests.to_base64(data), "encoding": "base64"}


def _read_result(console: session.Session, answer: api_client.Answer, *, is_prefix: bool = False) -> api_kv.Done:
    """Decode the response to a write, and say if the write has no effect at some sites, or ends a staged change."""
    done = answer.as_(api_kv.Done)
    if done.overriding_sites:
        console.message(site_text.describe_write(done.overriding_sites, is_prefix=is_prefix))
    for folder in done.staged_folders or ():
        name = wording.escape_line_breaks(folder.removeprefix(key_names.ROOT))
        console.message(f"note: {name} had a staged change, which a write to one of its keys ends")
    return done


def _put_if_revision(console: session.Session, put: dict[str, Any], revision: int) -> api_client.Answer:
    """Write a key only if it was last modified at `revision`. A `revision` of 0 requires that the key does not
    exist. Raises `ConflictError` if the condition is not met.
    """
    encoding, key = put.pop("encoding", ""), put["key"]
    content = {
        "compare": [{"key": key, "target": "mod", "number": revision}],
        "success": [{"op": "put", **put}],
        "failure": [{"op": "get", "key": key}],
        "encoding": encoding,
    }
    answer = kv_requests.post(console, "txn", content)
    done = answer.as_(api_kv.Done)
    if not done.succeeded:
        raise _false_condition_error(next((item for response in done.responses for item in response.items), None))
    return answer


def _false_condition_error(item: api_kv.Item | None) -> errors.ConflictError:
    state = "the key does not exist" if item is None else f"the key has revision {item.mod_revision}"
    return errors.ConflictError(
        f"nothing was changed, because the condition of the write does not hold: {state}",
        hint="read the current value with `tiercast kv get KEY -o json`",
    )


@kv.command("del")
@click.argument("key", default="")
@_PREFIX
@click.option("--purge", is_flag=True, help="Remove the history too, for example of a password stored by mistake.")
@click.option("--site", metavar="NAME", help="Remove KEY from this site's section, so that the site inherits it again.")
@kv_published.local_write_options
@kv_writes.write_options
@options.yes
@options.system
@printing.output_option("plain", *_STRUCTURED)
def delete(  # noqa: PLR0913 one for each option
    key: str,
    form: str,
    *,
    prefix: bool,
    socket: str | None,
    writer: kv_writes.Writer,
    yes: bool,
    purge: bool = False,
    site: str | None = None,
) -> int:
    """Delete one key, or all keys with a prefix, and print how many were deleted.

    To delete all keys, give the prefix /kv/. A purge cannot be undone, and is recorded in the audit log. Stages
    and waiting work as for `kv put`, but a purge takes effect at once.
    """
    console = session.current()
    if not key:
        raise errors.UsageError("no key was specified", hint="name a key or a prefix; /kv/ with --prefix is all keys")
    if site is not None:
        if prefix or purge or socket is not None:
            raise errors.UsageError("--prefix, --purge and --local cannot be used with --site")
        return kv_site_writes.write(console, key, site, None, writer, form)
    if socket is not None:
        if prefix:
            raise errors.UsageError("--prefix cannot be used with --local", hint="delete one reported key at a time")
        if purge:
            raise errors.UsageError("--purge cannot be used with --local")
        return kv_outbox.write(socket, "delete", key, b"", writer.local_wait_s(), form)
    if purge:
        writer.reject_stages("--purge")
    question = f"delete every key that starts with {key}{', with its history' if purge else ''}?"
    if prefix and not yes and not console.confirmed(question):
        console.message("nothing was deleted")
        return exits.Exit.INTERRUPTED
    if purge:
        return _purge(console, key, writer.wait, form, prefix=prefix)
    result = _submit(writer, {"writes": [{"key": key, "value": None, "prefix": prefix}]}, is_prefix=prefix)
    count = sum(one.get("deleted", 0) for one in result.fields.get("responses", ()))
    return writer.finish(key, result, form, text=str(count), is_single=True)


def _purge(console: session.Session, key: str, wait: kv_requests.Wait | None, form: str, *, prefix: bool) -> int:
    """Delete keys with their histories, and say which copies may remain."""
    answer = kv_requests.post(console, "purge", {"key": key, "prefix": prefix})
    purged = answer.as_(api_kv.Purged)
    entries = wording.count(purged.entries, "history entry", "history entries")
    summary = f"removed {wording.count(purged.deleted, 'key')} and {entries}"
    if not purged.deleted and not purged.entries:
        console.say(printing.format_structured(form, answer.body) or summary)
        console.message("nothing was purged, because there is no such key or history; check the name")
        return exits.Exit.UNEXPECTED
    console.message(kv_remaining_copies.describe(is_compacted=purged.is_compacted))
    fields = msgspec.json.decode(answer.body)
    return kv_published.finish_write(console, key, wait if purged.deleted else None, form, fields, text=summary)


@kv.command()
@click.argument("source", metavar="FILE", default="-", type=click.Path())
@click.option("--detailed-exitcode", is_flag=True, help="Exit with code 2 if a condition is false.")
@options.system
@printing.output_option("plain", *_STRUCTURED)
@yes_option.accepted
def txn(source: str, form: str, *, detailed_exitcode: bool) -> int:
    """Run several key operations atomically, depending on conditions.

    The input is JSON of the form {"compare": [], "success": [], "failure": []}. If all conditions in `compare` are
    true, the operations in `success` run. If any condition is false, the operations in `failure` run. All
    operations of a transaction take effect at the same store revision. If a condition is false and `failure` is
    missing or empty, the exit code is 4. If `failure` has operations, it is 0.

    The following transaction creates the key `lock` if the key does not exist, and reads the key otherwise:
    {"compare": [{"key": "lock", "target": "version", "relation": "=", "number": 0}], "success": [{"op": "put",
    "key": "lock", "value": "me"}], "failure": [{"op": "get", "key": "lock"}]}
    """
    console = session.current()
    try:
        data = console.stdin.read() if source == "-" else pathlib.Path(source).read_bytes()
        content = msgspec.json.decode(decoding.document(data), type=dict[str, Any])
    except OSError as error:
        raise errors.UsageError(
            f"cannot read {source}: {redaction.reason(error)}",
            hint="give the name of a file, or - for stdin",
        ) from error
    except (msgspec.DecodeError, decoding.NotTextError) as error:
        raise errors.UsageError(
            f"{source} is not a JSON object: {redaction.reason(error)}",
            hint="run `tiercast kv txn --help` to see the format of a transaction",
        ) from None
    _check_operations(content)
    answer = kv_requests.post(console, "txn", content)
    done = _read_result(console, answer, is_prefix=True)
    structured = printing.format_structured(form, answer.body)
    console.say(structured or "\n".join(_txn_result_lines(done)))
    if not done.succeeded and detailed_exitcode:
        return exits.Exit.CHANGES
    if not done.succeeded and not content.get("failure"):
        raise errors.ConflictError("nothing was changed, because a condition of the transaction does not hold")
    return exits.Exit.OK


def _check_operations(content: dict[str, Any]) -> None:
    """Raise `UsageError` for a put without a value, which the API takes as empty. The coordinator checks the rest."""
    for branch in (content.get("success"), content.get("failure")):
        for one in branch if isinstance(branch, list) else ():
            if isinstance(one, dict) and one.get("op") == "put" and "value" not in one:
                raise errors.UsageError("a put has no value", hint='for an empty value, write "value": ""')


def _txn_result_lines(done: api_kv.Done) -> Iterator[str]:
    yield f"{'success' if done.succeeded else 'failure'}, revision {done.revision}"
    if done.repeated and not done.responses:
        yield "this transaction had already run; the values that it read are no longer available"
    for response in done.responses:
        if response.op == "delete":
            yield f"delete: {response.deleted}"
        elif response.op == "put":
            yield "put: done"
        else:
            yield f"get: {printing.count(len(response.items), 'key')}"
            yield from (
                f"  {wording.escape_line_breaks(item.name)} = {item.data.decode('utf-8', 'backslashreplace')}"
                for item in response.items
            )


@kv.command(cls=kv_programs.Command)
@click.argument("key", default="")
@_PREFIX
@click.option("--rev", type=click.IntRange(min=0), default=0, help="Start the watch at this store revision.")
@click.option("--initial", is_flag=True, help="Start with a `put` for each key that currently exists.")
@click.option("--previous", "--prev-kv", is_flag=True, help="Also print the value that a key had before each change.")
@kv_published.local_options
@options.system
@printing.output_option("plain", "json")
def watch(  # noqa: PLR0913 one for each option
    key: str, rev: int, form: str, *, prefix: bool, initial: bool, socket: str | None, previous: bool = False
) -> int:
    """Print every change of a key, or run COMMAND for each change.

    The watch runs until you press Ctrl-C. A restart of the coordinator does not make the watch miss any change. To
    keep a file up to date even though the watch itself may be restarted, give --initial. If the store no longer has
    some changes, as after a restore, the watch reports a `delete` for each key that is gone and a `put` for all others.

    COMMAND runs for one change at a time. COMMAND receives the key's new value on standard input, or the whole
    change as JSON if you give `-o json`. The environment of COMMAND contains TIERCAST_EVENT (`put` or `delete`),
    TIERCAST_KEY and TIERCAST_REVISION. If COMMAND fails, the watch stops and exits with the exit code of COMMAND.
    If you stop the watch, COMMAND and all the processes that it started are stopped too.

    With --local, the command watches the local server's copy of the published keys. A local watch always reports
    the latest value of a key. However, a local watch may skip a value that was overwritten quickly, or that was
    overwritten while the server was offline.
    """
    console = session.current()
    if not key and not prefix:
        raise errors.UsageError(
            "no key was specified", hint="name a key, or run `tiercast kv watch --prefix` to watch all keys"
        )
    if initial and rev:
        raise errors.UsageError("--initial and --rev cannot be used together", hint="use only one of the two")
    program = kv_programs.program()
    if previous and program and form != "json":
        raise errors.UsageError("COMMAND can receive previous values only as JSON", hint="add `-o json`")
    if not program:
        click.get_current_context().with_resource(console.streaming())
    batches: Iterator[Iterable[tuple[api_kv.Event, object]]]
    if socket is None:
        changes = kv_watch.Watch(console, key, prefix=prefix).batches(rev, initial=initial, previous=previous)
        batches = (zip(events, events, strict=True) for events in changes if events)
    else:
        kv_published.reject_rev_with_local(rev)
        local = kv_published.watch_local_events(console, socket, key, prefix=prefix, initial=initial, previous=previous)
        batches = ([one] for one in local)
    return _deliver(console, batches, program, form, is_repeatable=socket is None and not initial)


def _deliver(
    console: session.Session,
    batches: Iterator[Iterable[tuple[api_kv.Event, object]]],
    program: Sequence[str],
    form: str,
    *,
    is_repeatable: bool,
) -> int:
    """Print each batch of a watch at once, or run the program for each event."""
    try:
        for batch in batches:
            if not program:
                console.say("\n".join(_format_event(event, printed, form) for event, printed in batch))
                continue
            for event, _printed in batch:
                if code := kv_programs.run_command_for_event(console, program, event, structured=form == "json"):
                    again = f"; use --rev {event.item.mod_revision} to process this change again"
                    console.message(f"the command exited with code {code}{again if is_repeatable else ''}")
                    return code
    except KeyboardInterrupt:
        pass
    return exits.Exit.INTERRUPTED


def _format_event(event: api_kv.Event, printed: object, form: str) -> str:
    """Format a change. As in etcdctl, a previous value has its own line before the change."""
    if form != "plain":
        return msgspec.json.encode(printed).decode()
    before = "" if event.previous is None else f"{_format_item('was', event.previous)}\n"
    return before + _format_item(event.type, event.item).rstrip("\n")


def _format_item(kind: str, item: api_kv.Item) -> str:
    head = f"{item.mod_revision}  {kind:<6}  {wording.escape_line_breaks(item.name)}"
    return head if kind == "delete" else f"{head}  {item.data.decode('utf-8', 'backslashreplace')}"


@kv.command()
@options.system
@printing.output_option("plain", *_STRUCTURED)
def usage(form: str) -> int:
    """Show how much of the storage quota the keys use."""
    console = session.current()
    answer = console.client().call(api_client.Ask(path=f"{key_requests.KV}/usage"))
    used = answer.as_(api_kv.Usage)
    summary = (
        f"{used.keys} of {used.quota_keys} keys, {printing.format_size(used.size_bytes)} of "
        f"{printing.format_size(used.quota_bytes)}, revision {used.revision}"
    )
    if used.history_prefixes or used.history_entries:
        summary += (
            f"\nhistory: {printing.format_size(used.history_bytes)} of that size, and "
            f"{wording.count(used.history_entries, 'entry', 'entries')} that count as further keys"
        )
    console.say(printing.format_structured(form, answer.body) or summary)
    return exits.Exit.OK


# --- leases -----------------------------------------------------------------------------------------------------------


@kv.group()
def lease() -> None:
    """Manage leases. A key that is attached to a lease is deleted when the lease expires."""


@lease.command()
@click.argument("ttl", type=options.Duration())
@options.system
@printing.output_option("plain", *_STRUCTURED)
@yes_option.accepted
def grant(ttl: float, form: str) -> int:
    """Create a lease and print its ID.

    TTL is the lease's time to live, such as 30s or 5m. The lease expires if it is not renewed within its time to
    live.
    """
    console = session.current()
    answer = kv_requests.post(console, "leases", {"ttl_s": ttl})
    console.say(printing.format_structured(form, answer.body) or str(answer.as_(api_kv.Lease).lease))
    return exits.Exit.OK


@lease.command("keep-alive")
@click.argument("number", metavar="LEASE", type=click.IntRange(min=1))
@click.option("--once", is_flag=True, help="Renew the lease once, and then exit.")
@options.system
def keep_alive(number: int, *, once: bool) -> int:
    """Keep renewing a lease until you press Ctrl-C.

    The command renews the lease each time that a third of the lease's time to live has passed.
    """
    console = session.current()
    click.get_current_context().with_resource(kv_programs.as_service())
    try:
        while True:
            renewed_lease = kv_requests.post(console, f"leases/{number}/keepalive").as_(api_kv.Lease)
            console.message(f"lease {renewed_lease.lease} renewed for {renewed_lease.ttl_s:g} s")
            if once:
                return exits.Exit.OK
            console.sleep(renewed_lease.ttl_s / 3)
    except KeyboardInterrupt:
        return exits.Exit.INTERRUPTED


@lease.command()
@click.argument("number", metavar="LEASE", type=click.IntRange(min=1))
@options.system
@yes_option.accepted
def revoke(number: int) -> int:
    """Revoke a lease immediately and delete its keys."""
    console = session.current()
    kv_requests.post(console, f"leases/{number}/revoke")
    console.message(f"revoked lease {number} and deleted its keys")
    return exits.Exit.OK


@lease.command("list")
@options.system
@printing.output_option("table", "name", *_STRUCTURED)
def list_leases(form: str) -> int:
    """List all leases with their remaining time."""
    console = session.current()
    answer = console.client().call(api_client.Ask(path=f"{key_requests.KV}/leases"))
    listing = answer.as_(api_kv.Leases)
    leases = listing.leases
    if listing.omitted:
        console.message(f"the list omits {printing.count(listing.omitted, 'newer lease')} of keys with a TTL")
    if printing.print_structured(console, form, answer.body):
        return exits.Exit.OK
    if form == "name":
        console.say("\n".join(str(item.lease) for item in leases))
    else:
        rows = [(str(item.lease), f"{item.ttl_s:g} s", f"{item.left_s:.1f} s", item.holder) for item in leases]
        console.say_coloured(printing.table(("LEASE", "TTL", "LEFT", "HOLDER"), rows))
    return exits.Exit.OK
