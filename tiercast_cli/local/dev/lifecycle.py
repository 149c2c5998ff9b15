"""Runs a development server from its start to the removal of its processes and files."""

import contextlib
import errno
import os
import pathlib
import shlex
import signal
import subprocess
from collections.abc import Mapping, Sequence

import click

from tiercast import errors
from tiercast.common import redaction
from tiercast.connection import contexts, dev_servers, selection
from tiercast_cli.local.dev import agent, directory, processes
lazy from tiercast_cli.local.dev import access, system

NOT_EXECUTABLE, NOT_FOUND = 126, 127  # as in a shell
_FOREIGN = ("ETCDCTL_", "TIERCAST_SOCKET")
"""The inherited variables that would lead a command to another system."""


def run(
    path: pathlib.Path | None, command: Sequence[str], *, is_discoverable: bool, plain_port: int | None = None
) -> int:
    """Run a server until `command` exits or a signal arrives, and return the exit code. See `processes` for why this
    function returns in two processes.
    """
    with directory.claim(path) as place:
        supervisor = processes.fork()
        if isinstance(supervisor, int):
            return supervisor
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(supervisor.kill_descendants)
            return _Run(supervisor, place, path, cleanup).serve(command, plain_port, is_discoverable=is_discoverable)


class _Run:
    """One run of a development server, in the supervisor."""

    def __init__(
        self,
        supervisor: processes.Supervisor,
        place: directory.Directory,
        kept_in: pathlib.Path | None,
        cleanup: contextlib.ExitStack,
    ) -> None:
        self._supervisor, self._place, self._kept_in, self._cleanup = supervisor, place, kept_in, cleanup
        self._signal = 0
        self._agent = agent.Agent(supervisor, place)
        cleanup.callback(lambda: self._agent.stop(is_orphaned=self._signal == processes.Notice.ORPHANED))

    def serve(self, command: Sequence[str], plain_port: int | None, *, is_discoverable: bool) -> int:
        prepared = system.prepare(self._place.server, self._cleanup, plain_port)
        if prepared.has_moved:
            click.echo("the server has other ports than at its last start, so export the new variables", err=True)
        try:
            self._agent.start(access.context(prepared))
        except agent.StoppedError as stopped:
            self._signal = stopped.number
            return processes.exit_code(-(signal.SIGINT if self._signal in set(processes.Notice) else self._signal))
        own = access.provide(self._place, prepared)
        variables = access.variables(self._place, prepared, own)
        is_found = is_discoverable and self._announce(own, runs_command=bool(command))
        if command:
            return self._run_command(command, variables)
        click.echo(self._describe(own, variables, access.login_link(own), is_found=is_found))
        while not self._signal and self._agent.returncode is None:
            self._signal = self._supervisor.wait()
        if not self._signal and self._agent.returncode:
            raise self._agent.failure("the server has exited")
        return 0

    def _announce(self, own: contexts.Context, *, runs_command: bool) -> bool:
        """Let clients without settings find the server. Return whether they choose this server."""
        try:
            file = contexts.path(os.environ)
            self._cleanup.enter_context(dev_servers.announce(file, own, runs_command=runs_command))
            has_other_system = os.environ.get(selection.SERVER) or contexts.read(file).contexts
            return not has_other_system and dev_servers.find(file) == own
        except (errors.UsageError, OSError) as error:
            if not runs_command:
                click.echo(f"warning: clients cannot discover this server: {redaction.reason(error)}", err=True)
            return False

    def _describe(
        self, own: contexts.Context, variables: Mapping[str, str], link: tuple[str, float], *, is_found: bool
    ) -> str:
        fate = "deletes its keys" if self._kept_in is None else f"keeps its keys in {self._kept_in}"
        advice = (
            "In another terminal, try `tiercast kv put greeting hello`. Other programs may need these variables:"
            if is_found
            else "Clients do not choose this server by default. To use it, export these variables:"
        )
        exports = "".join(f"export {name}={shlex.quote(value)}\n" for name, value in variables.items())
        no_etcd = "The etcd API is closed. To open it, run `pip install '.[etcd-api]'` in the checkout.\n"
        return (
            f"ready: a development server runs at {own.servers[0]}\n\n{advice}\n\n{exports}\n"
            f"{'' if 'ETCDCTL_ENDPOINTS' in variables else no_etcd}"
            f"Web UI: {link[0]}\n"
            f"The link works once, within {link[1]:.0f} s. `tiercast web` creates another.\n"
            f"Ctrl-C stops the server and {fate}."
        )

    def _run_command(self, command: Sequence[str], variables: Mapping[str, str]) -> int:
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(_FOREIGN)}
        try:
            child = self._supervisor.start_in_job(command, {**inherited, **variables})
        except OSError as error:
            click.echo(f"error: cannot run {command[0]}: {redaction.reason(error)}", err=True)
            return NOT_FOUND if error.errno == errno.ENOENT else NOT_EXECUTABLE
        self._wait_for(child)
        if self._agent.returncode:
            click.echo(f"warning: {self._agent.failure('the server has exited before the command').message}", err=True)
        return processes.exit_code(child.returncode)

    def _wait_for(self, child: subprocess.Popen[bytes]) -> None:
        """Pass signals on to the command, which decides when to exit, and can use the server until then."""
        while child.returncode is None:
            number = self._supervisor.wait()
            if number == processes.Notice.ORPHANED:
                self._signal, number = number, signal.SIGKILL
            if number not in {0, processes.Notice.KEYBOARD}:
                with contextlib.suppress(PermissionError):  # such as a command under sudo
                    child.send_signal(number)
