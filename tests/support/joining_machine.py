"""A new machine that asks a coordinator for its identity with a join token."""

from typing import Any

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from coordinator.mic import service
from coordinator.request import permissions
from tests.support import mic_world
from tiercast.api import base, servers
from tiercast_core import names
from tiercast_core.propagation.protocol import join_messages
from tiercast_core.trust import join_lines

Verb = base.Verb


class Machine:
    """Without an identity: a key, and a line that somebody gave it."""

    def __init__(self, line: str, key: ec.EllipticCurvePrivateKey | None = None) -> None:
        self.line = join_lines.parse(line)
        self.key = key or ec.generate_private_key(ec.SECP256R1())
        self.public = join_lines.public_der(self.key.public_key())

    def request(self, **changes: Any) -> bytes:
        csr = x509.CertificateSigningRequestBuilder(x509.Name([])).sign(self.key, hashes.SHA256())
        wall = changes.pop("wall", 0.0)
        proof = join_lines.request_proof(self.line, mic_world.CLUSTER, self.public, wall)
        der = csr.public_bytes(serialization.Encoding.DER)
        plain = join_messages.Request(self.line.id, der, wall, proof)
        return join_messages.encode(msgspec.structs.replace(plain, **changes))

    async def ask(self, served: service.Mic, **changes: Any) -> tuple[str, Any]:
        """(code, grant or problem)."""
        carried = join_messages.encode(join_messages.RelayedRequest("10.9.9.9", self.request(**changes)))
        code, data = await served.handle_request(join_messages.JOIN, permissions.JOIN_ENDPOINT, carried)
        if code:
            return code, msgspec.json.decode(data, type=base.Problem)
        sealed = msgspec.json.decode(data, type=join_messages.AuthenticatedGrant)
        expected = join_lines.grant_proof(self.line, mic_world.CLUSTER, self.public, sealed.grant)
        assert join_lines.proofs_equal(expected, sealed.proof)
        return "", join_messages.decode_grant(sealed.grant)

    def leave(self, server_id: names.ServerId, *, rehearse: bool = False) -> bytes:
        form = serialization.PrivateFormat.PKCS8
        pem = self.key.private_bytes(serialization.Encoding.PEM, form, serialization.NoEncryption())
        public, signature = join_lines.sign_leave(pem, mic_world.CLUSTER, server_id)
        body = join_messages.encode(join_messages.LeaveRequest(server_id, public, signature, rehearse))
        return join_messages.encode(join_messages.RelayedRequest("n1", body))


async def line_of(world: mic_world.World, served: service.Mic, server: str = "", ttl_s: float = 3600.0) -> str:
    request = servers.CreateLine(server=server, ttl_s=ttl_s)
    code, made = await world.ask(served, Verb.LINE_CREATE, request)
    assert code == "", made
    return str(made["line"])


async def joined(world: mic_world.World, served: service.Mic, server: str = "") -> tuple[Machine, join_messages.Grant]:
    machine = Machine(await line_of(world, served, server))
    code, grant = await machine.ask(served)
    assert code == "", grant
    return machine, grant
