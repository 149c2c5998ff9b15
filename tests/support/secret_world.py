"""A coordinator in memory with four servers that have real keys, and whose programs use the secret `db/north`."""

import contextlib

import msgspec

from tests.support import mic_world, people_world, shops
from tiercast.api import base, secrets
from tiercast_core import names
from tiercast_core.document import model, secret_references
from tiercast_core.host import role_types
from tiercast_core.propagation.parent import requests
from tiercast_core.propagation.protocol import join_messages, messages
from tiercast_core.trust import authority, certificates, secret_transfer, secret_values

NAME = "db/north"


class World(people_world.World):
    """It knows the real role types."""

    @property
    def means(self):
        return msgspec.structs.replace(super().means, catalogues=role_types.load)


def document(users=("n1", "n2"), port=80, **entry):
    """A web role on each server. Those on `users` name the secret."""
    plain = msgspec.json.decode(model.canonical(shops.document(port)))
    plain["schema"] = model.SOURCE_SCHEMA
    plain["templates"]["client"] = {
        "type": "process",
        "params": {"command": ["/bin/web", str(port)], "secrets": {"db": {"from": "db/{site}", **entry}}},
    }
    for server in users:
        plain["roles"][f"web{server[1]}"] = {"like": "client"}
    return msgspec.convert(plain, model.Document)


class System(shops.Shops):
    """Its servers acknowledge whatever the target tells them to run."""

    async def open(self):
        self.ids, self.identities = {"c1": mic_world.FIRST}, {}
        self.at.ctx.settled = True
        for server in shops.SERVERS:
            key = certificates.new_key()
            request = certificates.signing_request(key, names.ServerId(server)).decode()
            self.ids[server] = await self.world.enroll(self.at, server, request)
            self.identities[server] = authority.Identity(self.ids[server], mic_world.CLUSTER, key, b"", b"")
        assert (await self.world.apply(self.at, shops.document(80)))[0] == ""
        self.back()

    async def ask(self, verb, request, **how):
        return await self.world.ask(self.at, verb, request, **how)

    async def put(self, value, name=NAME, *, how=None, **options):
        result = await self.ask(base.Verb.SECRET_PUT, secrets.Put(name=name, value=value, **options), **(how or {}))
        self.checked()
        return result

    async def use(self, *arguments, **options):
        return await self.world.apply(self.at, document(*arguments, **options))

    async def get(self, name=NAME, version=0, **how):
        code, answer = await self.ask(base.Verb.SECRET_REVEAL, secrets.Reveal(name=name, version=version), **how)
        return code or msgspec.convert(answer, secrets.Value).value

    @property
    def active(self):
        return secret_references.newest_versions(self.at.ctx.state.expanded).get(NAME)

    async def respond(self, request):
        carried = join_messages.encode(join_messages.RelayedRequest("", request))
        return await self.at.handle_request(requests.SECRET, messages.ChildKind.IC, carried)

    async def fetch(self, server, reference=None):
        """Return the value that a server receives, or the coordinator's error code."""
        identity, download = self.identities[server], secret_transfer.Download(*(reference or self.active))
        while True:
            code, response = await self.respond(download.request(identity))
            if code:
                return code
            if (payload := download.handle_response(identity, response)) is not None:
                return secret_values.value_of(payload)


@contextlib.asynccontextmanager
async def running(first_value=None):
    """With a first value, the secret exists and is in use."""
    world = World()
    async with world.running() as (coordinator, tree):
        system = System(world, coordinator, tree)
        await system.open()
        if first_value is not None:
            await system.put(first_value)
            code, answer = await system.use()
            assert code == "", answer
            system.obey()
        yield system
