"""Builds the plain-text page that clients such as curl get at `/`. Browsers get the web UI instead.

The page is the same for every client. The page reveals neither the Tiercast version nor any names from the
configuration.
"""

from tiercast.api import routes

_TEXT = """\
This is the web role of a Tiercast system. Open this address in a browser to use the web UI.
The manual is at /docs/.

From a terminal, on a machine that has a context for this system:

    tiercast web       opens the web UI and logs you in
    tiercast status
    tiercast --help

From a program, with a token (tiercast admin token create NAME):

    curl --cacert ca.pem -H "Authorization: Bearer TOKEN" https://HERE/api/admin/v1/cfg/status

Available without a token:

"""


def text() -> str:
    """Return the text of the index page, which includes a list of the paths that need no authentication."""
    width = max(len(path) for path in routes.OPEN)
    return _TEXT + "".join(f"    {path.ljust(width)}  {summary}\n" for path, summary in routes.OPEN.items())
