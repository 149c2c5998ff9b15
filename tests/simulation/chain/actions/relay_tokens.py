"""The operator lets a program read at the etcd ports of a site's relays, and later revokes the program's token."""

from coordinator.ic import relay_keys
from tests.simulation.chain import registry
from tiercast_core.hop.keys import journal
from tiercast_core.propagation.keys import records


@registry.action(needs=lambda draw: draw.chain.keys, site=registry.site)
def list_token(world, site):
    """In the end, no relay has stored a grant for a token that the coordinator no longer knows."""
    world.tiercast("admin", "add", "till", "--role", "viewer", "--no-password")
    world.tiercast("admin", "token", "create", "till", "--ttl", "90d", "--scope", "kv:/kv/flags/:r")
    params = {"etcd_port": 2479, "etcd_tokens": _tokens(world), "etcd_scopes": True}

    def edit(document):
        for server in document["structure"].get(site, ()):
            document["roles"].get(f"ic-{server}", {})["params"] = params

    world.apply(edit)
    world.final_checks.append(lambda: _revoked_grants(world, site))


@registry.action(needs=lambda draw: draw.chain.keys)
def revoke_token(world):
    for token in _tokens(world)[:1]:
        world.tiercast("admin", "token", "revoke", token)


def _tokens(world):
    result = world.tiercast("admin", "token", "list", "till", "-o", "json", quiet=True)
    return [] if result.status else [token["id"] for token in result.json()["tokens"]]


def _revoked_grants(world, site):
    valid, problems = _tokens(world), []
    for server in world.document["structure"].get(site, ()):
        path = world.servers[server].directory / "state" / f"ic-{server}" / relay_keys.FOLDER / journal.FILE
        is_relay = f"ic-{server}" in world.document["roles"]
        stored = records.decode(path.read_bytes(), 0.0)[0] if is_relay and path.exists() else None
        grants = () if stored is None else stored.head.grants or ()
        problems += [f"the relay on {server} still accepts {one.token}" for one in grants if one.token not in valid]
    return problems
