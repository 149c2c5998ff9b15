"""The small process through which `probe_starter` runs a role's periodic commands.

The arguments are the user, the group and the supplementary groups to switch to, where -1 changes nothing. Each request
on standard input has two lines, the environment and the command, as NUL-separated words in hexadecimal. The response is
a line with the exit status. The commands write to this process's standard error. If a command cannot be started, the
process exits. To stay small, it imports nothing of Tiercast. `TIERCAST_DIRECTORY_ID` has the device and the inode of
the working directory that the user need not be able to reach.
"""

import os
import sys

_STREAMS = ((os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDWR, 0), (os.POSIX_SPAWN_DUP2, 2, 1))
_SIGNALS = range(1, 32)  # Python ignores some, which a command would inherit
_SIGKILL = 9


def main() -> None:
    """Drop the privileges, and then serve requests until the worker process closes the connection."""
    user, group, *groups = map(int, sys.argv[1:])
    entered = os.stat(".")  # noqa: PTH116 pathlib would need memory
    if group != -1:
        os.setgroups(groups)
        os.setgid(group)
    if user != -1:
        os.setuid(user)
    if user > 0 and os.environ.get("TIERCAST_DIRECTORY_ID") != f"{entered.st_dev}:{entered.st_ino}":
        os.chdir(os.getcwd())  # noqa: PTH109 root has entered the directory, which may be closed to the user
    os.write(1, b"ready\n")
    while line := sys.stdin.buffer.readline():
        environment = dict(word.split(b"=", 1) for word in _decode_line(line))
        argv = _decode_line(sys.stdin.buffer.readline())
        os.putenv(b"PATH", environment[b"PATH"])
        pid = os.posix_spawnp(argv[0], argv, environment, file_actions=_STREAMS, setpgroup=0, setsigdef=_SIGNALS)
        status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        try:  # noqa: SIM105 contextlib would need memory
            os.killpg(pid, _SIGKILL)
        except OSError:
            pass  # the command has left nothing behind that this user may kill
        os.write(1, b"%d\n" % status)


def _decode_line(line: bytes) -> list[bytes]:
    return bytes.fromhex(line.decode()).split(b"\0")


if __name__ == "__main__":
    main()
