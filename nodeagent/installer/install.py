"""Installs a release next to the versions that are already installed, and sets up the server if there is one.

    PREFIX/bin/tiercast                the launcher
    PREFIX/lib/tiercast/               the local client for the machine's own Python
    PREFIX/versions/VERSION/release/   the files of the release
    PREFIX/versions/VERSION/           a virtual environment that imports from those files
    PREFIX/versions/VERSION/python/    the interpreter, if the release carries one
    PREFIX/site-packages/              the user's own packages, which every version imports
    PREFIX/site-packages-3.15/         those for one version of Python

A release contains this file as `install.py`. A server agent of any version calls it with `--stage` and `--prefix`. The
syntax is that of Python 3.7, so that an unsupported Python can report that it is unsupported.

Invariants:

- Nothing is changed before the machine has been checked.
- The folder of a version appears in one rename, after all of its files have been verified and written to disk.
- A version is neither staged nor used if it cannot load a role type that the server can load now.
"""

from __future__ import annotations

import argparse
import contextlib
import ctypes
import fcntl
import hashlib
import json
import os
import pathlib
import platform
import re
import runpy
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from typing import IO, Any

INDEX = "release.json"
PREFIX, LINK = "/opt/tiercast", "/usr/local/bin/tiercast"
SYSTEMD, UNITS = pathlib.Path("/run/systemd/system"), pathlib.Path("/etc/systemd/system")
START_S = 120.0
_READ_BYTES = 1024 * 1024
_SPARE_BYTES = 128 * 1024 * 1024  # for byte code, and for the server's own data
_COMMAND = "import sys\nfrom tiercast_cli.start import main\n\nsys.exit(main())\n"
_LAUNCHER_STUB = '''"""Runs the launcher of the version whose Python runs this file."""
import sys

sys.path.append({folder!r})
import launcher

del sys.path[-1], sys.modules["launcher"]
launcher.main()
'''
_LOCAL_CLIENT = "release/lib/any/tiercast/connection/portable"
_SHEBANG_BYTES = 120  # Linux before 5.1 reads 127 bytes of the line
_ROLE_TYPES = """
import importlib.metadata, json
types = {}
for point in importlib.metadata.entry_points(group="nodeagent.roles"):
    if point.module.partition(".")[0] not in ("coordinator", "nodeagent"):
        types[point.name] = [point.dist.name, ""]
        try:
            point.load().load()
        except BaseException as error:
            types[point.name][1] = " ".join(f"{type(error).__name__}: {error}".split())[:200]
print("\\nrole types", json.dumps(types))
"""


class InstallError(Exception):
    """An error whose message is meant for the user."""

    def __init__(self, message: str) -> None:
        super().__init__(message)
        self.message = message


def say(text: str) -> None:
    sys.stderr.write(text + "\n")


def this_platform() -> str:
    return f"{platform.machine()}-{sys.version_info[0]}.{sys.version_info[1]}"


def served(release: dict[str, Any]) -> str:
    """Describe the machines on which a release runs."""
    parts = [name.split("-") for name in release["platforms"]]
    architectures, pythons = (", ".join(dict.fromkeys(part[i] for part in parts)) for i in (0, 1))
    python = f"with its own Python {release['python']}" if release.get("python") else f"and Python {pythons}"
    return f"Linux on {architectures} with glibc {release['glibc']} or newer, {python}"


def check(release: dict[str, Any]) -> None:
    """Raise `InstallError` unless the release runs on this machine."""
    try:
        glibc = (os.confstr("CS_GNU_LIBC_VERSION") or "").split()[1]
    except (AttributeError, IndexError, OSError, ValueError):
        glibc = ""
    is_standard = sys.implementation.name == "cpython" and not getattr(sys, "abiflags", "")
    is_standard = is_standard and sys.maxsize > 2**32
    has_glibc = bool(glibc) and _major_minor(glibc) >= _major_minor(release["glibc"])
    if release.get("python"):
        is_served = f"{platform.machine()}-{release['python']}" in release["platforms"]
        is_served = is_served and sys.version_info >= (3, 9) and sys.maxsize > 2**32
        hint = (
            "run the installer with a 64-bit Python 3.9 or newer, or build the release with `make dist "
            "ARCHITECTURES=...`"
        )
    else:
        is_served = is_standard and this_platform() in release["platforms"]
        hint = "use another Python, or a release that carries its own Python"
    if not (is_served and has_glibc):
        python = platform.python_version() + ("" if is_standard else " (not a standard 64-bit build)")
        raise InstallError(
            f"Tiercast {release['version']} was built for {served(release)}, but this machine runs {platform.system()} "
            f"on {platform.machine()} with {'glibc ' + glibc if glibc else 'no glibc'} and Python {python}\n"
            f"hint: {hint}"
        )


def _major_minor(version: str) -> list[int]:
    return [int(part) for part in version.split(".")[:2]]


def _stable_python_path() -> pathlib.Path:
    """Return the interpreter, by the name that an upgrade of the operating system keeps."""
    real = pathlib.Path(sys.executable).resolve()
    return real.with_name("python3") if real.with_name("python3").resolve() == real else real


# --- role types -------------------------------------------------------------------------------------------------------


def _probe_user_role_types(python: pathlib.Path) -> dict[str, list[str]]:
    """Return the package of each of the user's role types in an environment, and why the type does not load, if so."""
    command = [str(python), "-PBc", _ROLE_TYPES]
    try:
        result = subprocess.run(  # noqa: S603 a Python of this server
            command, stdin=subprocess.DEVNULL, capture_output=True, timeout=START_S, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        cause = getattr(error, "strerror", f"no result within {START_S:.0f} s")
    else:
        found = re.findall(rb"^role types (.*)$", result.stdout, re.MULTILINE)
        if found:
            return dict(json.loads(found[-1]))
        lines = result.stderr.decode(errors="replace").strip().splitlines()
        cause = lines[-1] if lines else f"exit status {result.returncode}"
    raise InstallError(f"{python} cannot load the role types: {cause}")


def check_role_types(folder: pathlib.Path, earlier: Iterable[pathlib.Path]) -> None:
    """Raise `InstallError` unless the version in `folder` loads every role type that an `earlier` Python loads."""
    needed = {}
    for python in earlier:
        with contextlib.suppress(InstallError):  # an environment that no longer works runs no role
            needed.update({name: row[0] for name, row in _probe_user_role_types(python).items() if not row[1]})
    found = _probe_user_role_types(folder / "bin" / "python")
    causes = {name: found.get(name, ["", "the package is not installed"])[1] for name in sorted(needed)}
    lost = [f"{name} of the package {needed[name]} ({cause})" for name, cause in causes.items() if cause]
    if lost:
        release = json.loads((folder / "release" / INDEX).read_bytes())
        version, packages = release.get("python"), folder.parent.parent / "site-packages"
        target = f"for Python {version} into {packages}-{version}" if version else f"into {packages}"
        raise InstallError(
            f"Tiercast {release['version']} cannot load the role type {', '.join(lost)}\n"
            f"hint: install the package and its dependencies {target}, or uninstall it if no role uses it"
        )


def _current_python(prefix: pathlib.Path) -> list[pathlib.Path]:
    """Return the Python of the version that the launcher runs, if there is one."""
    try:
        version = json.loads((prefix / "state.json").read_bytes())["current"]
    except (OSError, ValueError, LookupError, TypeError):
        version = (prefix / "installed").read_text(encoding="ascii") if (prefix / "installed").exists() else ""
    return [prefix / "versions" / version / "bin" / "python"] if version else []


def _server_python(options: argparse.Namespace) -> list[pathlib.Path]:
    """Return the Python of the server's agent or unit, which may be that of an installation with pip."""
    if not options.dir.is_dir() or options.dir.stat().st_uid != os.geteuid():
        return []  # `start` does not convert such a server, and another user's code must not run here
    agent, unit = _running_agent_pid(options.dir), re.sub(r"(\.service)?$", ".service", options.unit, count=1)
    if agent:
        process = pathlib.Path(f"/proc/{agent}")
        name = os.fsdecode((process / "cmdline").read_bytes()).split("\0")[0]
        return [(process / "cwd").resolve() / (name if "/" in name else shutil.which(name) or name)]
    text = (UNITS / unit).read_text(encoding="utf-8") if _is_tiercast_written_unit(unit) else ""
    commands = re.findall(r'^ExecStart="?(.*?)"? server run', text, re.MULTILINE)
    is_this_server = f"# Server: {options.dir}\n" in text
    return [pathlib.Path(command).with_name("python") for command in commands if is_this_server]


# --- one version ------------------------------------------------------------------------------------------------------


def place(
    index: bytes, contents: Iterable[IO[bytes]], prefix: pathlib.Path, earlier: Iterable[pathlib.Path] = ()
) -> pathlib.Path:
    """Install a version without using it, and return its folder. `contents` yields the files in the order of the
    index, and is not read if the version is already installed and intact. The version must load the role types of
    the current version and of the `earlier` Pythons.
    """
    release = json.loads(index)
    folder = prefix / "versions" / str(release["version"])
    earlier = dict.fromkeys([*_current_python(prefix), *earlier])
    if (folder / "release" / INDEX).exists():
        if (folder / "release" / INDEX).read_bytes() != index:
            raise InstallError(
                f"another build of version {release['version']} is already installed in {folder}\n"
                "hint: give the new build its own number, as in `make dist VERSION=0.4.1+2`"
            )
        if _is_complete_version(folder, release):
            check_role_types(folder, earlier)
            return folder
    scratch = prefix / "versions" / ".new"
    shutil.rmtree(scratch, ignore_errors=True)
    reusable = _installed_files(prefix)
    needed_bytes = _SPARE_BYTES + sum(size for _, size, digest in release["files"] if digest not in reusable)
    if shutil.disk_usage(prefix).free < needed_bytes:
        raise InstallError(f"not enough free disk space in {prefix}: {needed_bytes >> 20} MiB are needed")
    try:
        remaining = iter(contents)
        for name, size, digest in release["files"]:
            _write_verified_file(scratch / "release" / name, next(remaining), (size, digest), reusable.get(digest))
        (scratch / "release" / INDEX).write_bytes(index)
        (scratch / "release" / INDEX).chmod(0o444)
        _make_environment(scratch, folder, release)
        check_role_types(scratch, earlier)
        _compile_bytecode(scratch, folder, release)
        _write_venv_settings(scratch, folder, release)
        _sync_file_system(prefix)
        shutil.rmtree(folder, ignore_errors=True)  # a damaged copy
        scratch.rename(folder)
        _sync_file_system(prefix)
    finally:
        shutil.rmtree(scratch, ignore_errors=True)
    return folder


def _sync_file_system(folder: pathlib.Path) -> None:
    """Write the folder's file system to disk. `os.sync` would also wait for network file systems."""
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        if ctypes.CDLL(None, use_errno=True).syncfs(descriptor):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), str(folder))
    finally:
        os.close(descriptor)


def _is_intact(path: pathlib.Path, digest: str) -> bool:
    try:
        return hashlib.sha256(path.read_bytes()).hexdigest() == digest
    except OSError:
        return False


def _is_complete_version(folder: pathlib.Path, release: dict[str, Any]) -> bool:
    """Return whether a version has all its files, and an interpreter."""
    copied = f"python/{platform.machine()}/bin/"
    return (folder / "bin" / "python").exists() and all(
        _is_intact(folder / "release" / name, digest)
        and (not name.startswith(copied) or _is_intact(_interpreter(folder, release), digest))
        for name, _, digest in release["files"]
    )


def _installed_files(prefix: pathlib.Path) -> dict[str, pathlib.Path]:
    files = {}
    for index in prefix.glob(f"versions/[0-9]*/release/{INDEX}"):
        with contextlib.suppress(OSError, ValueError):
            files.update({row[2]: index.parent / row[0] for row in json.loads(index.read_bytes())["files"]})
    return files


def _write_verified_file(
    path: pathlib.Path, source: IO[bytes], wanted: tuple[int, str], twin: pathlib.Path | None
) -> None:
    """Write and verify one file. If another version has an intact `twin`, both versions share that file."""
    path.parent.mkdir(parents=True, exist_ok=True)
    remaining, digest = wanted[0], hashlib.sha256()
    if twin is not None and _is_intact(twin, wanted[1]):
        with contextlib.suppress(OSError):
            os.link(twin, path)
            return
    with path.open("wb") as output:
        while remaining:
            data = source.read(min(remaining, _READ_BYTES))
            remaining = remaining - len(data) if data else 0
            digest.update(data)
            output.write(data)
    if digest.hexdigest() != wanted[1]:
        raise InstallError(f"the release is damaged: the file {path.name} has the wrong digest")
    path.chmod(0o444)


def _interpreter(folder: pathlib.Path, release: dict[str, Any]) -> pathlib.Path:
    """Return the interpreter of the version in `folder`, outside its virtual environment."""
    return folder / "python" / "bin" / f"python{release['python']}" if release.get("python") else _stable_python_path()


def _write_venv_settings(scratch: pathlib.Path, folder: pathlib.Path, release: dict[str, Any]) -> None:
    """Write the settings with which the environment in `scratch` works when it is in `folder`."""
    settings = f"home = {_interpreter(folder, release).parent}\ninclude-system-site-packages = false\n"
    (scratch / "pyvenv.cfg").write_text(settings, encoding="utf-8")


def _make_environment(scratch: pathlib.Path, folder: pathlib.Path, release: dict[str, Any]) -> None:
    architecture, python = platform.machine(), _interpreter(scratch, release)
    names = [name for name in release["platforms"] if name.startswith(architecture + "-")]
    if release.get("python"):  # the files of a release are shared, and are therefore never executable
        python.parent.mkdir(parents=True)
        shutil.copyfile(scratch / "release" / "python" / architecture / "bin" / python.name, python)
        python.chmod(0o755)
        (scratch / "python" / "lib").symlink_to(f"../release/python/{architecture}/lib")
        python, names = ".." / python.relative_to(scratch), [f"{architecture}-{release['python']}"]
    (scratch / "bin").mkdir()
    (scratch / "bin" / "python").symlink_to(python)
    (scratch / "bin" / "tiercast").write_text(f"#!{folder}/bin/python -P\n{_COMMAND}", encoding="utf-8")
    (scratch / "bin" / "tiercast").chmod(0o755)
    _write_venv_settings(scratch, scratch, release)
    for name in names:
        version = name.split("-")[1]
        packages = scratch / "lib" / f"python{version}" / "site-packages"
        packages.mkdir(parents=True)
        # Python complains at every start about a directory that does not exist.
        parts = [part for part in (name, architecture, "any") if (scratch / "release" / "lib" / part).is_dir()]
        paths = [f"../../../release/lib/{part}" for part in parts]
        for own in (f"site-packages-{version}", "site-packages"):
            (folder.parent.parent / own).mkdir(exist_ok=True)
            paths.append(f"../../../../../{own}")
        (packages / "tiercast.pth").write_text("".join(f"{path}\n" for path in paths), encoding="ascii")


def _compile_bytecode(scratch: pathlib.Path, folder: pathlib.Path, release: dict[str, Any]) -> None:
    architecture, python = platform.machine(), _interpreter(scratch, release)
    own = f"{architecture}-{release['python']}" if release.get("python") else this_platform()
    for part in (f"python/{architecture}", f"lib/{own}", f"lib/{architecture}", "lib/any"):
        library = pathlib.Path("release", part)
        if (scratch / library).is_dir():
            _run(python, "-I", "-m", "compileall", "-qq", "-d", folder / library, scratch / library)
    if release.get("python"):
        _run(python, "-I", "-m", "compileall", "-qq", "-d", folder / "release", scratch / "release" / "launcher.py")


def _run(*command: object, data: bytes = b"") -> int:
    return subprocess.run([str(word) for word in command], input=data, check=False).returncode  # noqa: S603 the release's own programs


def install_launcher(folder: pathlib.Path) -> None:
    """Make the launcher of the version in `folder` the `tiercast` command, and provide its local client."""
    path = folder.parent.parent / "bin" / "tiercast"
    release = json.loads((folder / "release" / INDEX).read_bytes())
    python = _interpreter(folder, release)
    source, first = (folder / "release" / "launcher.py").read_bytes(), os.fsencode(f"#!{python} -IS\n")
    if release.get("python"):  # the launcher needs that folder anyway, and an import spares compiling it at each start
        source = _LAUNCHER_STUB.format(folder=str(folder / "release")).encode()
    data = first + source
    if len(first) > _SHEBANG_BYTES or len(first.split()) > 2:
        # The kernel cannot run such a line, so the shell starts Python. Its lines become part of the docstring.
        data = os.fsencode(f'#!/bin/sh\n""":"\nexec {shlex.quote(str(python))} -IS "$0" "$@"\n') + source[3:]
    _update(folder, path, data, 0o755)
    # The main module comes last, so that a program never imports it without the modules that it needs.
    for module in sorted((folder / _LOCAL_CLIENT).glob("*.*"), key=lambda one: one.stem == "__init__"):
        _update(folder, folder.parent.parent / "lib" / "tiercast" / module.name, module.read_bytes(), 0o644)


def _update(folder: pathlib.Path, path: pathlib.Path, data: bytes, mode: int) -> None:
    for parent in (path.parent.parent, path.parent):
        if not parent.exists():
            parent.mkdir()
            parent.chmod(0o755)  # the agent's umask is private, and programs run as other users
    if not path.exists() or path.read_bytes() != data:
        _load_launcher_globals(folder)["replace"](path, data, mode)


def _load_launcher_globals(folder: pathlib.Path) -> dict[str, Any]:
    return runpy.run_path(str(folder / "release" / "launcher.py"))


def _activate_version(folder: pathlib.Path) -> None:
    """Make a version the installed one. A running server agent switches to it, with the launcher's protection."""
    launcher, prefix = _load_launcher_globals(folder), folder.parent.parent
    lock = launcher["lock"](prefix)
    if lock is not None:
        (prefix / launcher["STATE"]).unlink(missing_ok=True)
        install_launcher(folder)
        os.close(lock)
    launcher["replace"](prefix / launcher["INSTALLED"], folder.name.encode(), 0o644)
    say(f"installed  Tiercast {folder.name} in {prefix}")
    if lock is None:
        say(f"note       the running server switches to {folder.name}, unless `tiercast upgrade` has set its version")


def _link(prefix: pathlib.Path) -> None:
    link, command = pathlib.Path(LINK), prefix / "bin" / "tiercast"
    if str(prefix) == PREFIX and not os.path.lexists(link):
        with contextlib.suppress(OSError):
            link.symlink_to(command)
            _sync_file_system(link.parent)
    if pathlib.Path(shutil.which("tiercast") or LINK).resolve() != command.resolve():
        say(f"next       put {command.parent} first in your PATH")


# --- the server -------------------------------------------------------------------------------------------------------


def start(options: argparse.Namespace) -> None:
    """Run the server with the launcher. An agent that runs without the launcher is replaced, and its programs keep
    running.
    """
    if not (options.dir / "identity").is_dir():
        raise InstallError(f"no server found in {options.dir}\nhint: add --dir with the server's data directory")
    command, directory = options.prefix / "bin" / "tiercast", ("--dir", options.dir)
    has_systemd = SYSTEMD.is_dir() and os.geteuid() == 0 and not options.local_address
    agent = _running_agent_pid(options.dir)
    if agent and b"TIERCAST_LAUNCHER=" in pathlib.Path(f"/proc/{agent}/environ").read_bytes():
        say("running    the server was already started")
        return
    if options.dir.stat().st_uid != os.geteuid():
        say(f"next       to use `tiercast upgrade`, install as the owner of {options.dir}, with --prefix")
        return
    words = ["server", "run", *directory, *_local_address_arguments(options)]
    unit = _systemd_unit_of(agent) if agent and has_systemd else ""
    if agent == 1 or (unit and not _is_tiercast_written_unit(unit)):
        say(f"next       make {unit or 'the container'} run {command} instead of the earlier command, and restart it")
        return
    if agent and not unit:  # `server install --now` restarts a unit
        earlier = os.fsdecode(pathlib.Path(f"/proc/{agent}/cmdline").read_bytes()).split("\0")
        if "--local-address" in earlier:
            words, has_systemd = [*words, *earlier[earlier.index("--local-address") :][:2]], False
        os.kill(agent, signal.SIGTERM)
        _wait(lambda: not _is_running(agent), "the earlier server agent did not stop")
    if has_systemd:
        if _run(command, "server", "install", "--now", "--unit", unit or options.unit, *directory):
            raise InstallError("the service was not started")
    else:
        _start_in_background([command, *words], options)


def _start_in_background(words: list[Any], options: argparse.Namespace) -> None:
    log = options.dir / "logs" / "agent.log"
    log.parent.mkdir(mode=0o700, exist_ok=True)
    with log.open("ab") as output:
        agent = subprocess.Popen(  # noqa: S603 the launcher
            words, stdin=subprocess.DEVNULL, stdout=output, stderr=output, cwd="/", start_new_session=True
        )
    _wait(
        lambda: agent.poll() is not None or bool(_running_agent_pid(options.dir)),
        f"the server did not start; see {log}",
    )
    if agent.poll() is not None:
        raise InstallError(f"the server did not start; see {log}")
    say(f"started    the server runs in the background as process {agent.pid}, and logs to {log}")
    say(f"next       no systemd service was installed, so run this at boot: {shlex.join(map(str, words))}")


def _local_address_arguments(options: argparse.Namespace) -> list[str]:
    return ["--local-address", options.local_address] if options.local_address else []


def _is_running(pid: int) -> bool:
    try:
        return bool(pathlib.Path(f"/proc/{pid}/cmdline").read_bytes())
    except OSError:
        return False


def _systemd_unit_of(pid: int) -> str:
    """Return the systemd service whose main process this is, or an empty string."""
    groups = pathlib.Path(f"/proc/{pid}/cgroup").read_text(encoding="utf-8")
    for unit in sorted(set(re.findall(r"[^/\n]+\.service", groups))):
        command = ["systemctl", "show", "--property=MainPID", "--value", unit]
        if subprocess.run(command, capture_output=True, check=False).stdout.strip() == b"%d" % pid:  # noqa: S603 a name from the kernel
            return str(unit)
    return ""


def _is_tiercast_written_unit(unit: str) -> bool:
    return (UNITS / unit).is_file() and (UNITS / unit).read_bytes().startswith(
        b"# Written by `tiercast server install`"
    )


def _running_agent_pid(directory: pathlib.Path) -> int:
    """Return the pid of the server agent that runs in a directory, or 0."""
    with socket.socket(socket.AF_UNIX) as agent:
        if agent.connect_ex(str(directory / "run" / "shell.sock")):
            return 0
        return int.from_bytes(agent.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)[:4], sys.byteorder)


def _wait(condition: Callable[[], bool], problem: str) -> None:
    deadline = time.monotonic() + START_S
    while not condition():
        if time.monotonic() > deadline:
            raise InstallError(problem)
        time.sleep(0.2)


# --- the command ------------------------------------------------------------------------------------------------------


def parse(release: dict[str, Any], arguments: list[str]) -> argparse.Namespace:
    """Read the options and check the machine."""
    parser = argparse.ArgumentParser(
        description=f"Install Tiercast {release['version']}. This release runs on {served(release)}."
    )
    directory = os.environ.get("TIERCAST_DIR") or "/var/lib/tiercast"
    # fmt: off
    parser.add_argument("--prefix", default=PREFIX, help="Install into this directory (default %(default)s).")
    parser.add_argument("--dir", default=directory, help="The server's data directory (default %(default)s).")
    parser.add_argument("--unit", default="tiercast", help="The name of the systemd unit (default %(default)s).")
    parser.add_argument("--local-address", help="Connect from this address, if several servers share the machine.")
    parser.add_argument("--stage", action="store_true", help="Install the version without using it.")
    # fmt: on
    options = parser.parse_args(arguments)
    options.prefix, options.dir = (
        pathlib.Path(options.prefix).absolute(),
        pathlib.Path(options.dir).absolute(),
    )
    check(release)
    return options


@contextlib.contextmanager
def changing(prefix: pathlib.Path) -> Iterator[None]:
    """Create the installation's directory, and keep other installers out of it."""
    os.umask(0o022)  # programs and commands of other users import from the installation
    try:
        (prefix / "versions").mkdir(parents=True, exist_ok=True)
        lock = (prefix / "install.lock").open("wb")
    except PermissionError:
        raise InstallError(
            f"this user may not write to {prefix}\nhint: run the command as root, or add --prefix DIRECTORY"
        ) from None
    with lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def repeat_with_sudo(options: argparse.Namespace, arguments: list[str], data: bytes = b"") -> None:
    """If the installation needs root, run Python again through sudo, and exit. In front of a printed line, sudo would
    apply only to the line's first command.
    """
    place = options.prefix if options.prefix.exists() else options.prefix.parent
    if os.geteuid() and str(options.prefix) == PREFIX and not os.access(place, os.W_OK) and shutil.which("sudo"):
        say(f"note       only root may write to {PREFIX}, so the installation continues with sudo")
        sys.exit(_run("sudo", sys.executable, *arguments, "--dir", options.dir, data=data))


def install(index: bytes, contents: Iterable[IO[bytes]], options: argparse.Namespace) -> None:
    """Install a release that the user has chosen, and convert a running server that was installed with pip."""
    with changing(options.prefix):
        folder = place(index, contents, options.prefix, [] if options.stage else _server_python(options))
        if options.stage:
            return
        _activate_version(folder)
    _link(options.prefix)
    if _running_agent_pid(options.dir):
        start(options)


def install_once(index: bytes, contents: Iterable[IO[bytes]], options: argparse.Namespace) -> None:
    """Install the release for a new server, unless an earlier run or the user has installed one."""
    with changing(options.prefix):
        if not (options.prefix / "installed").exists():
            _activate_version(place(index, contents, options.prefix, _server_python(options)))
        else:
            check_role_types(_current_python(options.prefix)[0].parent.parent, _server_python(options))
    _link(options.prefix)


def join(options: argparse.Namespace, places: list[str], token: str) -> None:
    command = [options.prefix / "bin" / "tiercast", "server", "join", "-", "--quiet", "--dir", options.dir]
    _exit_on_failure(_run(*command, *places, *_local_address_arguments(options), data=token.encode()))


def adopt(options: argparse.Namespace, identity: bytes) -> None:
    version = (options.prefix / "installed").read_text(encoding="ascii")
    python = options.prefix / "versions" / version / "bin" / "python"
    _exit_on_failure(_run(python, "-P", "-m", "nodeagent.main.adopt_identity", options.dir, data=identity))


def _exit_on_failure(status: int) -> None:
    if status:
        sys.exit(status)


@contextlib.contextmanager
def reporting() -> Iterator[None]:
    """Turn an error into a message and an exit code."""
    try:
        yield
    except InstallError as error:
        sys.exit(f"error: {error}")
    except OSError as error:
        sys.exit(f"error: {error.filename or 'the installation failed'}: {error.strerror or error}")
    except KeyboardInterrupt:
        say("interrupted; run the same command again to continue")
        sys.exit(130)


def opened(release: dict[str, Any], open_file: Callable[[str], IO[bytes]]) -> Iterator[IO[bytes]]:
    """Yield the files of a release in the order of its index."""
    for name, _, _ in release["files"]:
        with open_file(name) as file:
            yield file


def main() -> None:
    folder = pathlib.Path(__file__).parent
    with reporting():
        index = (folder / INDEX).read_bytes()
        release = json.loads(index)
        install(index, opened(release, lambda name: (folder / name).open("rb")), parse(release, sys.argv[1:]))


if __name__ == "__main__":
    main()
