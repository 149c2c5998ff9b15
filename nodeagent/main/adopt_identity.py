"""`python -m nodeagent.main.adopt_identity DIRECTORY` creates a server from the identity file on standard input,
without starting the server. Only the installer of a prepared file runs it.
"""

import os
import sys

from nodeagent.main import run_server
from tiercast import errors
from tiercast.common import settings
from tiercast_core.trust import authority

if __name__ == "__main__":
    os.umask(0o077)
    try:
        run_server.adopt(settings.ServerDirectoryLayout(sys.argv[1]), authority.decode_bundle(sys.stdin.buffer.read()))
    except errors.TiercastError as error:
        sys.exit(f"error: {error.message}\nhint: {error.hint}")
