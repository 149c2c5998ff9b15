"""Who gets an HTTPS certificate of MIC: a ws role at its own place, by its own link, and nobody else."""

import anyio
import msgspec
import pytest

from coordinator.servers import https_terms, ws_certificate
from tests.support import mic_world
from tiercast import errors
from tiercast_core import names
from tiercast_core.propagation import operations
from tiercast_core.propagation.parent import children, publisher
from tiercast_core.propagation.protocol import messages, objects
from tiercast_core.trust import certificates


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


@pytest.mark.parametrize(
    ("kind", "name", "server"),
    [
        (messages.ChildKind.SHELL, "", "c1"),
        (messages.ChildKind.IC, "ws1", "c1"),
        (messages.ChildKind.DC, "dc1", "c1"),
        (messages.ChildKind.WS, "ws1", "n1"),
        (messages.ChildKind.WS, "mic1", "c1"),
        (messages.ChildKind.WS, "ws9", "c1"),
    ],
)
def test_only_a_web_role_that_the_document_places_there_is_certified(
    kind: messages.ChildKind, name: str, server: str
) -> None:
    async def main() -> None:
        served, _ = await mic_world.World().open()
        request = certificates.signing_request(certificates.new_key(), "c1").decode()
        data = msgspec.json.encode(https_terms.CertificateRequest(request))
        with pytest.raises(errors.NotAllowedError):
            ws_certificate.issue(served.ctx, child(kind, name, server), data)
        with pytest.raises(errors.NotAllowedError):
            ws_certificate.issue(served.ctx, None, data)
        good = ws_certificate.issue(served.ctx, child(messages.ChildKind.WS, "ws1", "c1"), data)
        assert good.ca_pem.encode() == served.ctx.deps.authority.ca_pem

    anyio.run(main)


def test_no_person_can_ask_for_one() -> None:
    async def main() -> None:
        world = mic_world.World()
        served, _ = await world.open()
        assert (await world.ask(served, operations.WS_CERTIFICATE.name))[0] == "not_found"

    anyio.run(main)
