"""The operator builds, changes and switches standby groups."""

from tests.simulation.chain import document, registry

FOR_DATABASES = {"needs": registry.has_databases}


def _free_servers(world, site, **_arguments):
    placed = world.document["structure"][site]
    return [
        server
        for server, roles in placed.items()
        if f"db-{server}" not in world.document["roles"] and not any(role.startswith("db-") for role in roles)
    ]


@registry.action(
    weight=4,
    when=_free_servers,
    **FOR_DATABASES,
    site=registry.database_site,
    order=("last", "first"),
    options=registry.options,
)
def add_standby(world, site, order, options):
    roles = world.document["roles"]
    orders = [roles[role]["order"] for role in document.roles_like(world.document, "db", site)]
    free = _free_servers(world, site)
    if orders and free:
        wanted_order = max(orders) + 1 if order == "last" else min(orders) - 1
        world.apply(lambda wanted: document.add_database(wanted, free[-1], wanted_order), options)


@registry.action(weight=1, **FOR_DATABASES, server=registry.database_server, options=registry.options)
def remove_standby(world, server, options):
    standbys = [one.process.run.role for one in world.databases.running(world.servers[server].site) if one.follows]
    if f"db-{server}" in standbys and f"db-{server}" in world.document["roles"]:
        world.apply(lambda wanted: document.remove_role(wanted, f"db-{server}"), f"--allow-removals 9 {options}")


@registry.action(
    weight=10, part=registry.FAULT, when=registry.has_standby, **FOR_DATABASES, site=registry.database_site
)
def switch_over(world, site):
    has_ended = world.disturb("handover", site, 1000)
    world.tiercast("switchover", f"db-{site}", "--yes")
    has_ended()


@registry.action(weight=3, **FOR_DATABASES, options=registry.options)
def tune_database(world, options):
    number = world.number
    world.apply(lambda wanted: wanted["variables"].update(tuning=str(number)), options)


@registry.action(weight=2, **FOR_DATABASES, seconds=(40, 3), options=registry.options)
def change_lease(world, seconds, options):
    """The default lease follows `stop.timeout`."""
    world.apply(lambda wanted: wanted["templates"]["db"]["params"]["stop"].update(timeout=f"{seconds}s"), options)


@registry.fault(
    weight=5, when=registry.has_standby, **FOR_DATABASES, site=registry.database_site, seconds=(1000, 8, 30)
)
def break_replication(world, site, seconds):
    """The instances cannot reach each other, but their servers can."""
    world.databases.unreachable.append(site)
    world.disturb("replication", site, seconds, lambda: world.databases.unreachable.remove(site))


def force_where_data_was_destroyed(world):
    """After a disk was lost, a group may have no instance with all the data. The operator then has to choose one."""
    for site in world.document["sites"]:
        roles = document.roles_like(world.document, "db", site)
        is_active = any(one.process.run.is_active for one in world.databases.running(site))
        if roles and not is_active and world.records.disturbed(0, site=site, only={"wipe", "image"}):
            world.disturb("force", site)
            world.tiercast("switchover", f"db-{site}", "--to", roles[0], "--force", "--yes")
