"""The fork server, which loads the code of a worker process once and forks every worker process of a server from it.

The worker processes share the memory that holds this code, and start without importing it again. The fork server has
one thread and no event loop. It never reads a key, a secret or a document, so a worker process can inherit none. Role
types from other packages are imported only after the fork, because they may start threads.

If the installed code changes, the fork server exits instead of forking, and the server agent starts a new one.
`nodeagent.supervision.fork_protocol` describes the messages.
"""

import os
import signal
import socket
import sys

import msgspec

from coordinator import effects
from coordinator.support import syscalls
from nodeagent.main import preload
from nodeagent.supervision import fork_protocol, process_title


def serve(directory: str) -> list[str]:
    """Run the fork server, which forks a worker process for each request from the server agent.

    The function returns only in a newly forked worker process. The result is that process's command-line arguments
    after `nodeagent`.
    """
    syscalls.signal_on_parent_exit(signal.SIGKILL)  # forked processes do not inherit this
    process_title.replace(fork_protocol.argv(fork_protocol.COMMAND, directory), fork_protocol.ENVIRONMENT)
    control = socket.socket(fileno=os.dup(0))
    with open(os.devnull, "rb") as nothing:  # noqa: PTH123 only its descriptor is used
        os.dup2(nothing.fileno(), 0)
    code = preload.load()
    while True:
        request, descriptors, _flags, _address = socket.recv_fds(control, fork_protocol.MESSAGE_BYTES, 2)
        if not request or code.is_outdated():
            os._exit(0)
        if (intermediate := os.fork()) == 0:
            control.close()
            if os.fork() != 0:
                os._exit(0)
            return _become_worker(msgspec.msgpack.decode(request, type=effects.Command), *descriptors)
        for descriptor in descriptors:
            os.close(descriptor)
        os.waitpid(intermediate, 0)
        control.send(fork_protocol.FORKED)


def _become_worker(command: effects.Command, channel: int, log: int) -> list[str]:
    """Turn a newly forked process into a worker process. Afterwards, the process looks as if it had been started
    with `command`.

    The function waits for the server agent's permission to proceed, and then returns the command-line arguments of
    the worker process.
    """
    os.setsid()
    os.chdir(command.directory)
    process_title.replace(command.argv, command.environment)
    os.write(channel, b"%d" % os.getpid())
    if os.read(channel, 1) != fork_protocol.PROCEED:
        os._exit(0)
    os.dup2(log, 1)
    os.dup2(log, 2)
    os.close(log)
    os.close(channel)
    sys.argv[1:] = command.argv[len(fork_protocol.argv()) :]
    return sys.argv[1:]
