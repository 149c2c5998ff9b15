"""The source of a chain in which one application refers to the database of another."""

from tests.support import two_teams
from tests.support.two_teams import settings
from tiercast_core.document import expansion

NEW_ADDRESS = {"sites": {"south": {"servers": {"a": "10.7.2.9"}}}}
STAGED = {"stages": ("site:north", "rest")}


def source(database="db", reference="", signs="1", *changes):
    """Return a chain in which the shop has a database, to which the signs may refer."""
    command = ["signs", "{var:signs}", *([f"{{address:{reference}}}"] if reference else [])]
    sections = settings(
        shop={"templates": {"database": {"type": "process", "params": {"command": ["database"]}}}},
        signs={"templates": {"signs": {"params": {"command": command}}}},
    )
    branch = {"roles": {database: {"like": "database"}}, "structure": {"a": [database, "shop", "signs"]}}
    return two_teams.source("1", signs, sections, {"site_templates": {"branch": branch}}, *changes)


def command_of(document, role="north-signs"):
    return list(expansion.expand(document).roles[role].running_params["command"])
