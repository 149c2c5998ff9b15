"""Defines the messages between the server agent, its fork server and a newly forked worker process.

1. The agent sends an `effects.Command` to the standard input of the fork server. The message carries two
   descriptors: a private channel to the new process, and that process's log.
2. The fork server forks twice. When the intermediate process has exited, the new process has become a child of the
   agent, and the fork server responds with `FORKED`.
3. The new process takes on its own session, directory, log, command line and environment, and sends its pid on the
   channel.
4. The agent responds with `PROCEED`. If the channel closes first, the new process exits without having done
   anything, so a start that the agent has abandoned can never lead to a second worker process.

After an upgrade, an agent that is still running starts a fork server of the new version, so these messages must stay
compatible between releases.
"""

import sys

ENVIRONMENT = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LANG": "C.UTF-8"}
"""The environment of the fork server and of every worker process, apart from `INHERITED`."""
INHERITED = ("TIERCAST_QUICK_READINESS", "TIERCAST_DEVELOPMENT")
COMMAND = "fork-server"
FORKED, PROCEED = b"f", b"p"
MESSAGE_BYTES = 32 * 1024  # a command contains four paths
RESERVE = "_" * 512
"""Padding for the fork server's command line and environment. A forked worker process overwrites that memory with
its own command line and environment, which contain a worker name of at most 255 bytes.
"""


def argv(*words: str) -> tuple[str, ...]:
    """Return the command line that runs `nodeagent` with these arguments."""
    return (sys.executable, "-P", "-m", "nodeagent", *words)
