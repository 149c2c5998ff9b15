"""Copies the output of programs to their logs. Each program writes to a pipe, and a thread of its worker process
reads the pipe.

Programs do not write to the log file directly, because a script that reopens `/dev/stderr` would truncate the file.
A program never waits for the disk longer than one write takes, and never receives SIGPIPE. Once `flush` returns,
the log contains everything that the program printed before its exit.

Worker processes themselves write to their log files directly, because they must outlive the server agent. `rotate`
copies and truncates those files.
"""

import contextlib
import fcntl
import os
import pathlib
import select
import shutil
import stat
import threading
import time
from collections.abc import Iterator

from nodeagent.supervision import log_writer
from tiercast.common import limits
from tiercast_core import effects
from tiercast_core.host import logs
from tiercast_core.support import masking

PIPE_BYTES = 256 * 1024  # for output while the disk is blocked; a pipe uses memory only for its content
DISK_S = 1.0  # how long the event loop may wait for a blocked disk
_CAUGHT_UP = 16  # pieces; later output need not be waited for

_LOG = logs.Log("output")


class _Log:
    """One program's log file, and the pipes whose output is copied to that file."""

    def __init__(self, path: pathlib.Path) -> None:
        self.lock = threading.Lock()
        self.writer = log_writer.Writer(path, limits.LOG_ROTATE_BYTES)
        self.pipes: set[int] = set()
        self._masker = masking.masker_for_log(str(path))
        self._withheld: dict[int, bytes] = {}
        """For each pipe, the last bytes of output, which are withheld because they may be the beginning of a
        secret.
        """

    def copy_chunk(self, pipe: int) -> bool | None:
        """Copy one chunk of output from a pipe to the log. Return True if data was read, None if no data is
        available, and False if all writers have closed the pipe. The caller must hold the log's lock.
        """
        try:
            data = os.read(pipe, PIPE_BYTES)
        except BlockingIOError:
            return None
        text = self._withheld.pop(pipe, b"")
        if data:
            text, self._withheld[pipe] = self._masker.mask_chunk(text + data)
        if text:
            try:
                self.writer.write(text, _now_ms())
            except Exception:  # noqa: BLE001 if this thread ended, every program of the node would stand still
                _LOG.crashed("cannot write a program's output to its log")
        return bool(data)

    def try_lock(self) -> bool:
        """Try to acquire the log's lock, and return whether that succeeded. The attempt times out if the thread
        that holds the lock is blocked on the disk.
        """
        return self.lock.acquire(timeout=DISK_S)


class _Reader:
    """Copies the output of all programs of this worker process from their pipes to their logs, in one background
    thread.
    """

    def __init__(self) -> None:
        self._logs: dict[str, _Log] = {}
        self._by_pipe: dict[int, _Log] = {}
        self._poll: select.epoll | None = None

    def get_or_create(self, path: str) -> _Log:
        if path not in self._logs:
            self._logs[path] = _Log(pathlib.Path(path))
        return self._logs[path]

    def get(self, path: str) -> _Log | None:
        return self._logs.get(path)

    def add(self, path: str, pipe: int) -> None:
        log = self.get_or_create(path)
        log.pipes.add(pipe)
        self._by_pipe[pipe] = log
        if self._poll is None:
            self._poll = select.epoll()
            threading.Thread(target=self._run, args=(self._poll,), name="output", daemon=True).start()
        self._poll.register(pipe, select.EPOLLIN)

    def _run(self, poll: select.epoll) -> None:
        """Copy output from the pipes to the logs, forever. Only this thread closes the pipes, so it never reads
        from a descriptor that was closed and then reused.
        """
        while True:
            for pipe, _ in poll.poll():
                log = self._by_pipe[pipe]
                with log.lock:
                    if log.copy_chunk(pipe) is not False:
                        continue
                    log.pipes.discard(pipe)
                    if not log.pipes:
                        log.writer.close()
                poll.unregister(pipe)
                del self._by_pipe[pipe]
                os.close(pipe)


_READER = _Reader()


@contextlib.contextmanager
def open_pipe(command: effects.Command) -> Iterator[int]:
    """Yield the file descriptor to which a program writes its output. Normally the descriptor is a pipe whose
    content is copied to the program's log. Raises `OSError` on failure.
    """
    log_file = pathlib.Path(command.log_path)
    is_file = log_file.is_file() or not log_file.exists()
    yield from _yield_owned_descriptor(
        command, _pipe(command.log_path) if is_file else _open_for_append(command.log_path)
    )


@contextlib.contextmanager
def open_append(command: effects.Command) -> Iterator[int]:
    """Yield a file descriptor that appends directly to a command's log file. Use it instead of a pipe for a child
    process that must outlive this process. Raises `OSError` on failure.
    """
    rotate(pathlib.Path(command.log_path), limits.LOG_ROTATE_BYTES)
    yield from _yield_owned_descriptor(command, _open_for_append(command.log_path))


def _open_for_append(path: str) -> int:
    return os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)


def _yield_owned_descriptor(command: effects.Command, descriptor: int) -> Iterator[int]:
    try:
        if command.bounds.user != -1 and stat.S_ISFIFO(os.fstat(descriptor).st_mode):
            os.fchown(descriptor, command.bounds.user, command.bounds.group)  # it may reopen /dev/stderr
        yield descriptor
    finally:
        os.close(descriptor)


def _pipe(path: str) -> int:
    """Create a pipe whose content is copied to the log at `path`, and return the descriptor that the program writes
    to. The descriptor is open for reading too, so the pipe always has a reader and the program never receives
    SIGPIPE.
    """
    reading, writing = os.pipe2(os.O_CLOEXEC)
    try:
        both = os.open(f"/proc/self/fd/{writing}", os.O_RDWR | os.O_CLOEXEC)
    except OSError:
        os.close(reading)
        raise
    finally:
        os.close(writing)
    with contextlib.suppress(OSError):  # the kernel limits the number of large ones per user
        fcntl.fcntl(reading, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
    os.set_blocking(reading, False)
    _READER.add(path, reading)
    return both


def begin_run(path: str) -> None:
    """Record in the log at `path` that a new run of the program begins."""
    log = _READER.get_or_create(path)
    if log.try_lock():
        try:
            log.writer.begin_run(_now_ms())
            if not log.pipes:
                log.writer.close()
        finally:
            log.lock.release()


def add_note(path: str, text: str) -> None:
    """Add a line from Tiercast to the log at `path`, after the output so far."""
    flush(path)
    log = _READER.get_or_create(path)
    if log.try_lock():
        try:
            log.writer.write(f"[{text}]\n".encode(), _now_ms())
            if not log.pipes:
                log.writer.close()
        finally:
            log.lock.release()


def flush(path: str) -> None:
    """Write the output that is still in a program's pipes to the log at `path`, and return when it has been
    written.
    """
    log = _READER.get(path)
    if log is not None and log.try_lock():
        try:
            for pipe in log.pipes:
                for _ in range(_CAUGHT_UP):
                    if not log.copy_chunk(pipe):
                        break
        finally:
            log.lock.release()


def _now_ms() -> int:
    return max(0, time.time_ns() // 1_000_000)


def has_reached_size_limit(path: pathlib.Path, limit_bytes: int) -> bool:
    """Return whether the log at `path` exists and has reached the size limit."""
    try:
        return path.stat().st_size >= limit_bytes
    except FileNotFoundError:
        return False


def rotate(path: pathlib.Path, limit_bytes: int) -> bool:
    """If `path` has reached the size limit, copy it to `<path>.1` and truncate it. Return whether the file was
    rotated.

    Use this for a file that a program keeps open for appending. A line that is written between the copy and the
    truncation is lost.
    """
    with contextlib.suppress(FileNotFoundError):
        if has_reached_size_limit(path, limit_bytes):
            before = log_writer.rotated_path(path)
            shutil.copyfile(path, before)
            before.chmod(0o600)
            os.truncate(path, 0)
            return True
    return False


def last_line(path: pathlib.Path, size_bytes: int) -> str:
    """Return the last line of a log, which often explains an exit."""
    return next(iter(_lines(_read_tail(path, size_bytes))[-1:]), "")


def latest_run_tail(path: str, size_bytes: int) -> tuple[bytes, int]:
    """Return the last `size_bytes` bytes that the program's latest run has printed, and the total number of bytes
    that the run has printed.
    """
    printed_bytes = _READER.get_or_create(path).writer.output_bytes
    tail_bytes = min(printed_bytes, size_bytes)
    log_file = pathlib.Path(path)
    tail = _read_tail(log_file, tail_bytes)
    if len(tail) < tail_bytes:  # it was rotated in between
        tail = _read_tail(log_writer.rotated_path(log_file), tail_bytes - len(tail)) + tail
    return tail, printed_bytes


def latest_run_lines(path: str, size_bytes: int) -> list[str]:
    """Return the complete lines within the last `size_bytes` bytes that the program's latest run has printed."""
    end, printed_bytes = latest_run_tail(path, size_bytes)
    lines = _lines(end)
    return lines[1:] if printed_bytes >= size_bytes and len(lines) > 1 else lines


def _read_tail(path: pathlib.Path, size_bytes: int) -> bytes:
    try:
        with path.open("rb") as file:
            file.seek(max(0, path.stat().st_size - size_bytes))
            return file.read(size_bytes)
    except FileNotFoundError:
        return b""


def _lines(data: bytes) -> list[str]:
    return [line for line in data.decode(errors="replace").splitlines() if line.strip()]
