"""Data comes back: the operator adds a removed database again, or copies its files with a tool that cuts
their times.
"""

import os

from tests.simulation.chain import document, registry
from tests.simulation.chain.actions import branches
from tests.simulation.chain.records import BrokenPromiseError


def _last_definition(world, server):
    """Return how the document last defined the database of a server, if the server's site no longer has a database."""
    site = document.site_of(world.document, server)
    if site is None or document.roles_like(world.document, "db", site):
        return None
    earlier = (request.document["roles"].get(f"db-{server}") for request in reversed(world.records.accepted()))
    return next(filter(None, earlier), None)


@registry.action(
    weight=6,
    needs=registry.has_databases,
    when=lambda world, server, **_: _last_definition(world, server),
    server=registry.database_server,
    options=registry.options,
)
def bring_database_back(world, server, options):
    """If another instance has acknowledged the last writes, the change must be rejected or have a warning."""
    if (definition := _last_definition(world, server)) is None:
        return
    writer, _writes = world.records.acknowledged.get(world.servers[server].site, (None, ()))
    is_stopped = not world.databases.running(world.servers[server].site)
    result = world.apply(lambda wanted: document.place(wanted, f"db-{server}", server, dict(definition)), options)
    is_outdated = is_stopped and writer is not None and writer.role != f"db-{server}" and "group" in definition
    is_silent = result.status == 0 and "D15" not in result.output + result.errors
    if is_outdated and is_silent and not world.records.disturbances:
        raise BrokenPromiseError("P1", f"db-{server} returns without a warning, although {writer.role} wrote last")


@registry.fault(weight=1, needs=registry.has_databases, site=registry.database_site)
def copy_data_with_zip(world, site):
    """The operator stops a site's databases, standbys first, and replaces their data with a copy whose times are cut to
    even seconds.
    """
    instances = sorted(world.databases.running(site), key=lambda one: not one.follows)
    for instance in instances:
        branches.stop_server(world, instance.process.run.server, 30)
        if not instance.process.is_alive and instance.file.exists():
            os.utime(instance.file, (instance.file.stat().st_mtime // 2 * 2,) * 2)
