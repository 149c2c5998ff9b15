"""Makes sure that the three standard streams are open and can encode every character.

A stream that was closed at start-up is connected to /dev/null. Output to a pipe is UTF-8. A character that a
terminal cannot show is printed as an escape sequence.
"""

import io
import os
import pathlib
import sys


def repair() -> None:
    """Open any standard stream that is closed, and set the encoding of stdout and stderr. Call this function before
    any input or output.
    """
    for descriptor in range(3):
        try:
            os.fstat(descriptor)
        except OSError:
            os.open(
                os.devnull, os.O_RDWR
            )  # the lowest free descriptor: a socket would otherwise take it and receive the output
    nowhere = pathlib.Path(os.devnull)
    sys.stdin = sys.stdin or nowhere.open(encoding="utf-8")
    sys.stdout = sys.stdout or nowhere.open("w", encoding="utf-8")
    sys.stderr = sys.stderr or nowhere.open("w", encoding="utf-8")
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            encoding = None if stream.isatty() else "utf-8"
            stream.reconfigure(encoding=encoding, errors="backslashreplace")


def finish_output() -> None:
    """Flush stdout. If that fails, discard the output so that Python does not report the error again at exit."""
    try:
        sys.stdout.flush()
    except OSError:
        redirect_stdout_to_null()


def redirect_stdout_to_null() -> None:
    """Redirect stdout to /dev/null. Call this function after the reader of stdout has closed the pipe."""
    nowhere = os.open(os.devnull, os.O_WRONLY)
    os.dup2(nowhere, sys.stdout.fileno())
    os.close(nowhere)
