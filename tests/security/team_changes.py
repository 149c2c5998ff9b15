"""Changes to the document of two teams, and the requests that apply and steer them."""

from tests.support import granted_teams
from tests.support.granted_teams import source, template
from tests.support.two_teams import files, settings
from tiercast.api import base, stages

Verb = base.Verb
OTHER_REGION = {"variables": {"region": "us"}}
SHARED_VALUE = {"variables": {"font": "serif"}}
USES_SHARED_VALUE = template(params={"environment": {"FONT": "{var:font}"}})
ONLY_SIGNS = (SHARED_VALUE, settings(signs=USES_SHARED_VALUE))
OTHER_FONT = {"variables": {"font": "sans"}}
HURRIED = [{"at_once": True}, {"urgent": True}, {"window": "00:00-23:59"}, {"at_once": True, "replace": True}]
CALLING = template(params={"environment": {"SHOP": "{port:shop}"}})


async def teams_with(*changes):
    return await granted_teams.Teams().open(source("1", "1", *changes))


def apply(text, application="signs", **options):
    return Verb.APPLY, base.Apply(source=files(text), application=application, **options)


def steer(action, application="signs", **options):
    return Verb.STEER, stages.Steer(action=action, any_kind=True, application=application, **options)
