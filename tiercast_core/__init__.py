"""What several of Tiercast's processes need: the command line, the coordinator, the relay and the server agent.

Both ends of a protocol stay together here. This package imports only `tiercast`.
"""

from tiercast_core import _own_client

_own_client.load()
