"""The operator combines a release with a change that needs a migration, or whose undoing needs one."""

from tests.simulation.chain import document, registry


def _change_address(world, wanted, server):
    addresses = world.servers[server].machine.addresses
    network, _, host = addresses[-1].rpartition(".")
    addresses.append(f"{network}.{int(host) + 10}")
    wanted["servers"][server]["interfaces"].update(lan=addresses[-1])


def _move_relay(_world, wanted, server):
    servers = wanted["structure"][document.site_of(wanted, server)]
    relay = next(role for roles in servers.values() for role in roles if role.startswith("ic-"))
    for roles in servers.values():
        roles[:] = [role for role in roles if role != relay]
    servers[server].append(relay)


def _add_relay(_world, wanted, server):
    document.place(wanted, f"ic-{server}", server, {"type": "ic", "order": 2})


def _change_coordinator(_world, wanted, _server):
    wanted["roles"]["mic1"]["params"] = {"etcd_certificates": False}


def _force_address(world, wanted, server):
    """The override lets the address change in one step. The earlier document lacks it, so the undo needs a
    migration.
    """
    _change_address(world, wanted, server)
    wanted["overrides"] = {"D3": {"author": "ada", "reason": "both addresses work", "expires": "2025-03-20"}}


CHANGES = {
    "address": _change_address,
    "relay": _add_relay,
    "move": _move_relay,
    "mic": _change_coordinator,
    "forced": _force_address,
}


@registry.action(weight=0, server=registry.server, change=tuple(CHANGES), options=registry.options)
def release_with(world, server, change, options):
    number = world.number

    def edit(wanted):
        wanted["variables"].update(version=str(number))
        CHANGES[change](world, wanted, server)

    world.upload(number)
    world.apply(edit, options)
