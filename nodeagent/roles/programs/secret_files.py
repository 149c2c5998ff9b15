"""Keeps a program's files in memory-backed storage if they contain secrets, and on disk otherwise.

Each secret is stored as a file in memory. An entry of the `files` parameter that contains the value of a secret is
stored in memory too, and the program's `{files}` directory has a symbolic link to it. The files in memory and on
disk are replaced together, so the rotation of a secret is checked, reloaded and reverted like any other change.
"""

import contextlib
import functools
import pathlib
import shutil
from collections.abc import Iterator

from nodeagent.roles.programs import program_files
from nodeagent.supervision import accounts, memory_directory

PREFIX = "secret:"
"""The prefix that marks a name in the list of wanted files as the key of a secret. It cannot be confused with an
ordinary file name, which must not contain a colon.
"""


class SecretFiles(program_files.Files):
    """The files of a role that has secrets."""

    def __init__(self, state: pathlib.Path, role: str, server_directory: pathlib.Path, identity: str = "") -> None:
        super().__init__(state, identity or role)
        self._role, self._server_directory = role, server_directory

    @functools.cached_property
    def _memory_root(self) -> pathlib.Path:
        return memory_directory.ensure_secrets_directory(self._server_directory) / self._role

    @functools.cached_property
    def _memory(self) -> program_files.Files:
        return program_files.Files(self._memory_root, "current")

    def path_of(self, key: str, trial: pathlib.Path | None = None) -> pathlib.Path:
        """Return the path of the file that holds the secret `key`. If `trial` names the temporary directory of a
        `check` command, return the path of the copy that the check uses.
        """
        return self._directory_for(trial) / key

    def stage(self, wanted: program_files.Wanted) -> None:
        self._create_memory_directory(self._memory.directory)
        self._memory.stage(_secret_file_specs(wanted))
        super().stage(self._disk_file_specs(wanted))

    def swap(self, wanted: program_files.Wanted) -> None:
        self._memory.swap(_secret_file_specs(wanted))
        super().swap(self._disk_file_specs(wanted))

    def changed_names(self, wanted: program_files.Wanted) -> tuple[str, ...]:
        in_memory = self._memory.changed_names(_secret_file_specs(wanted))
        on_disk = super().changed_names(self._disk_file_specs(wanted))
        return tuple(name for name in wanted if name in on_disk or _memory_name(name) in in_memory)

    @contextlib.contextmanager
    def scratch_directory(self) -> Iterator[pathlib.Path]:
        with super().scratch_directory() as place:
            try:
                yield place
            finally:
                shutil.rmtree(self._directory_for(place), ignore_errors=True)

    def fill_scratch(self, place: pathlib.Path, wanted: program_files.Wanted) -> None:
        self._create_memory_directory(self._directory_for(place))
        for name, text in _secret_file_specs(wanted).items():
            program_files.write(self._directory_for(place) / name, text)
        super().fill_scratch(place, self._disk_file_specs(wanted, place))

    def discard(self) -> None:
        memory_directory.remove_role_secrets(self._server_directory, self._role)

    def _directory_for(self, scratch: pathlib.Path | None) -> pathlib.Path:
        return self._memory.directory if scratch is None else self._memory.directory.with_name(scratch.name)

    def _create_memory_directory(self, directory: pathlib.Path) -> None:
        for path in (self._memory_root.parent, self._memory_root, directory.parent, directory):
            memory_directory.create_unlistable(path)
        if directory.is_relative_to(self._server_directory):
            accounts.make_traversable(directory, self._server_directory)

    def _disk_file_specs(
        self, wanted: program_files.Wanted, scratch: pathlib.Path | None = None
    ) -> program_files.Wanted:
        directory = self._directory_for(scratch)
        return {
            name: program_files.FileSpec(b"", link=str(directory / _memory_name(name))) if text.is_secret else text
            for name, text in wanted.items()
            if not name.startswith(PREFIX)
        }


def _secret_file_specs(wanted: program_files.Wanted) -> program_files.Wanted:
    return {_memory_name(name): text for name, text in wanted.items() if text.is_secret}


def _memory_name(name: str) -> str:
    """Return the name under which a secret or a file is stored in the memory-backed directory. Files get the prefix
    `file.`, which cannot collide with the key of a secret, because keys contain no dot.
    """
    return name.removeprefix(PREFIX) if name.startswith(PREFIX) else f"file.{name}"
