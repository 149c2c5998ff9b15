"""The operator moves the data of a standby group, and stories check that a branch agrees on its password."""

from tests.simulation.chain import document, registry
from tests.simulation.chain.actions import changes
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux.kernel import KERNEL


@registry.action(weight=0, site=registry.site, options=registry.options)
def move_data(world, site, options):
    """Every instance of a group gets a new, empty folder for its data. No seed generates this step, because the faults
    of disks know only the first folder.
    """
    folder = f"moved{world.number}"

    def edit(wanted):
        for role in document.roles_like(wanted, "db", site):
            server, params = document.places(wanted)[role][1], wanted["roles"][role]["params"]
            (world.servers[server].data_disk / folder).mkdir()
            params["directory"] = params["data_directory"] = f"{document.DISKS}/{server}/{folder}"

    changes.apply(world, edit, options)


@registry.action(weight=0, site=registry.site, password=(0,), programs=(2,))
def expect_password(world, site, password, programs):
    """So many shops and databases must serve at a site, all with the password of the change `password`."""
    runs = [run for run in world.records.running() if run.site == site and run.serves(KERNEL.now)]
    found = [run.settings["password"] for run in runs if "password" in run.settings]
    if found != [password] * programs:
        raise BrokenPromiseError("story", f"the programs of {site} serve with the passwords {found}")
