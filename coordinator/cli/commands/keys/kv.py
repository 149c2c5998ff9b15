"""Commands for the users' own keys: `kv get`, `put`, `del`, `txn`, `watch`, `usage`, `lock`, `export`, `import` and `kv lease ...`.

A name that begins with `/` is an absolute key; any other is below `/kv/`. Law: a printed value is exact, byte for
byte, on a line of its own where a terminal or another value follows.
"""

import pathlib
from collections.abc import Iterator
from typing import Any

import click
import msgspec

from coordinator import errors, limits
from coordinator.apitypes import kv as apitypes_kv
from coordinator.cli import exits, options, session
from coordinator.cli.commands.keys import kv_copy, kv_lock, kv_programs, kv_requests
from coordinator.cli.http import api_client
from coordinator.cli.output import printing
from coordinator.host import command_group
from coordinator.support import decoding, redaction

SHOWN_CHARACTERS = 60  # longest value shown in a table
_PREFIX = click.option("--prefix", is_flag=True, help="All keys that start with KEY.")
_STRUCTURED = ("json", "yaml")


@click.group(cls=command_group.Group)
def kv() -> None:
    """Your own keys, stored by the coordinator: linearizable, with watches and leases."""


for _command in (kv_lock.lock, kv_copy.export, kv_copy.import_):
    kv.add_command(_command)


@kv.command()
@click.argument("key", default="")
@_PREFIX
@click.option("--limit", type=click.IntRange(min=1), default=None, help="Maximum number of keys.")
@click.option("--rev", type=click.IntRange(min=1), default=None, help="As of this revision of the store.")
@click.option("--keys-only", is_flag=True, help="No values.")
@options.system
@printing.output("plain", "table", "value", "name", "json", "yaml")
def get(key: str, limit: int | None, rev: int | None, form: str, *, prefix: bool, keys_only: bool) -> int:
    """Read a key, or with --prefix all that start with it (every key, where none is named).

    By default it prints the value of a single key, and a table of several. `-o value > FILE` writes the value of one
    key byte for byte. Exit 1 where there is no such key.
    """
    shown = session.current()
    if not key and not prefix:
        raise errors.UsageError("name a key", hint="or all of them: tiercast kv get --prefix")
    pages = kv_requests.pages(shown, {"key": key, "prefix": prefix, "keys_only": keys_only}, limit, rev or 0)
    result: list[apitypes_kv.Item] = []
    bodies: list[bytes] = []
    for page, body in pages:
        result += page.items
        bodies.append(body)
    if form in _STRUCTURED:
        whole = msgspec.json.decode(bodies[0])
        whole["items"] = [entry for body in bodies for entry in msgspec.json.decode(body)["items"]]
        whole["more"] = msgspec.json.decode(bodies[-1])["more"]
        shown.say(printing.structured(form, msgspec.json.encode(whole)) or "")
    elif form == "name" or keys_only:
        shown.say("\n".join(entry.name for entry in result)) if result else None
    elif form == "value" or (form == "plain" and not prefix):
        for item in result:
            shown.data(item.data, alone=form == "value" and not prefix and not shown.compatible)
    else:
        shown.say_coloured(
            printing.table(("KEY", "VALUE", "REVISION", "VERSION", "LEASE"), [*map(_row, result)])
        )
    if not result and not prefix:
        shown.message(f"no such key: {key}")
        return exits.Exit.UNEXPECTED
    return exits.Exit.OK


def _row(item: apitypes_kv.Item) -> tuple[str, ...]:
    value = item.data.decode("utf-8", "backslashreplace")
    cut = value if len(value) <= SHOWN_CHARACTERS else f"{value[:SHOWN_CHARACTERS]}… ({len(item.data)} bytes)"
    return item.name, cut, str(item.mod_revision), str(item.version), str(item.lease or "")


@kv.command()
@click.argument("key")
@click.argument("value", required=False)
@click.option("--lease", type=click.IntRange(min=0), default=0, help="Delete the key when this lease ends.")
@click.option("--if-absent", is_flag=True, help="Only if the key does not exist.")
@click.option(
    "--if-revision",
    type=click.IntRange(min=1),
    default=None,
    metavar="N",
    help="Only if `mod_revision` of the key, in `kv get -o json`, is N.",
)
@options.system
@printing.output("plain", *_STRUCTURED)
def put(
    key: str, value: str | None, lease: int, if_revision: int | None, form: str, *, if_absent: bool
) -> int:
    """Set a key; the value is read from stdin where it is `-` or missing.

    Exit 4, without a change, where --if-absent or --if-revision does not hold.
    """
    shown = session.current()
    if if_absent and if_revision is not None:
        raise errors.UsageError(
            "an absent key has no revision", hint="leave --if-absent or --if-revision away"
        )
    most = limits.STORE_VALUE_BYTES
    data = shown.stdin.read(most + 1) if value in {None, "-"} else value.encode(errors="surrogateescape")
    if len(data) > most:
        raise errors.TooLargeError(f"the value is too large (have {most} bytes)")
    request = {"key": key, "value": _text(data), "lease": lease}
    if request["value"] is None:
        coded = [kv_requests.coded(part) for part in (key.encode(), data)]
        request = {"key": coded[0], "value": coded[1], "encoding": "base64", "lease": lease}
    if if_absent or if_revision is not None:
        answer = _put_if(shown, request, if_revision or 0)
    else:
        answer = kv_requests.post(shown, "put", request)
    done = answer.as_(apitypes_kv.Done)
    shown.say(printing.structured(form, answer.body) or f"revision {done.revision}")
    return exits.Exit.OK


def _text(data: bytes) -> str | None:
    """None where base64 is needed: bytes that are not UTF-8, or control characters, of which JSON makes six each."""
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return None
    return text if len(msgspec.json.encode(text)) <= 2 * len(data) + 2 else None


def _put_if(shown: session.Session, put: dict[str, Any], revision: int) -> api_client.Answer:
    """Put it if the key has this revision (0: is absent). Raises `ConflictError`."""
    encoding, key = put.pop("encoding", ""), put["key"]
    content = {
        "compare": [{"key": key, "target": "mod", "number": revision}],
        "success": [{"op": "put", **put}],
        "failure": [{"op": "get", "key": key}],
        "encoding": encoding,
    }
    answer = kv_requests.post(shown, "txn", content)
    done = answer.as_(apitypes_kv.Done)
    if not done.succeeded:
        item = next((item for response in done.responses for item in response.items), None)
        state = "the key does not exist" if item is None else f"the key has revision {item.mod_revision}"
        raise errors.ConflictError(
            f"nothing was changed: {state}", hint="read it: `tiercast kv get KEY -o json`"
        )
    return answer


@kv.command("del")
@click.argument("key", default="")
@_PREFIX
@options.yes
@options.system
@printing.output("plain", *_STRUCTURED)
def delete(key: str, form: str, *, prefix: bool, yes: bool) -> int:
    """Delete a key, or with --prefix all that start with it, and print their number."""
    shown = session.current()
    if not key and not prefix:
        raise errors.UsageError("name a key", hint="or all of them: tiercast kv del --prefix")
    if prefix and not yes and not shown.confirmed(f"delete every key that starts with {key or '/kv/'}?"):
        shown.message("nothing was deleted")
        return exits.Exit.INTERRUPTED
    answer = kv_requests.post(shown, "delete", {"key": key, "prefix": prefix})
    done = answer.as_(apitypes_kv.Done)
    count = sum(item.deleted for item in done.responses)
    shown.say(printing.structured(form, answer.body) or str(count))
    return exits.Exit.OK


@kv.command()
@click.argument("source", metavar="FILE", default="-", type=click.Path())
@click.option("--detailed-exitcode", is_flag=True, help="Exit 2 where the branch `failure` ran.")
@options.system
@printing.output("plain", *_STRUCTURED)
def txn(source: str, form: str, *, detailed_exitcode: bool) -> int:
    """Run several operations at one revision, under conditions: {"compare": [], "success": [], "failure": []} as
    JSON.

    For instance {"compare": [{"key": "lock", "target": "version", "relation": "=", "number": 0}], "success": [{"op":
    "put", "key": "lock", "value": "me"}], "failure": [{"op": "get", "key": "lock"}]}. Exit 0 whichever branch ran,
    unless --detailed-exitcode is given.
    """
    shown = session.current()
    try:
        data = shown.stdin.read() if source == "-" else pathlib.Path(source).read_bytes()
        content = msgspec.json.decode(decoding.document(data), type=dict[str, Any])
    except OSError as wrong:
        raise errors.UsageError(
            f"cannot read {source}: {redaction.reason(wrong)}",
            hint="name a file, or - for stdin",
        ) from wrong
    except (msgspec.DecodeError, decoding.NotTextError) as wrong:
        raise errors.UsageError(
            f"{source} is no JSON object: {redaction.reason(wrong)}", hint="tiercast kv txn --help"
        ) from None
    answer = kv_requests.post(shown, "txn", content)
    done = answer.as_(apitypes_kv.Done)
    structured = printing.structured(form, answer.body)
    shown.say(structured or "\n".join(_branch(done)))
    return exits.Exit.CHANGES if detailed_exitcode and not done.succeeded else exits.Exit.OK


def _branch(done: apitypes_kv.Done) -> Iterator[str]:
    yield f"{'success' if done.succeeded else 'failure'}, revision {done.revision}"
    if done.repeated:
        yield "it had been done before; what it read then is not kept"
    for response in done.responses:
        if response.op == "delete":
            yield f"delete: {response.deleted}"
        elif response.op == "put":
            yield "put: done"
        else:
            yield f"get: {printing.count(len(response.items), 'key')}"
            yield from (
                f"  {item.name} = {item.data.decode('utf-8', 'backslashreplace')}" for item in response.items
            )


@kv.command(cls=kv_programs.Command)
@click.argument("key", default="")
@_PREFIX
@click.option("--rev", type=click.IntRange(min=0), default=0, help="Start at this revision of the store.")
@options.system
@printing.output("plain", "json")
def watch(key: str, rev: int, form: str, *, prefix: bool) -> int:
    """Print every change, or run COMMAND for each, until Ctrl-C; none is missed while a coordinator restarts.

    COMMAND reads the new value from its standard input, with `-o json` the whole change. Its environment has TIERCAST_EVENT
    (`put` or `delete`), TIERCAST_KEY and TIERCAST_REVISION. The changes come one after the other. If COMMAND fails, the watch
    ends with its exit code.
    """
    shown = session.current()
    if not key and not prefix:
        raise errors.UsageError("name a key", hint="or all of them: tiercast kv watch --prefix")
    program = kv_programs.program()
    if not program:
        click.get_current_context().with_resource(shown.streaming())
    try:
        for report in kv_requests.changes(shown, key, rev, prefix=prefix):
            events = report.events
            if report.reset:
                shown.message(
                    f"changes before revision {report.revision} are not kept any more: read the keys again"
                )
                events = _current(shown, key, report.revision, prefix=prefix) if program else ()
            for event in events:
                if not program:
                    shown.say(_change(event) if form == "plain" else msgspec.json.encode(event).decode())
                elif code := kv_programs.run_for(shown, program, event, structured=form == "json"):
                    shown.message(
                        f"COMMAND ended with {code}; --rev {event.item.mod_revision} repeats this change"
                    )
                    return code
    except KeyboardInterrupt:
        pass
    return exits.Exit.INTERRUPTED


def _current(
    shown: session.Session, key: str, revision: int, *, prefix: bool
) -> tuple[apitypes_kv.Event, ...]:
    """The keys as they are, in place of changes that are not kept: puts, or the deletion of a single key."""
    pages = kv_requests.pages(shown, {"key": key, "prefix": prefix})
    items = [item for page, _ in pages for item in page.items]
    if not items and not prefix:
        deleted = apitypes_kv.Item(key=key, mod_revision=revision)
        return (apitypes_kv.Event(type="delete", item=deleted),)
    return tuple(apitypes_kv.Event(type="put", item=item) for item in items)


def _change(event: apitypes_kv.Event) -> str:
    head = f"{event.item.mod_revision}  {event.type:<6}  {event.item.name}"
    return (
        head if event.type == "delete" else f"{head}  {event.item.data.decode('utf-8', 'backslashreplace')}"
    )


@kv.command()
@options.system
@printing.output("plain", *_STRUCTURED)
def usage(form: str) -> int:
    """Show how much of their quota all keys use."""
    shown = session.current()
    answer = shown.client().call(api_client.Ask(path=f"{kv_requests.KV}/usage"))
    used = answer.as_(apitypes_kv.Usage)
    plain = (
        f"{used.keys} of {used.quota_keys} keys, {printing.size(used.size_bytes)} of "
        f"{printing.size(used.quota_bytes)}, revision {used.revision}"
    )
    shown.say(printing.structured(form, answer.body) or plain)
    return exits.Exit.OK


# --- leases -----------------------------------------------------------------------------------------------------------


@kv.group()
def lease() -> None:
    """Leases: keys that are put under a lease are deleted when it ends."""


@lease.command()
@click.argument("ttl", type=options.Duration())
@options.system
@printing.output("plain", *_STRUCTURED)
def grant(ttl: float, form: str) -> int:
    """Create a lease that ends TTL (30s, 5m) after its last renewal, and print its id."""
    shown = session.current()
    answer = kv_requests.post(shown, "leases", {"ttl_s": ttl})
    shown.say(printing.structured(form, answer.body) or str(answer.as_(apitypes_kv.Lease).lease))
    return exits.Exit.OK


@lease.command("keep-alive")
@click.argument("number", metavar="LEASE", type=click.IntRange(min=1))
@click.option("--once", is_flag=True, help="Renew only once.")
@options.system
def keep_alive(number: int, *, once: bool) -> int:
    """Renew a lease at a third of its TTL, until Ctrl-C."""
    shown = session.current()
    try:
        while True:
            kept = kv_requests.post(shown, f"leases/{number}/keepalive").as_(apitypes_kv.Lease)
            shown.message(f"lease {kept.lease} kept for {kept.ttl_s:g} s")
            if once:
                return exits.Exit.OK
            shown.sleep(kept.ttl_s / 3)
    except KeyboardInterrupt:
        return exits.Exit.INTERRUPTED


@lease.command()
@click.argument("number", metavar="LEASE", type=click.IntRange(min=1))
@options.system
def revoke(number: int) -> int:
    """End a lease at once and delete its keys."""
    shown = session.current()
    kv_requests.post(shown, f"leases/{number}/revoke")
    shown.message(f"lease {number} has ended, and its keys with it")
    return exits.Exit.OK


@lease.command("list")
@options.system
@printing.output("table", "name", *_STRUCTURED)
def list_leases(form: str) -> int:
    """List all leases with their remaining time."""
    shown = session.current()
    answer = shown.client().call(api_client.Ask(path=f"{kv_requests.KV}/leases"))
    held = answer.as_(apitypes_kv.Leases).leases
    structured = printing.structured(form, answer.body)
    if structured is not None:
        shown.say(structured)
    elif form == "name":
        shown.say("\n".join(str(item.lease) for item in held))
    else:
        rows = [(str(item.lease), f"{item.ttl_s:g} s", f"{item.left_s:.1f} s", item.holder) for item in held]
        shown.say_coloured(printing.table(("LEASE", "TTL", "LEFT", "HOLDER"), rows))
    return exits.Exit.OK
