"""Encrypts a site's secrets for a bundle. Each secret is encrypted with the public key of the server that uses it.

A bundle is a file that carries the configuration to a site without a network connection. A connected server
presents its public key with each request, but an offline server cannot. The keys therefore come from `public_keys`.
"""

from collections.abc import Mapping

import msgspec

from coordinator.request import context
from coordinator.secrets import delivery, revisions, waiting_servers
from coordinator.servers import public_keys
from tiercast_core import names
from tiercast_core.document import secret_references
from tiercast_core.trust import secret_transfer


async def encrypt_secrets_for_servers(
    ctx: context.RequestContext, servers: Mapping[names.ServerId, names.ServerName]
) -> tuple[dict[str, bytes], list[str]]:
    """Encrypt every secret that these servers need, in the form of the responses that a connected server would
    receive. Return the responses, and warnings about the secrets that cannot be included in the bundle.
    """
    responses, warnings = dict[str, bytes](), list[str]()
    for server_id, name in servers.items():
        admission = ctx.state.content.admissions[server_id].content
        documents = await revisions.distributed_documents(ctx, admission.site)
        earlier = await waiting_servers.earlier_secrets_used_at_site(ctx, admission)
        needed = sorted(earlier.union(*(secret_references.of_server(document, name) for document in documents)))
        public_pem = await public_keys.read(ctx, server_id) if needed else b""
        if needed and not public_pem:
            warnings.append(
                f"the bundle has no secrets for {name}, whose current key is not known;"
                f" connect {name}, or import this bundle on it and submit the receipt of that import"
            )
        for reference in needed if public_pem else ():
            payload = await delivery.payload_for_server(ctx, server_id, reference)
            if payload is None:
                warnings.append(f"the value of the secret {reference.name} is lost; set it with `tiercast secret put`")
            for offset in range(0, len(payload or b""), secret_transfer.PIECE_BYTES):
                wanted = secret_transfer.SecretQuery(server_id, public_pem, reference.name, reference.pin, offset)
                responses[wanted.key] = msgspec.json.encode(secret_transfer.encrypt_chunk(wanted, payload or b""))
    return responses, warnings
