"""Opens the files of a document in the user's editor, in a private temporary folder.

Validation errors are inserted as comments above their lines, and removed again when the files are read back.
"""

import contextlib
import os
import pathlib
import shlex
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Mapping, Sequence

from tiercast import errors
from tiercast.api import findings as config_findings
from tiercast.common import decoding, redaction
from tiercast_cli.console import session
from tiercast_cli.console.sources import File
from tiercast_core.formats import json_comments

COMMENT_PREFIX = "# tiercast edit: "
FALLBACK = "vi"


class EditedFiles:
    """The files that `tiercast edit` opens in the editor. Both the original text and the edited text of each file
    are kept.
    """

    def __init__(self, console: session.Session, files: Sequence[File]) -> None:
        self._console = console
        self._fetched = tuple(files)
        self.files = tuple(files)
        self.folder = pathlib.Path(tempfile.mkdtemp(prefix="tiercast-edit-"))
        """The temporary folder, which has mode 0700."""
        self._paths = _paths(self.folder, files)
        self._unread = False

    @property
    def has_changes(self) -> bool:
        """Whether the user may have saved edits in the temporary folder. This is also true if the files could not
        be read back after editing.
        """
        return self._unread or self.files != self._fetched

    def edit(self, found: Sequence[config_findings.Finding]) -> None:
        """Open all files in the editor, and read them back when the editor exits. The validation errors in `found`
        are inserted as comments. Raises `UsageError` if the editor cannot be started or fails.
        """
        for file in self.files:
            text = _insert_comments(file, [one for one in found if one.file == file.name])
            path = self._paths[file.name]
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(text.encode())
        self._unread = True
        try:
            self._open()
        except errors.UsageError:
            with contextlib.suppress(errors.UsageError):  # keep whatever the editor saved before it failed
                self._read_all()
            raise
        self._read_all()

    def _read_all(self) -> None:
        self.files = tuple(File(file.name, self._read(file.name)) for file in self.files)
        self._unread = False

    def remove(self) -> None:
        """Delete the temporary folder. To avoid losing the user's edits, call this method only if the files were
        applied or are unchanged.
        """
        shutil.rmtree(self.folder, ignore_errors=True)

    def _open(self) -> None:
        editor = self._console.environment.get("VISUAL") or self._console.environment.get("EDITOR") or FALLBACK
        try:
            words = shlex.split(editor)
            command = [*words, *map(str, self._paths.values())]
            with _ignore_keyboard_signals():
                exit_code = subprocess.run(command, check=False).returncode  # noqa: S603 the user's own editor
        except (OSError, ValueError) as error:
            raise errors.UsageError(
                f"the editor {editor!r} cannot be started: {redaction.reason(error)}",
                hint="choose another editor, as in `VISUAL=nano tiercast edit`",
            ) from None
        if exit_code:
            raise errors.UsageError(
                f"the editor {editor!r} "
                + (f"exited with code {exit_code}" if exit_code > 0 else f"was killed by signal {-exit_code}"),
                hint="nothing was applied",
            )

    def _read(self, name: str) -> str:
        try:
            text = decoding.document(self._paths[name].read_bytes())
        except (OSError, decoding.NotTextError) as error:
            raise errors.UsageError(
                f"cannot read {self._paths[name]}: {redaction.reason(error)}", hint="nothing was applied"
            ) from None
        return "".join(line for line in text.splitlines(keepends=True) if not line.startswith(COMMENT_PREFIX))


@contextlib.contextmanager
def _ignore_keyboard_signals() -> Iterator[None]:
    """Ignore SIGINT and SIGQUIT while the editor runs, because editors such as Emacs and ed use the keys that send
    these signals as commands.

    The signals get a handler that does nothing, rather than `SIG_IGN`, because the editor would inherit `SIG_IGN`.
    """
    previous = {number: signal.signal(number, lambda *_: None) for number in (signal.SIGINT, signal.SIGQUIT)}
    try:
        yield
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)


def _paths(folder: pathlib.Path, files: Sequence[File]) -> Mapping[str, pathlib.Path]:
    """Return the path at which each file is stored in the temporary folder. If any file name would point outside
    the folder or collide with another name, every file gets a numbered name instead.
    """
    plain = {file.name: os.path.normpath(file.name) for file in files}
    folders = {str(parent) for name in plain.values() for parent in pathlib.PurePath(name).parents}
    own = set(plain.values())
    if len(own) == len(files) and not own & folders and not any(name.startswith(("/", "..")) for name in own):
        return {name: folder / place for name, place in plain.items()}
    return {file.name: folder / f"{number}-{pathlib.PurePath(file.name).name}" for number, file in enumerate(files, 1)}


def _insert_comments(file: File, findings: Sequence[config_findings.Finding]) -> str:
    """Return a file's text with each validation error inserted as a comment above its line. A JSON file is returned
    unchanged, because a line with `#` would turn it into YAML.
    """
    if not findings or json_comments.is_json_name(file.name):
        return file.text
    lines = file.text.split("\n")
    for one in sorted(findings, key=lambda one: one.line, reverse=True):
        hint = f"; {one.hint}" if one.hint else ""
        comment = " ".join(f"{COMMENT_PREFIX}{one.severity} {one.rule}: {one.message}{hint}".split())
        lines.insert(max(0, one.line - 1), session.clean(comment))
    return "\n".join(lines)
