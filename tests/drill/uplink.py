"""The operator limits the transfers of the head office."""

from tests.drill import changes
from tests.drill.steps import step


@step(lambda chain: [()] if not chain.uplink else [])
def limit_uplink(chain):
    """The branches take turns to download this release and all later ones."""
    chain.uplink = "1Mbit"
    changes.release(chain, "all", "staged")
