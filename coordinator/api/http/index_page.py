"""Builds the plain-text page that programs get at `/`. Browsers get the web UI instead.

The page is the same for every client, and reveals neither names from the system nor its version.
"""

from coordinator.apitypes import routes

_TEXT = """\
This is the web role of a Tiercast system. Open this address in a browser to use the web UI.

From a terminal, on a machine that has a context for this system:

    tiercast web       opens the web UI and logs you in
    tiercast status
    tiercast --help

From a program, with a token (tiercast admin token create NAME):

    curl --cacert ca.pem -H "Authorization: Bearer TOKEN" https://HERE/api/admin/v1/cfg/status

Available without a token:

"""


def text() -> str:
    """Return the page, including the paths that need no authentication."""
    width = max(len(path) for path in routes.OPEN)
    return _TEXT + "".join(f"    {path.ljust(width)}  {what}\n" for path, what in routes.OPEN.items())
