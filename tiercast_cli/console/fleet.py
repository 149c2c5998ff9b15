"""Selects servers and roles for the commands that act on many servers, and keeps track of the servers that are
offline.

A command uses this module as follows:

- The decorator `@fleet.selector_options` adds the selector options.
- `fleet.select_roles` returns the selected roles.
- The command acts on the reachable servers, and records the unreachable servers in an `SkippedRoles` object.
- `SkippedRoles.finish()` lists the skipped servers and returns the exit code.
"""

import fnmatch
import functools
import urllib.parse
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import click
import msgspec

from tiercast import errors
from tiercast.api import base, findings, programs, views
from tiercast.common import durations, wording
from tiercast.connection import api_client
from tiercast_cli.console import completion, exits, options, session
from tiercast_cli.console.output import condition_text
from tiercast_core.document import model, selection
from tiercast_core.host import own_packages
from tiercast_core.support import name_lists, role_copies

PAGE = 1_000
SERVERS_LISTED = 100  # offline servers that get their own line
_OPTIONS = (
    options.selector_option(
        "--site",
        metavar="SITE",
        shell_complete=completion.sites,
        help="Select sites by name or pattern. Separate several values with commas, or repeat the option.",
    ),
    options.selector_option(
        "--on",
        metavar="SERVER",
        shell_complete=completion.servers,
        help="Select servers by name or pattern. Separate several values with commas, or repeat the option.",
    ),
    click.option(
        "--label",
        multiple=True,
        callback=options.split_entries,
        metavar="KEY=VALUE",
        help=(
            "Select the servers that have this label or whose site has it. You can also write KEY!=VALUE, or KEY "
            "alone for any value. Can be repeated."
        ),
    ),
    options.selector_option(
        "--like",
        metavar="TEMPLATE",
        help=(
            "Select the roles that are based on this template. If no role is based on TEMPLATE, the value is matched "
            "against role names instead."
        ),
    ),
)


class Target(msgspec.Struct, frozen=True):
    """A role that a command acts on."""

    role: str
    server: str
    site: str
    state: str
    type: str = ""


def selector_options(command: Callable[..., int]) -> Callable[..., int]:
    """Add the options `--site`, `--on`, `--label` and `--like` to a command. The command receives their values
    together in the parameter `selector`, which also has the value of `--app` if the command has that option.
    """

    @functools.wraps(command)
    def with_selector(**given: Any) -> int:  # noqa: ANN401 click's options
        site, server, labels, like = (given.pop(name) for name in ("site", "on", "label", "like"))
        selector = selection.Selector(site, server, ",".join(labels), like, given.pop("application", ""))
        return command(selector=selector, **given)

    return options.combine(*_OPTIONS)(with_selector)


def fetch_all_pages(
    client: api_client.Client, kind: str, selector: selection.Selector, extra: Mapping[str, str] | None = None
) -> dict[str, Any]:
    """Fetch all pages of a list from the API, and merge them into one response. `kind` is `servers`, `nodes`,
    `roles` or `jobs`.
    """
    query = {**msgspec.structs.asdict(selector), **(extra or {}), "limit": str(PAGE)}
    entries: list[Any] = []
    while True:
        encoded = urllib.parse.urlencode({key: value for key, value in query.items() if value})
        page = client.call(api_client.Ask(path=f"{api_client.CFG}/{kind}?{encoded}")).as_(dict[str, Any])
        entries += page[kind]
        query["after"] = str(page.pop("next", ""))
        if not query["after"]:
            return {**page, kind: entries}


def servers(client: api_client.Client, selector: selection.Selector) -> tuple[base.ServerView, ...]:
    """Return the servers that a selector matches."""
    return msgspec.convert(fetch_all_pages(client, "servers", selector)["servers"], tuple[base.ServerView, ...])


def describe_role(client: api_client.Client, role: str) -> programs.RoleDescribed:
    """Return a role's current state. The coordinator requests it from the role's server."""
    return client.call(api_client.Ask(path=role_path(role), patient=False)).as_(programs.RoleDescribed)


def role_path(role: str) -> str:
    """Return the API path of a role."""
    return f"{api_client.CFG}/roles/{urllib.parse.quote(role, safe='')}"


def is_pattern(word: str) -> bool:
    """Return whether an argument is a shell pattern rather than a name."""
    return bool(set(word) & set("*?["))


def find_generated_roles(client: api_client.Client, word: str, selector: selection.Selector) -> list[Target]:
    """Return the selected roles that were generated from the role that the document calls `word`, such as `b001-shop`
    for `shop` or, if there is none, `b001-shop-1`. The result is empty if a selected role has exactly this name.
    """
    rows = () if is_pattern(word) else _roles(client, selector)
    if any(row.role == word for row in rows):
        return []
    generated = [row for row in rows if role_copies.is_qualified_name(word, row.role, row.server, row.site)] or [
        row for row in rows if role_copies.is_numbered_name(word, row.role, row.server, row.site)
    ]
    generated = generated or [row for row in rows if role_copies.is_companion_name(word, row.role)]
    return [Target(row.role, row.server, row.site, row.state, row.type) for row in generated]


def select_with_short_names[Result](
    client: api_client.Client,
    words: Sequence[str],
    selector: selection.Selector,
    select: Callable[[tuple[str, ...]], Result],
) -> Result:
    """Call `select` with the distinct words, or with `*` if there are none. If a name is not found, call `select`
    again with the document's short names replaced by the names of their copies.
    """
    typed = tuple(dict.fromkeys(words)) or ("*",)
    try:
        return select(typed)
    except errors.TiercastError as error:
        if api_client.code_of(error) != "not_found":
            raise
        by_word = ([target.role for target in find_generated_roles(client, word, selector)] or [word] for word in typed)
        generated = tuple(dict.fromkeys(name for names in by_word for name in names))
        if generated == typed:
            raise
    return select(generated)


def select_roles(
    client: api_client.Client, words: Sequence[str], selector: selection.Selector, role_type: str = ""
) -> list[Target]:
    """Return the roles that match both the selector and one of the names or patterns in `words`.

    The result follows the order of `words`. Roles that match the same word are sorted by site and server. If
    `role_type` is given, a pattern matches only roles of that type. Otherwise, a pattern matches every role except
    Tiercast's own roles. Raises `NotFoundError` with a suggestion if the result is empty, or if a name or pattern
    matches nothing in the whole system, or in the selected application.
    """
    require_known_names(client, selector)
    rows = _roles(client, selector)
    matched: dict[str, Target] = {}
    for word in words:
        for row in _matching(rows, word, role_type):
            target = Target(row.role, row.server, row.site, row.state, row.type)
            # A role with `standby_on` has a row for each instance. Prefer the one that the API addresses by default.
            if matched.setdefault(row.role, target) != target and describe_role(client, row.role).server == row.server:
                matched[row.role] = target
    if not matched:
        raise no_match_error(client, selector, words, role_type)
    everywhere = selection.Selector(application=selector.application)
    for word in words:
        if not _matching(rows, word, role_type):
            if not _matching(_roles(client, everywhere), word, role_type):
                raise no_match_error(client, everywhere, (word,), role_type)
            session.current().message(f"warning: {no_match_error(client, selector, (word,), role_type).message}")
    return list(matched.values())


def _matching(rows: Sequence[views.RoleRow], word: str, role_type: str) -> list[views.RoleRow]:
    return [
        row
        for row in rows
        if fnmatch.fnmatchcase(row.role, word) and (not is_pattern(word) or _matches_role_type(row, role_type))
    ]


def require_known_names(client: api_client.Client, selector: selection.Selector) -> None:
    """Raise `NotFoundError` if one of several values of `--site` or `--on` matches nothing. A single unknown value
    needs no check, because the selection is then empty.
    """
    if has_several_values(selector) and (unknown := next(unknown_name_errors(client, selector), None)):
        raise unknown


def has_several_values(selector: selection.Selector) -> bool:
    """Return whether `--site` or `--on` has several values."""
    return "," in selector.site + selector.server


def _matches_role_type(row: views.RoleRow, role_type: str) -> bool:
    return row.type.removeprefix(own_packages.PREFIX) == role_type if role_type else row.type not in model.CORE_TYPES


def no_match_error(
    client: api_client.Client, selector: selection.Selector, words: Sequence[str] = (), role_type: str = ""
) -> errors.NotFoundError:
    """Return the error to raise when the selectors and names match nothing. If a site, server or role seems to be
    mistyped, the error names it.
    """
    if unknown := next(unknown_name_errors(client, selector), None):
        return unknown
    if not words:
        return errors.NotFoundError(
            "no server matches all the selectors",
            hint="run `tiercast servers` with one selector at a time to see what each selector matches",
        )
    known = [row.role for row in _roles(client, selector) if _matches_role_type(row, role_type)]
    noun = role_type or "role"
    scope = f" of the application {selector.application}" if selector.application else ""
    if selector != selection.Selector(application=selector.application):
        scope += " on the selected servers"
    otherwise = (
        f"the {noun}s{scope} are {wording.listing(known)}" if known else "run `tiercast roles` to list all roles"
    )
    return errors.NotFoundError(
        f"no {noun}{scope} matches {wording.listing(map(repr, words))}",
        hint=findings.suggest(words[0].strip("*?"), known, otherwise),
    )


def unknown_name_errors(client: api_client.Client, selector: selection.Selector) -> Iterator[errors.NotFoundError]:
    """Yield an error with a suggestion for each value of `--site` and `--on` that matches nothing."""
    if not selector.site and not selector.server:
        return
    everything = servers(client, selection.Selector())
    for kind, patterns, known in (
        ("site", selector.site, {server.site for server in everything}),
        ("server", selector.server, {server.server for server in everything}),
    ):
        for pattern in name_lists.split(patterns):
            if not any(selection.matches(name, pattern) for name in known):
                hint = findings.suggest(pattern, sorted(known), f"run `tiercast {kind}s` to list the {kind}s")
                yield errors.NotFoundError(f"there is no {kind} {pattern}", hint=hint)


def _roles(client: api_client.Client, selector: selection.Selector) -> tuple[views.RoleRow, ...]:
    return msgspec.convert(fetch_all_pages(client, "roles", selector)["roles"], tuple[views.RoleRow, ...])


def server_is_unreachable(error: errors.TiercastError) -> bool:
    """Return whether an error means that the coordinator is reachable, but cannot reach the server that the request
    was about.
    """
    return isinstance(error, api_client.ProblemError) and error.problem.code == errors.UnreachableError.code


class SkippedRoles:
    """The roles that a command skipped because their servers are offline."""

    def __init__(self) -> None:
        self._roles: dict[str, list[str]] = {}
        self._states: dict[str, str] = {}

    def filter_reachable(
        self, client: api_client.Client, wanted: Sequence[Target], selector: selection.Selector
    ) -> list[Target]:
        """Return the roles in `wanted` whose servers are connected, and record the remaining roles as skipped."""
        for server in servers(client, selection.Selector(site=selector.site)):
            if not server.linked:
                self._states[server.server] = _offline_state(server)
        for target in wanted:
            if target.server in self._states:
                self.add(target)
        return [target for target in wanted if target.server not in self._states]

    def add(self, target: Target) -> None:
        """Record that the server of a role could not be reached."""
        self._roles.setdefault(target.server, []).append(target.role)

    def report(self, console: session.Session, action: str = "skipped") -> None:
        """List the offline servers and their skipped roles on stderr. If many servers are not installed yet, they
        share one line.
        """
        if not self._roles:
            return
        console.message(f"{action} {wording.count(len(self._roles), 'offline server')}:")
        lines = {
            server: f"  {server} ({self._states.get(server, 'offline, does not respond')}): {wording.listing(roles)}"
            for server, roles in self._roles.items()
        }
        not_installed = [server for server in lines if self._states.get(server) == condition_text.NOT_INSTALLED]
        if len(not_installed) > wording.NAMES_LISTED:
            console.message(f"  {condition_text.NOT_INSTALLED}: {wording.listing(not_installed)}")
            for server in not_installed:
                del lines[server]
        if lines:
            console.message(wording.listing(lines.values(), SERVERS_LISTED, separator="\n"))

    def finish(self, console: session.Session, total: int) -> exits.Exit:
        """Print the roles that were skipped, and return the exit code: 0 if no role was skipped, 8 if all `total`
        roles were skipped, and 7 otherwise.
        """
        self.report(console)
        skipped = sum(map(len, self._roles.values()))
        if not skipped:
            return exits.Exit.OK
        return exits.Exit.ABSENT if skipped < total else exits.Exit.NO_COORDINATOR


def _offline_state(server: base.ServerView) -> str:
    if server.sync == "maintenance":
        return "in maintenance"
    if not server.revision:
        return condition_text.NOT_INSTALLED
    return "offline" if server.since_s is None else f"offline for {durations.format_duration(server.since_s)}"
