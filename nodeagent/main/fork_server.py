"""The fork server, which loads the code of a worker process once and forks every worker process of a server from it.

The worker processes share the memory that holds this code, and start without importing it again. The fork server has
one thread and no event loop. It never reads a key, a secret or a document, so a worker process can inherit none. Role
types from other packages are imported only after the fork, because they may start threads.

If the installed code changes, the fork server exits instead of forking, and the server agent starts a new one.
`nodeagent.supervision.fork_protocol` describes the messages.
"""

import contextlib
import os
import signal
import socket
import sys

import msgspec

from nodeagent.main import immortal, preload
from nodeagent.supervision import fork_client, fork_protocol, process_title
from tiercast_core import effects
from tiercast_core.support import syscalls


def fork_from_agent(directory: str, *, for_development: bool = False) -> list[str] | None:
    """Load the common code, and fork this process, which has not yet become the server agent. The child runs the fork
    server.

    The function returns None in the parent. Otherwise, it returns like `serve`.
    """
    immortalize = not for_development
    code = preload.import_shared_code(*preload.AGENT_MODULES, immortalize=immortalize)
    try:
        control, remote = fork_client.socket_pair()
        pid = os.fork()
    except OSError:
        return None  # the agent starts a fork server when it needs one
    if pid:
        remote.close()
        fork_client.hand_over_fork_server(pid, control, stays=immortalize and immortal.is_supported())
        return None
    control.close()
    with remote:
        os.dup2(remote.fileno(), 0)
    _detach()
    if for_development:
        code = preload.import_shared_code(*preload.DEVELOPMENT_MODULES, immortalize=False)
    return serve(directory, code)


def _detach() -> None:
    """Give up the session, the directory, the output and the inherited descriptors of the server agent."""
    os.setsid()
    os.chdir("/")
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})
    with open(os.devnull, "wb") as nothing:  # noqa: PTH123 only its descriptor is used
        os.dup2(nothing.fileno(), 1)
        os.dup2(nothing.fileno(), 2)
    for descriptor in map(int, os.listdir("/proc/self/fd")):  # noqa: PTH208 only the names are used
        with contextlib.suppress(OSError):  # the listing's own descriptor
            if descriptor > 2 and os.get_inheritable(descriptor):
                os.close(descriptor)


def serve(directory: str, code: preload.LoadedCodeSnapshot | None = None) -> list[str]:
    """Run the fork server, which forks a worker process for each request from the server agent. `code` is given
    if the code has already been loaded.

    The function returns only in a newly forked worker process. The result is that process's command-line arguments
    after `nodeagent`.
    """
    syscalls.signal_on_parent_exit(signal.SIGKILL)  # forked processes do not inherit this
    process_title.replace(fork_protocol.argv(fork_protocol.COMMAND, directory), fork_protocol.ENVIRONMENT)
    control = socket.socket(fileno=os.dup(0))
    with open(os.devnull, "rb") as nothing:  # noqa: PTH123 only its descriptor is used
        os.dup2(nothing.fileno(), 0)
    code = code or preload.import_shared_code()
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
