"""`python -m nodeagent node SPEC` runs a worker process, and `python -m nodeagent fork-server DIRECTORY` runs the
process from which worker processes are forked. Only the server agent starts them. The agent itself passes through
this module as it starts; see `nodeagent.main.shared_start`.
"""

import gc
import sys

if __name__ == "__main__":
    gc.set_threshold(100_000)  # imports leave little garbage; the event loop sets its own threshold
    from nodeagent.main import fork_server, node, shared_start
    from nodeagent.supervision import fork_protocol

    arguments = sys.argv[1:]
    if len(arguments) == 3 and arguments[0] == fork_protocol.COMMAND:
        arguments = fork_server.serve(arguments[1])
    elif len(arguments) == 4 and arguments[0] in {shared_start.COMMAND, shared_start.DEV_COMMAND}:
        worker = fork_server.fork_from_agent(arguments[1], for_development=arguments[0] == shared_start.DEV_COMMAND)
        arguments = worker or shared_start.run_agent(int(arguments[2]))
    if len(arguments) != 2 or arguments[0] != "node":
        sys.stderr.write("usage: python -m nodeagent node SPEC (started by the server agent)\n")
        sys.exit(64)
    sys.exit(node.main(arguments[1]))
