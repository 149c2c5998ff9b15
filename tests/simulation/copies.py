"""How a tier of the world finds its own copy on its disk: as every production tier does."""

from tests.simulation import coordinator_model
from tiercast_core import names
from tiercast_core.hop import ledger
from tiercast_core.propagation import mirror
from tiercast_core.propagation.protocol import effective
from tiercast_core.propagation.transfer import encoding
from tiercast_core.trust import signing


def load(trust: bytes, cache: ledger.ConfigCache) -> tuple[mirror.Content, encoding.BodyCache, names.Version]:
    """The own copy of a tier, as every production tier loads it: what has lost its body counts as not there."""
    stored = cache.load()
    keyring = signing.Keyring.from_trusted_bundle(trust, coordinator_model.CLUSTER)
    content = mirror.from_ledger({mirror.TRUST_KEY: trust, **stored.objects}, keyring)
    bodies = encoding.BodyCache()
    body = cache.body(content.digest) if content.target is not None else None
    if body is None:
        return mirror.Content(content.trust, None, None, content.admissions), bodies, stored.accepted
    bodies.add(content.digest, body)
    assert content.target is not None
    for pointer in effective.other_revisions(content.target.content):
        held = cache.body(pointer.digest)
        if held is not None:
            bodies.add(pointer.digest, held)
    return content, bodies, stored.accepted
