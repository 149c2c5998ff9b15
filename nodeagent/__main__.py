"""`python -m nodeagent node SPEC` runs a worker process, and `python -m nodeagent fork-server DIRECTORY` runs the
process from which worker processes are forked. Only the server agent starts them.
"""

import sys

from nodeagent.main import fork_server, node
from nodeagent.supervision import fork_protocol

if __name__ == "__main__":
    arguments = sys.argv[1:]
    if len(arguments) == 3 and arguments[0] == fork_protocol.COMMAND:
        arguments = fork_server.serve(arguments[1])
    if len(arguments) != 2 or arguments[0] != "node":
        sys.stderr.write("usage: python -m nodeagent node SPEC (started by the server agent)\n")
        sys.exit(64)
    sys.exit(node.main(arguments[1]))
