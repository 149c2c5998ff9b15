"""P15: the team of the signs has a token that may only deploy the signs, and sometimes tries to do more with it.

`World.tiercast` runs every command with `--app signs` with that token. If the token is not allowed to, the team asks
the operator to run the command.
"""

import yaml

from tests.simulation.chain import document, registry, teams
from tests.simulation.chain.records import BrokenPromiseError

_APPLY = ("apply", "overreach.json", "--yes", "--wait", "none")
OVERREACH = {
    "document": (*_APPLY, "--app", "shop"),
    "platform": (*_APPLY, "--app", "default", "--now"),
    "confirm": (*_APPLY, "--app", teams.SIGNS, "--confirm", "60s"),
    "hurry": ("rollout", "resume", "--now", "--app", "shop"),
    "skip": ("rollout", "skip", "--app", teams.SIGNS),
    "rollback": ("rollback", "--app", "shop", "--yes", "--wait", "none"),
    "secret": ("secret", "put", "db/b1"),
    "restart": ("restart", "shop-b1a", "--yes"),
}

BEYOND_GRANT = {"nice": -5, "keys": ["flags/"], "directory": "/"}


@registry.at_founding
def create_team_token(world):
    if world.chain.grants:
        scopes = ("--scope", "cfg:r", "--scope", f"deploy:{teams.SIGNS}", "--ttl", "365d")
        created = world.tiercast("admin", "token", "create", teams.ACCOUNT, *scopes, must=True, quiet=True)
        world.team_token = created.output.strip()
        world.final_checks.append(lambda: check_revisions(world))


@registry.action(weight=2, needs=lambda draw: draw.chain.grants, what=tuple(OVERREACH))
def overreach(world, what):
    """The other promises notice an effect of the command, because it is not recorded as a request."""
    if world.team_token:
        edited = document.edited(world.document, lambda wanted: wanted["variables"].update(tax="999"))
        world.write(edited, "overreach.json")
        result = world.tiercast(*OVERREACH[what], token=world.team_token, given="a password")
        if result.status == 0:
            raise BrokenPromiseError("P15", f"the team's token was accepted for `{' '.join(OVERREACH[what])}`")


@registry.action(weight=1, needs=lambda draw: draw.chain.grants, parameter=tuple(BEYOND_GRANT))
def exceed_grant(world, parameter):
    """Not even an administrator can apply a document in which the signs exceed their grant."""
    if world.team_token and teams.declared(world.document):
        edited = document.edited(
            world.document,
            lambda wanted: wanted["templates"]["sign"]["params"].update({parameter: BEYOND_GRANT[parameter]}),
        )
        result = world.tiercast("apply", world.write(edited, "overreach.json"), "--yes", "--wait", "none")
        if result.status == 0:
            raise BrokenPromiseError("P15", f"the signs were accepted with a forbidden `{parameter}`")


@registry.action(weight=0, count=(1,))
def expect_team_revisions(world, count):
    """For stories: the team's token has created this many revisions that have become active."""
    if (found := len(_revisions_of_team(world))) != count:
        raise BrokenPromiseError("story", f"the team has activated {found} revisions, not {count}")


def check_revisions(world):
    """Each revision that the team's token has activated differs from its parent only in the section of the signs."""
    for revision in _revisions_of_team(world):
        old, new = (_without_signs(world, number) for number in (revision["parent"], revision["version"][1]))
        if old and new and old != new:
            raise BrokenPromiseError("P15", f"the team's revision {revision['version'][1]} changes more than the signs")
    return []


def _revisions_of_team(world):
    result = world.tiercast("history", "--limit", "500", "-o", "json", quiet=True)
    revisions = [] if result.status else result.json()["revisions"]
    parents = {one["parent"] for one in revisions}
    activated = (one for one in revisions if one["state"] == "active" or one["version"][1] in parents)
    return [one for one in activated if one["author"] == teams.ACCOUNT and one["parent"]]


def _without_signs(world, revision):
    """Return the source of a revision without the section of the signs, or None if that source is not available."""
    result = world.tiercast("show", revision, "--document", quiet=True)
    source = {} if result.status else yaml.safe_load(result.output)
    if "grants" not in source:
        return None
    source["applications"].pop(teams.SIGNS, None)
    return source
