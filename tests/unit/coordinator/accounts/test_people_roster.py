"""What a domain centre receives, by its link alone, and that nothing in it lets anybody in."""

import msgspec
import pytest

from coordinator.accounts import domain_roster
from coordinator.auth import accounts
from tests.support import mic_world, people_world
from tiercast import errors
from tiercast_core import names
from tiercast_core.propagation import operations
from tiercast_core.propagation.parent import children, publisher
from tiercast_core.propagation.protocol import messages, objects

pytestmark = pytest.mark.anyio


def child(kind: messages.ChildKind, name: str, server: str) -> children.Child:
    hello = messages.Hello(
        1,
        mic_world.CLUSTER,
        kind,
        names.RoleName(name),
        1,
        objects.SerialNumbers(),
        "",
        b"",
        None,
        max_protocol=messages.PROTOCOL,
    )
    admit = publisher.Admit(publisher.Scope.NOTHING, names.ServerName(server))
    return children.Child(names.LinkId(1), mic_world.FIRST, hello, admit, objects.SerialNumbers(), 0.0, None)


async def test_a_domain_centre_receives_names_and_roles_and_no_secret() -> None:
    world = people_world.World()
    served, _ = await world.begun()
    token = await world.entered(served, "bea", people_world.BRANCH, accounts.Rank.ADMINISTRATOR)
    found = await domain_roster.roster(served.ctx, child(messages.ChildKind.DC, "dc1", "c1"))
    assert [(one.name, one.domain, one.role) for one in found.people] == [("bea", "branch", "administrator")]
    assert [one.domain for one in found.domains] == ["acme", "branch"]
    text = msgspec.json.encode(found).decode()
    stored = await accounts.find(served.ctx.store, "branch", "bea")
    assert stored is not None
    for secret in (token.rpartition("_")[2], stored.password, "argon2"):
        assert secret not in text


@pytest.mark.parametrize(
    ("kind", "name", "server"),
    [
        (messages.ChildKind.SHELL, "", "c1"),
        (messages.ChildKind.WS, "ws1", "c1"),
        (messages.ChildKind.DC, "dc1", "n1"),
        (messages.ChildKind.DC, "web1", "n1"),
        (messages.ChildKind.DC, "dc9", "c1"),
    ],
)
async def test_no_other_role_receives_the_roster(kind: messages.ChildKind, name: str, server: str) -> None:
    world = people_world.World()
    served, _ = await world.begun()
    with pytest.raises(errors.NotAllowedError):
        await domain_roster.roster(served.ctx, child(kind, name, server))
    with pytest.raises(errors.NotAllowedError):
        await domain_roster.roster(served.ctx, None)
    assert (await world.ask(served, operations.ROSTER.name))[0] == "not_found"
