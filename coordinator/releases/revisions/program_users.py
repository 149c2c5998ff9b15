"""Requires the parameter `user` where a program would otherwise run as root, and could read its server's keys."""

import collections

import msgspec

from coordinator.request import context
from coordinator.state import membership
from tiercast.api import findings
from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document import applications, expansion, model, references
from tiercast_core.document.reading import application_sections, section_index


def servers_requiring_user(ctx: context.RequestContext, document: model.Document) -> frozenset[names.ServerName]:
    """Return the servers of a document whose agents run as root without a default user. A server that has not reported
    this counts as the coordinator's own server does.
    """
    acks = {name: ctx.servers.ack(one.server_id) for name, one in membership.by_name(ctx.root.state.content).items()}
    known = {name: ack.requires_user for name, ack in acks.items() if ack and ack.requires_user is not None}
    own = known.get(ctx.deps.server, False)
    return frozenset(name for name in document.servers if known.get(name, own))


def check(
    document: model.Document, servers: frozenset[names.ServerName], files: tuple[tuple[str, str], ...]
) -> list[findings.Finding]:
    """Report the programs without `user` on these servers, once for each template. `files` is the document's text."""
    expanded = expansion.expand(document)
    by_path: dict[findings.Path, dict[str, expansion.PlacedRole]] = collections.defaultdict(dict)
    for one in (*expanded.roles.values(), *expanded.seconds):
        if one.type in references.PROGRAMS and one.enabled and one.server in servers and "user" not in one.params:
            by_path[_source_path(document, one.name)][one.name] = one
    result: list[findings.Finding] = []
    for path, roles in by_path.items():
        first = next(iter(roles.values()))
        message = f"`user` is not set, so {wording.listing(roles)} would run as root and could read the server's keys"
        hint = "add `user: NAME` to `params`, or `user: root` if the program needs root"
        if "keys" not in first.params and document.keys and document.keys.publish:
            example = msgspec.json.encode(document.keys.publish[:3]).decode()
            hint += f"; to read published keys, another user also needs a line such as `keys: {example}`"
        concerns = frozenset(("roles", name) for name in roles)
        finding = findings.ErrorIfChanged("S18", "warning", path, message, hint, concerns=concerns)
        place = application_sections.locate_finding(finding, files, path)
        result.append(msgspec.structs.replace(finding, file=place.file, line=place.line, column=place.column))
    return result


def _source_path(document: model.Document, role: names.RoleName) -> findings.Path:
    if not (template := document.roles[role].like):
        return ("roles", role)
    application = applications.of_template(document, template)
    return (*(() if application == applications.DEFAULT else (section_index.KEY, application)), "templates", template)
