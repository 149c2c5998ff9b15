"""Builds the document for `tiercast apply --add-coordinators` and `--remove-coordinators`.

Neither option replaces a document that a user has written, because that user's next apply would undo the change.
"""

import textwrap
import urllib.parse
from collections.abc import Mapping

import msgspec

from tiercast import errors
from tiercast.api import base
from tiercast.connection import api_client
from tiercast_cli.console import session, sources
from tiercast_cli.console.output import document_text
from tiercast_cli.releases import documents, in_steps
from tiercast_core import names
from tiercast_core.document import core_params, document_pair, equivalence, expansion, model, redundancy, topology
from tiercast_core.document.reading import section_index
from tiercast_core.support import dns_names, name_lists

FILE = "system.yaml"
_EXAMPLE = "--add-coordinators c2=10.1.0.12,c3=10.1.0.13"


def build(
    console: session.Session, client: api_client.Client, wanted: str, unwanted: str = ""
) -> tuple[sources.DocumentRef, int]:
    """Return the active document with the coordinators in `wanted` or without those in `unwanted`, and the active
    revision.
    """
    active, document = documents.read_active(client)
    assert active.revision is not None, "one is active"
    addresses = {} if unwanted else _parse(wanted, document)
    target = _without(document, unwanted) if unwanted else redundancy.with_coordinators(document, addresses)
    _check_count(len(topology.roles_of_type(expansion.expand(target), core_params.MIC)))
    files: tuple[sources.File, ...] = (sources.File(FILE, document_text.yaml_text(target)),)
    if not documents.is_generated(active, document):
        if unwanted:
            raise errors.RefusedError(
                "the active document was written by hand, so its next apply would add the coordinators again",
                hint="remove their mic and ws roles from your document and apply it, or use `tiercast edit`",
            )
        if target != document:
            raise _written_document_error(document, target, active)
        files = tuple(sources.File(file.name, file.text) for file in active.files)
    for server in addresses:
        _wait_until_connected(console, client, server)
    return sources.DocumentRef(files=files), active.revision.version.revision


def _parse(wanted: str, document: model.Document) -> Mapping[names.ServerName, str]:
    result: dict[names.ServerName, str] = {}
    master = document_pair.master_site(expansion.expand(document))
    for entry in name_lists.split(wanted):
        word, _, address = entry.partition("=")
        name = names.ServerName(word)
        known = topology.placement_of(document, name)
        if not name or name in result or not (address or known):
            raise errors.UsageError(
                f"{entry[:80]!r} must have the form NAME=ADDRESS, with a server's name and its IP address or DNS name",
                hint=f"give each server once, as in {_EXAMPLE}",
            )
        if address and (problem := dns_names.find_problem(address)):
            raise errors.UsageError(f"the address of {name} is invalid: {problem}", hint=f"write {_EXAMPLE}")
        if known and known.site != master:
            raise errors.UsageError(f"{name} is on the site {known.site}, but a coordinator must be on {master}")
        if known and address not in {"", known.control_address}:
            raise errors.UsageError(
                f"{name} has the address {known.control_address} in the document, not {address}",
                hint=f"if {name} has moved, run `tiercast edit` to change its address",
            )
        result[name] = address
    return result


def _without(document: model.Document, unwanted: str) -> model.Document:
    hosts = [one.server for one in topology.roles_of_type(expansion.expand(document), core_params.MIC) if one.server]
    servers = dict.fromkeys(map(names.ServerName, name_lists.split(unwanted)))
    for server in servers:
        if server not in hosts:
            raise errors.UsageError(
                f"no coordinator runs on {server[:64]!r}", hint=f"the coordinators run on {', '.join(hosts)}"
            )
    _check_count(len(hosts) - len(servers), is_removal=True)
    return redundancy.without_coordinators(document, servers)


def _check_count(count: int, *, is_removal: bool = False) -> None:
    if count not in {1, 3, 5}:
        raise errors.UsageError(
            f"the system would have {count} coordinators, but must have 1, 3 or 5",
            hint="remove two servers at a time, and keep at least one"
            if is_removal
            else f"add two servers at a time, as in {_EXAMPLE}",
        )


def _written_document_error(document: model.Document, target: model.Document, active: base.Shown) -> Exception:
    files = tuple((file.name, file.text) for file in active.files)
    is_source = equivalence.is_source(text for _, text in files)
    source = section_index.content(files) if is_source else msgspec.to_builtins(document)
    lines = textwrap.indent(redundancy.format_additions(document, target, source), "    ")
    return errors.RefusedError(
        "the active document was written by hand, so its next apply would remove the new coordinators",
        hint=f"merge these lines into your document and apply it, or use `tiercast edit`:\n{lines}",
    )


def _wait_until_connected(console: session.Session, client: api_client.Client, server: str) -> None:
    """Raise `NotFoundError` if a server has not joined, and `ConflictError` if it does not connect."""
    ask = api_client.Ask(path=f"{api_client.CFG}/servers/{urllib.parse.quote(server, safe='')}")
    deadline = console.clock.monotonic() + in_steps.CONNECT_S
    try:
        while not client.call(ask).as_(base.Described).server.linked:
            if console.clock.monotonic() > deadline:
                raise errors.ConflictError(
                    f"the server {server} is not connected",
                    hint=f"start it with `tiercast server install --now` or `tiercast server run` on {server}",
                )
            console.transient(f"waiting for {server} to connect")
            console.sleep(in_steps.POLL_S)
    except api_client.ProblemError as error:
        if error.problem.code != errors.NotFoundError.code:
            raise
        raise errors.NotFoundError(
            f"no server named {server[:64]!r} has joined",
            hint="run `tiercast servers` to see the names, or `tiercast token create --server NAME` to add a server",
        ) from None
