"""`python -m nodeagent.main.dev_agent DIRECTORY` runs the server agent of `tiercast dev`, which alone starts it."""

import pathlib
import sys

from nodeagent.main import shared_start

if __name__ == "__main__":
    shared_start.restart(
        pathlib.Path(sys.argv[1]), {"directory": sys.argv[1], "for_development": True}, shared_start.DEV_COMMAND
    )
    from nodeagent.main import run_server

    sys.exit(run_server.start(sys.argv[1], for_development=True))
