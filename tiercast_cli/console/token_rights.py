"""Adapts hints and the default of `--app` to the rights of the user's token. The coordinator still decides what the
token may do.
"""

import re

from tiercast import errors
from tiercast.api import base
from tiercast.common import wording
from tiercast.connection import api_client, waiting
from tiercast_cli.console import session
lazy from tiercast.api import applications

_WHOAMI = f"{api_client.ADMIN}/whoami"
_ROLES = ("viewer", "operator", "administrator")
_STEERING = "rollout (?:pause|resume|retry|abort)"
_REQUIREMENTS = (
    (f"{_STEERING}|rollout skip|(?:rollout )?confirm|apply|rollback|thaw", "administrator", "cfg"),
    ("recovery (?:adopt|overwrite)|upgrade (?:refresh|rollback)|notify test", "administrator", "cfg"),
    ("server (?:expel|enroll)", "administrator", "servers"),
    ("token (?:create|revoke)", "administrator", "join"),
    ("artifact rm", "administrator", "artifacts"),
    ("secret rm", "operator", "secrets"),
)
"""The commands that hints advise, each with the lowest role and the scope that it needs."""
_OF_TEAMS = re.compile(f"{_STEERING}|apply|rollback")


def implied_application(client: api_client.Client, role: str = "administrator") -> str:
    """Return the only application of a team's token, or an empty string. A token that has the `role` which the command
    needs for the whole system implies none.
    """
    who = client.call(api_client.Ask(path=_WHOAMI)).as_(base.Who)
    named = [one.removeprefix("deploy:") for one in who.scopes if one.startswith("deploy:")]
    return named[0] if len(named) == 1 and not _has_right(who, role, "cfg", writes=role != "operator") else ""


def annotate_hint(console: session.Session, hint: str, release: str = "") -> str:
    """Return a hint with a note about the commands that the reader may not run. `release` is the ID of the release on
    which the commands act, if it is known. If the reader's rights cannot be fetched, the hint stays as it is.
    """
    first_words = re.findall(r"`tiercast (\w+)", hint)
    advised = [
        (match[1], match[2].split(), role, scope)
        for pattern, role, scope in _REQUIREMENTS
        if any(word in pattern for word in first_words)  # compiling every pattern would slow down `status`
        for match in re.finditer(rf"`tiercast ({pattern})\b([^`]*)`", hint)
    ]
    if not advised or "an administrator" in hint:
        return hint
    denied: dict[str, set[str]] = {}
    try:
        client = console.client()
        who = client.call(api_client.Ask(path=_WHOAMI, patient=False)).as_(base.Who)
        for command, options, role, scope in advised:
            if not (_has_right(who, role, scope) or _is_allowed_to_team(client, who, command, options, release)):
                denied.setdefault(role, set()).add(f"`{command}`")
    except errors.TiercastError:
        return hint
    return hint + "".join(
        f"; your token may not run {wording.listing(sorted(commands))} here, so ask an {role}"
        for role, commands in denied.items()
    )


def _has_right(who: base.Who, role: str, scope: str, *, writes: bool = True) -> bool:
    scopes = {one.partition(":")[0] for one in who.scopes if not (writes and one.endswith(":r"))}
    return who.role in _ROLES[_ROLES.index(role) :] and (not who.scopes or scope in scopes)


def _is_allowed_to_team(
    client: api_client.Client, who: base.Who, command: str, options: list[str], release: str
) -> bool:
    if not (who.deploys and _OF_TEAMS.fullmatch(command)):
        return False
    if release:
        path = waiting.for_application(f"{api_client.CFG}/applications", who.deploys[0])
        view = client.call(api_client.Ask(path=path, patient=False)).as_(applications.ApplicationsView)
        if any(one.id == release for application in view.applications for one in application.releases):
            return release in (view.own_releases or ())
    return "--app" in options[:-1] and options[options.index("--app") + 1] in who.deploys
