"""Certificates of programs: each stands for one token, expires with it, and is no server's identity."""

from typing import Any

import msgspec
import pytest
from cryptography import x509

from coordinator.mic import service
from tests.support import people_world
from tiercast import errors
from tiercast.api import base
from tiercast.api import people as api_people
from tiercast_core.trust import certificates, tls

pytestmark = pytest.mark.anyio
Verb = base.Verb
KEY = certificates.new_key()
REQUEST = certificates.signing_request(KEY, "program").decode()
DAY_S = 86400.0


async def made(**how: Any) -> tuple[people_world.World, service.Mic, Any]:
    """A token of `ci` for ten days."""
    world = people_world.World()
    served, _ = await world.begun()
    await world.add(served, "ci", "operator", password="")
    request = api_people.CreateToken(name="ci", ttl_s=10 * DAY_S, **how)
    code, answer = await world.ask(served, Verb.TOKEN_CREATE, request)
    assert code == "", answer
    return world, served, answer


async def renewed(world: people_world.World, served: service.Mic, token: str, pem: str) -> tuple[str, Any]:
    request = api_people.RenewToken(REQUEST, pem)
    code, answer = await world.ask(served, Verb.TOKEN_RENEW, request, token=token)
    return code, answer


async def test_a_certificate_names_its_token_and_ends_with_it() -> None:
    world, _served, answer = await made(request_pem=REQUEST)
    certificate = x509.load_pem_x509_certificate(answer["certificate_pem"].encode())
    program = certificates.program_identity(certificate)
    assert program is not None
    assert (program.token, program.cluster) == (answer["id"], world.means.cluster)
    assert abs(certificate.not_valid_after_utc.timestamp() - answer["expires"]) < 2
    assert certificates.is_signed_by(answer["certificate_pem"].encode(), answer["ca_pem"].encode())
    assert certificate.public_key() == certificates.private_key(KEY).public_key()
    with pytest.raises(errors.IdentityError, match="does not identify a server"):
        tls.identity_from_pem(answer["certificate_pem"].encode(), world.means.cluster, world.clock.wall())


async def test_its_holder_renews_it_for_as_long_as_it_was_made_for() -> None:
    world, served, answer = await made(request_pem=REQUEST, scopes=("kv:/kv/app/:rw",))
    world.clock.now += 9 * DAY_S
    code, after = await renewed(world, served, answer["token"], answer["certificate_pem"])
    assert (code, after["id"]) == ("", answer["id"])
    assert after["expires"] - answer["expires"] == 9 * DAY_S
    assert abs(certificates.validity(after["certificate_pem"].encode())[1] - after["expires"]) < 2
    world.clock.now += 9 * DAY_S
    assert (await world.who(served, answer["token"]))["scopes"] == ["kv:/kv/app/:rw"]


async def test_the_first_certificate_renews_the_token_even_after_it_has_expired() -> None:
    """A job that renews the token from a read-only mount cannot store the later certificates."""
    world, served, answer = await made(request_pem=REQUEST)
    for days in (9, 18, 27):
        world.clock.now += 9 * DAY_S
        code, after = await renewed(world, served, answer["token"], answer["certificate_pem"])
        assert (code, after["expires"] - answer["expires"]) == ("", days * DAY_S)


async def test_a_token_without_a_certificate_of_its_own_is_not_renewed() -> None:
    world, served, answer = await made()
    assert "certificate_pem" not in answer
    other = api_people.CreateToken(name="ci", request_pem=REQUEST)
    _, certified = await world.ask(served, Verb.TOKEN_CREATE, other)
    server = world.authority
    foreign = people_world.World().authority
    for pem in ("", "no PEM", certified["certificate_pem"], server.ca_pem.decode(), foreign.ca_pem.decode()):
        assert (await renewed(world, served, answer["token"], pem))[0] == "refused"


async def test_a_certificate_of_a_retired_ca_can_still_be_renewed() -> None:
    world, served, answer = await made(request_pem=REQUEST)
    ctx = served.ctx
    later = msgspec.structs.replace(ctx.deps, authority=ctx.deps.authority.with_new_ca(world.clock.wall()))
    trust = ctx.state.content.trust
    roots = msgspec.structs.replace(trust.content, roots=(later.authority.ca_pem,))
    content = msgspec.structs.replace(ctx.state.content, trust=msgspec.structs.replace(trust, content=roots))
    ctx.deps, ctx.state = later, msgspec.structs.replace(ctx.state, content=content)
    assert (await renewed(world, served, answer["token"], answer["certificate_pem"]))[0] == ""


async def test_a_request_that_cannot_be_used_makes_no_token() -> None:
    world = people_world.World()
    served, _ = await world.begun()
    await world.add(served, "ci", "operator", password="")
    request = api_people.CreateToken(name="ci", request_pem="no PEM")
    assert (await world.ask(served, Verb.TOKEN_CREATE, request))[0] == "usage"
    _, listed = await world.ask(served, Verb.TOKENS, api_people.ListTokens(name="ci"))
    assert listed["tokens"] == []
