"""The processes that run on every server: the server agent (ServerShell), its worker processes (BasedRole) and
their roles.
"""

import tiercast_core  # noqa: F401 it loads the right package `tiercast`
