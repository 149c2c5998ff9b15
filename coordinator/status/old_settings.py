"""Explains why a server or a site does not use its current settings, although it may be healthy and converged.

Anybody who sees the status can read the result, so it names roles and folders, but no value and no program's reason.
"""

import re
import shlex
from collections.abc import Iterable, Iterator

from coordinator.keys import site_changes
from coordinator.request import context
from tiercast.common import wording
from tiercast_core import names, role
from tiercast_core.document import upward_keys
from tiercast_core.propagation import role_states
from tiercast_core.propagation.protocol import messages

LISTED = 5  # causes for one server or site
_REJECTED_IN_0_13 = re.compile(r"^the program runs with earlier values|rejects revision \d+ of the settings in ")


def explain(ctx: context.RequestContext, site: names.SiteName, servers: Iterable[names.ServerId]) -> tuple[str, ...]:
    """Return the causes at a site and on these of its servers. What an offline server uses is not known."""
    causes = [*_find_invalid_folders(ctx.root, site), *sorted(_find_roles(ctx, servers))]
    return (*causes[:LISTED], *([wording.and_more(len(causes) - LISTED)] if len(causes) > LISTED else ()))


def _find_invalid_folders(ctx: context.RequestContext, site: names.SiteName) -> Iterator[str]:
    if ctx.kv is None:
        return
    for folder in sorted(one for one in ctx.kv.owned.sections if site in ctx.kv.owned.table_of(one).invalid_sites):
        if (audience := site_changes.audience(ctx, folder)).is_published and site in audience.sites:
            name = wording.escape_line_breaks(upward_keys.format_key(folder))
            yield f"the site's values in {name} are invalid (see `tiercast kv readers {shlex.quote(name)}`)"


def _find_roles(ctx: context.RequestContext, servers: Iterable[names.ServerId]) -> Iterator[str]:
    observed = ctx.convergence
    for server in servers:
        facts = observed.facts[server]
        for ack in facts.report.roles if facts.links and facts.report is not None else ():
            cause = ack.old_settings or _read_message_of_0_13(ack)
            if cause == role_states.POSTPONED:
                yield f"{ack.role} {ack.detail.removeprefix('it ').partition('; ')[0]}"  # a warning may follow
            elif cause == role_states.REJECTED:
                yield f"{ack.role} has rejected its current settings"


def _read_message_of_0_13(ack: messages.RoleAck) -> str:
    """Return `old_settings` for an ack that a process of 0.13.0 has sent or forwarded."""
    if ack.detail.startswith("it postpones the settings in"):
        return role_states.POSTPONED
    return role_states.REJECTED if ack.code == role.PROGRAM_PROBLEM and _REJECTED_IN_0_13.search(ack.detail) else ""
