"""Selects the Python of the installation under test for the simulation. The release's Python is the one that servers
run.

`python -m tests.simulation.chain.interpreter` downloads what is missing, because the tests have no network, and prints
the command that runs this Python.
"""

import shlex
import sys

from tests.support import installation, other_python, release_builds


def command():
    """Return the words that start the interpreter with the packages that the simulation needs."""
    python = str(installation.python())
    if python == sys.executable:
        return [python]
    # The installation itself must not gain the package.
    return ["env", f"PYTHONPATH={other_python.folder_with('greenlet', release_builds.pinned()[0].version)}", python]


if __name__ == "__main__":
    print(shlex.join(command()))
