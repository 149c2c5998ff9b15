"""A program's parameters resolved for this server: its files, user, limits, environment and commands.

`Program` describes how to start a program and knows nothing about supervising it. The `check` methods change nothing,
and every rejection has a stable code and names what is missing.
"""

import contextlib
import functools
import os
import pathlib
import socket
from collections.abc import Mapping

import anyio
import msgspec

from nodeagent.roles import placeholders, ports, process_params, secret_params
from nodeagent.roles.programs import executables, program_files, resource_limits, sandbox, secret_files
from nodeagent.supervision import accounts, control_group, default_user, limit_note, orphans
from tiercast.common import settings
from tiercast_core import effects, role
from tiercast_core.artifacts import store
from tiercast_core.document import artifact_references, secret_references
from tiercast_core.host import port_holders, safe_files
from tiercast_core.support import masking, syscalls

PORT_FREE_S, PORT_PAUSE_S = 3.0, 0.05


class Program:
    """The parameters of a program, with their placeholders replaced for this role and server."""

    def __init__(self, params: process_params.ProcessParams, context: role.Context, notify_address: str = "") -> None:
        self.params = params
        self.context = context
        self.notify_address = notify_address
        """The socket on which the program may report its state, as in sd_notify(3)."""
        self.run_variables: Mapping[str, str] = {}
        """The parameters of a job's current run. Their values are never searched for placeholders."""
        self._probe_commands: dict[tuple[str, ...], effects.Command] = {}
        self.state = pathlib.Path(context.state_directory)
        self.identity = params.identity or context.role
        node = pathlib.Path(context.node_directory)
        has_unmoved_data = not params.user and (node / "files" / self.identity).is_dir()  # see `program_data`
        self._base_directory = node if has_unmoved_data else self.state
        self.files = (
            secret_files.SecretFiles(
                self._base_directory, context.role, pathlib.Path(context.server_directory), self.identity
            )
            if params.secrets
            else program_files.Files(self._base_directory, self.identity)
        )

    @property
    def directory(self) -> pathlib.Path:
        """The program's working directory."""
        return pathlib.Path(self._with_artifacts(self.params.directory) or self._base_directory)

    @functools.cached_property
    def data_directory(self) -> str:
        """The folder in which the program keeps its data, or an empty string if the document does not name it."""
        return self._expand_placeholders(self.params.data_directory or "")

    @functools.cached_property
    def account(self) -> accounts.Account:
        """Return the user and groups that the program runs as. Raises `RoleRefusedError` if they do not exist or
        the worker process may not switch to them.
        """
        return accounts.find(self.params.user or default_user.read(self.context.server_directory), self.params.group)

    def has_same_user_as(self, other: Program) -> bool:
        """Return whether two programs run as the same user, whether or not they name it."""
        users = {os.geteuid() if one.account.user == -1 else one.account.user for one in (self, other)}
        return len(users) == 1 and self.directory == other.directory

    @functools.cached_property
    def open_files(self) -> int:
        """Return the limit on open files with which the program runs, or 0 if it has none of its own."""
        return resource_limits.open_files(self.params.limits, may_lower=not self.context.view().second_schema)

    @functools.cached_property
    def _secrets(self) -> Mapping[str, bytes]:
        """Return the values of the secrets by key. The values are cached, because the server may delete its
        copies before the program has stopped.
        """
        return {key: self.context.secret(secret) for key, secret in self.params.secrets.items()}

    def secrets_by_name(self) -> dict[str, bytes]:
        """Return the values of the role's secrets by their names at the coordinator."""
        return {secret.name: self._secrets[key] for key, secret in self.params.secrets.items()}

    def command(self, argv: tuple[str, ...], files: pathlib.Path | None = None) -> effects.Command:
        """Build the `effects.Command` that runs `argv` with the program's environment, directory, user and limits.
        Placeholders are replaced. If `files` is given, the placeholder `{files}` expands to that directory.
        """
        return effects.Command(
            argv=tuple(self._expand_placeholders(word, files) for word in argv),
            environment=self.environment(files),
            directory=str(self.directory),
            log_path=self.context.log_path,
            bounds=self._user_and_limits(),
        )

    def probe_command(self, argv: tuple[str, ...]) -> effects.Command:
        """Like `command`, for a command that runs every few seconds. The result is cached, so it does not recreate the
        role's cgroup.
        """
        if argv not in self._probe_commands:
            self._probe_commands[argv] = self.command(argv)
        return self._probe_commands[argv]

    def environment(self, files: pathlib.Path | None = None) -> dict[str, str]:
        """Return the program's environment.

        Nothing is inherited from the server agent, and the parameters cannot override the marker variables by
        which leftover processes are found.
        """
        context = self.context
        own = {name: self._expand_placeholders(value, files) for name, value in self.params.environment.items()}
        for key, secret in self.params.secrets.items():
            if secret.environment is not None:
                own[secret.environment] = os.fsdecode(self._secrets[key])
        notify = {"NOTIFY_SOCKET": self.notify_address} if self.notify_address else {}
        user = {"USER": self.account.name, "LOGNAME": self.account.name} if self.account.name else {}
        return {
            "PATH": executables.DEFAULT_PATH,
            "LANG": "C.UTF-8",
            "HOME": str(self.directory),
            **user,
            "TIERCAST_SERVER": context.server,
            "TIERCAST_SITE": context.site,
            "TIERCAST_ADDRESS": context.address,
            "TIERCAST_STATE": str(self.state),
            **({"PYTHONDONTWRITEBYTECODE": "1"} if self._artifact_dir_to_protect() else {}),
            **own,
            **self.run_variables,
            **notify,
            "TIERCAST_SOCKET": self._socket(),
            **orphans.marker_variables(pathlib.Path(context.node_directory), context.role),
        }

    def _socket(self) -> str:
        """Return the path for `TIERCAST_SOCKET`, which is normally the server agent's local socket.

        A program that runs as a separate user cannot open that socket. If such a program has a `keys` parameter, it
        gets `keys.sock` instead.
        """
        if self.params.keys and self.account.user > 0:
            return str(settings.ServerDirectoryLayout(self.context.server_directory).keys_socket)
        return self.context.socket

    def check(self) -> None:
        """Check that this server has the program's directory, users and commands, and may set its limits.

        Otherwise, raise `RoleRefusedError` with the code `directory_missing`, `command_missing`,
        `command_not_executable`, `user_missing`, `group_missing`, `not_root`, `limit_unavailable` or
        `sandbox_unavailable`.
        """
        executables.check_directory(self.directory)
        search_path = self.environment()["PATH"]
        planned = {
            self.files.directory / name: executables.PlannedFile(bool(text.mode & 0o111), text.data)
            for name, text in self.file_specs().items()
        }
        own = (self.state, *map(pathlib.Path, self._artifact_folders.values()))
        words = []
        for command in process_params.commands(self.params):
            # A program can run although its user may not execute a probe or a later hook.
            is_required = command in {self.params.command, self.params.pre_start, self.params.check}
            user = executables.User(self.account, own, self.context.server_directory if is_required else "")
            words.append(self._expand_placeholders(command[0]))
            executables.check(words[-1], search_path, self.directory, planned, user)
        resource_limits.check(self.params, may_lower=not self.context.view().second_schema)
        sandbox.check(self._sandbox, self.directory, words)

    async def check_ports(self, *, taken: frozenset[int] = frozenset()) -> None:
        """Check that the program's ports are free. The ports in `taken` are skipped, because the program already
        uses them, and so is any other port on which only the role's own processes listen.

        A busy port is retried briefly, because another role may release it in the same change. Raises
        `RoleRefusedError` with the code `address_missing` or `port_taken` if the check fails.
        """
        deadline = anyio.current_time() + PORT_FREE_S
        places = {
            (probe.address or self.context.address, probe.port)
            for probe in (self.params.ready, self.params.health)
            if probe is not None and probe.port is not None and probe.port not in taken
        }
        for address, port in sorted(places):
            while True:
                try:
                    _check_port(address, port)
                    break
                except role.RoleRefusedError as refused:
                    if refused.code == "port_taken" and self._holds_port(address, port):
                        break
                    if refused.code != "port_taken" or anyio.current_time() >= deadline:
                        raise
                await anyio.sleep(PORT_PAUSE_S)

    def is_listening(self) -> bool:
        """Return whether any process of the program listens on a TCP port. This reads the status of all processes."""
        processes = orphans.find_processes(pathlib.Path(self.context.node_directory), self.context.role)
        return port_holders.is_any_listening(one.pid for one in processes)

    def _holds_port(self, address: str, port: int) -> bool:
        processes = orphans.find_processes(pathlib.Path(self.context.node_directory), self.context.role)
        return port_holders.is_held_by(processes, address, port)

    def file_specs(self, files: pathlib.Path | None = None) -> Mapping[str, program_files.FileSpec]:
        """Return the content, mode and owner of each of the program's files, including the files of its secrets. If
        `files` is given, the placeholder `{files}` expands to that directory.
        """
        texts = {name: self._file_spec(entry, files) for name, entry in self.params.files.items()}
        for key, value in self._secrets.items():
            user, group = self.account.user, self.account.group
            texts[secret_files.PREFIX + key] = program_files.FileSpec(value, 0o400, user, group, is_secret=True)
        return texts

    def _file_spec(self, entry: str | process_params.File, files: pathlib.Path | None) -> program_files.FileSpec:
        file = process_params.File(text=entry) if isinstance(entry, str) else entry
        owner = self.account if file.owner is None else accounts.find(file.owner, None)
        text = self._expand_placeholders(file.text, files) if file.placeholders else file.text
        is_secret = file.placeholders and not secret_params.inserted_keys(file.text).isdisjoint(self._secrets)
        return program_files.FileSpec(
            text.encode(errors="surrogateescape"), int(file.mode, 8), owner.user, owner.group, is_secret
        )

    def prepare(self) -> None:
        """Create the program's directories and make its user their owner. Raises the same errors as
        `accounts.chown_directory`.
        """
        files = self.files.directory
        for folder, state_dir in ((files, self._base_directory), (self.state / "files", self.state)):
            with safe_files.open_folder(folder, state_dir, create=True):
                pass
        for folder in (self.state, files.parent, files):
            self.chown(folder)

    def make_files_reachable(self, files: pathlib.Path | None = None) -> None:
        """Let other users reach the program's files, by making the parent directories traversable. This happens
        only if a file has an `owner`, or a `mode` that gives other users access.

        Without this step, a program that drops its own privileges could not read such a file. Raises `OSError` on
        failure.
        """
        declared = (file for file in self.params.files.values() if isinstance(file, process_params.File))
        if any(file.owner is not None or int(file.mode, 8) & 0o077 for file in declared):
            root = pathlib.Path(self.context.server_directory)
            accounts.make_traversable(files or self.files.directory, root, self._base_directory)

    def enforce_limits(self) -> None:
        """Set the limits of the program's cgroup. Call this before each run. Raises `RoleRefusedError` if a limit
        cannot be set.
        """
        resource_limits.enforce(self.params.limits, self._cgroup())
        note = resource_limits.memory_enforcement(self.params.limits)
        limit_note.write(pathlib.Path(self.context.node_directory), self.context.role, note)

    def _cgroup(self) -> pathlib.Path | None:
        return control_group.ensure(pathlib.Path(self.context.node_directory), self.context.role)

    @property
    def can_write_state_directory(self) -> bool:
        """Whether the program's user can already write to the state directory."""
        return self.account.user in {-1, 0, self.state.stat().st_uid}

    def chown(self, folder: pathlib.Path) -> None:
        """Make the program's user the owner of a directory. Raises the same errors as `accounts.chown_directory`."""
        accounts.chown_directory(
            folder, pathlib.Path(self.context.server_directory), self.account, self._base_directory
        )

    @property
    def _sandbox(self) -> effects.Bounds:
        return effects.Bounds(
            no_new_privileges=sandbox.forbids_new_privileges(self.params),
            mounts=sandbox.describe_mounts(self.params, self.context, str(self._base_directory), self.data_directory),
        )

    def _user_and_limits(self) -> effects.Bounds:
        params, account = self.params, self.account
        group = self._cgroup()
        return msgspec.structs.replace(
            self._sandbox,
            user=account.user,
            group=account.group,
            groups=account.groups,
            umask=int(params.umask, 8),
            nice=params.nice,
            io_priority=process_params.IO_PRIORITIES[params.io_priority],
            open_files=self.open_files,
            data_bytes=resource_limits.data_rlimit_bytes(params.limits),
            control_group="" if group is None else str(group),
            read_only=self._artifact_dir_to_protect(),
        )

    def _artifact_dir_to_protect(self) -> str:
        """Return the directory of the artifacts if the program uses one and runs as root, whom file modes do not stop.
        Otherwise, return an empty string. A hook may mount something for the program, so a role with hooks is
        protected only if that hides none of its mounts.
        """
        if not (self.params.artifacts and self.account.user <= 0 and os.geteuid() == 0):
            return ""
        releases = str(settings.ServerDirectoryLayout(self.context.server_directory).releases)
        has_hooks = self.params.pre_start or self.params.post_stop or self.params.promote
        with contextlib.suppress(OSError):
            if not has_hooks or syscalls.mounts_propagate(releases):
                return releases
        return ""

    def _with_artifacts(self, text: str) -> str:
        if not self.params.artifacts:
            return text
        return placeholders.substitute_named(text, self._artifact_folders)

    @functools.cached_property
    def _artifact_folders(self) -> dict[tuple[str, str], str]:
        releases = store.Store(settings.ServerDirectoryLayout(self.context.server_directory).releases)
        digests = artifact_references.digests(self.params.artifacts)
        return {("artifact", key): str(releases.files(digests[key])) for key in digests}

    def _expand_placeholders(self, text: str, files: pathlib.Path | None = None) -> str:
        context = self.context
        values = {
            "files": str(files or self.files.directory),
            "state": str(self.state),
            "server": context.server,
            "address": context.address,
            "role": context.role,
            "site": context.site,
        }
        return self._with_secrets(placeholders.substitute(self._with_artifacts(text), values), files)

    def _with_secrets(self, text: str, files: pathlib.Path | None) -> str:
        """Replace the placeholders of secrets. This is the last substitution, so that the value of a secret is
        never searched for placeholders.
        """
        if not isinstance(self.files, secret_files.SecretFiles) or "{secret" not in text:
            return text
        values = {(secret_params.PATH, key): str(self.files.path_of(key, files)) for key in self._secrets}
        for key in secret_params.inserted_keys(text).intersection(self._secrets):
            encodings = secret_params.placeholder_values(self._secrets[key])
            for kind in (secret_references.IN_URL, secret_references.IN_JSON):
                if key in placeholders.names_of_kind(text, kind):
                    masking.masker_for_log(self.context.log_path).add(encodings[kind].encode(errors="surrogateescape"))
            values |= {(kind, key): value for kind, value in encodings.items()}
        return placeholders.substitute_named(text, values)


def _check_port(address: str, port: int) -> None:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((address, port))
        except PermissionError:
            return  # the program may have a privilege that we lack
        except OSError as error:
            raise ports.listen_error(error, address, port) from error
