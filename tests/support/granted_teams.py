"""The two teams of `two_teams` with grants, the real role types, and a token that may only deploy the signs."""

import functools
import json

import msgspec
import yaml

from tests.support import secret_world, two_teams
from tiercast.api import base, people
from tiercast_core.document import expansion

GRANTS = {
    "grants": {name: {"users": [name], "keys": [f"{name}/"]} for name in two_teams.PROGRAMS},
    "applications": {name: {"templates": {name: {"params": {"user": name}}}} for name in two_teams.PROGRAMS},
}


def source(shop="1", signs="1", *changes):
    return two_teams.source(shop, signs, GRANTS, *changes)


def section(version="2", *changes, name="signs"):
    """Return the file of one team. `changes` are merged over its section."""
    own = yaml.safe_load(source(version, version))["applications"][name]
    merged = {"applications": {name: functools.reduce(expansion.merge_params, changes, own)}}
    return yaml.safe_dump(json.loads(json.dumps(merged)))  # a shared object would become a YAML anchor


def template(**keys):
    """Return a change of the template of the signs."""
    return {"templates": {"signs": keys}}


class Teams(two_teams.Teams):
    def __init__(self):
        super().__init__()
        self.world = secret_world.World()

    async def open(self, first):
        await super().open(first)
        self.token = await self.create_token("signs-ci", "cfg:r", "deploy:signs")
        return self

    async def create_token(self, name, *scopes):
        return (await self.answer(base.Verb.TOKEN_CREATE, people.CreateToken(name=name, scopes=scopes)))["token"]

    async def send(self, verb, request):
        """Send a request with the team's token."""
        return await self.world.ask(self.mic, verb, request, token=self.token)

    async def succeed(self, verb, request, seconds=6):
        code, response = await self.send(verb, request)
        assert code == "", response
        await self.run(seconds)
        return response

    async def _contents(self):
        """Return the whole store without the audit log."""
        items = (await self.world.store.scan(b"/")).items
        return {one.key: one.value for one in items if b"audit" not in one.key}

    async def refuse(self, verb, request, code="not_allowed"):
        """Check that a request of the team is refused, is audited and changes nothing. Return the problem's text."""
        self.world.clock.now += 1  # the audit log takes one similar refusal per second
        before, sent, entries = await self._contents(), len(self.tree.sent), self.ctx.state.audit_next
        found, problem = await self.send(verb, request)
        assert found == code, problem
        assert (await self._contents(), len(self.tree.sent)) == (before, sent)
        assert self.ctx.state.audit_next == entries + 1
        return msgspec.json.encode(problem).decode()
