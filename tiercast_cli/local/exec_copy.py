"""Defines `tiercast copy-exec`, which copies `kv exec` with its Python and its C library into a directory.

    DIRECTORY/tiercast            the command, whose first line names the loader and the interpreter below
    DIRECTORY/tiercast-runtime/   everything else

Invariant: the copy needs no file of the image in which it runs, and no variable that its program would inherit.
"""

import os
import pathlib
import platform
import re
import shutil
import sys
import zipfile
from collections.abc import Iterable, Iterator

import click

from tiercast import errors
from tiercast.common import units
from tiercast_cli.console import options, session
from tiercast_core.artifacts import release

COMMAND, RUNTIME = "tiercast", "tiercast-runtime"
PACKAGES = ("tiercast", "tiercast_cli", "tiercast_core", "click", "msgspec", "prometheus_client", "yaml")
"""All that `kv exec` imports, apart from the standard library."""
SYSTEM_LIBRARIES = (
    *("libc.so.6", "libdl.so.2", "libm.so.6", "libpthread.so.0", "librt.so.1", "libutil.so.1"),
    "libgcc_s.so.1",
)
MINIMUM_GLIBC = (2, 34)  # earlier versions load further modules to resolve a host name
_FIRST_LINE_BYTES = 255  # as much as Linux reads
_LICENCES = ("doc/libc6/copyright", "doc/gcc-*-base/copyright", "common-licenses/LGPL-2.1", "common-licenses/GPL-3")
_PYTHON = f"python{sys.version_info.major}.{sys.version_info.minor}"
_SCRIPT = """
import sys

if sys.argv[1:3] != ["kv", "exec"] and sys.argv[1:] != ["--version"]:
    print("error: this copy of Tiercast runs only `kv exec`", file=sys.stderr)
    sys.exit(64)
sys.dont_write_bytecode = True
from tiercast_cli.start import main

main()
"""
_NOTICE = """
The files {names} in lib/ are unmodified copies from {system}.
They belong to the GNU C Library {version} (LGPL-2.1-or-later), except for libgcc_s.so.1, which belongs to GCC
(GPL-3.0-or-later WITH GCC-exception-3.1). Their source code is in that distribution's source packages of glibc and
GCC. You may replace these files with other builds.
"""


@click.command("copy-exec", epilog=options.examples("tiercast copy-exec /tiercast"))
@click.argument("directory", type=click.Path(file_okay=False, resolve_path=True, path_type=pathlib.Path))
def copy_exec(directory: pathlib.Path) -> None:
    """Copy `kv exec` into DIRECTORY, for a container whose image has no Tiercast.

    Run this command in an init container. DIRECTORY/tiercast then works in any image of the same architecture that
    mounts the directory at the same path.
    """
    source, runtime = release.running_folder(), directory / RUNTIME
    if source is None or not (source / "python").is_dir() or _glibc_version() < MINIMUM_GLIBC:
        message = "copy-exec requires a release that carries its own Python, on glibc 2.34 or newer"
        raise errors.UsageError(message, hint="run the command in Tiercast's container image")
    loader = _find_mapped_file(r"ld-linux[\w.-]+")
    first_line = os.fsencode(f"#!{runtime}/lib/{loader.name} {runtime}/bin/{_PYTHON}")
    if len(first_line) > _FIRST_LINE_BYTES or re.search(r"[\s:$]", str(directory)):
        message = f"the path {directory} is too long, or contains a space, a colon or a dollar sign"
        raise errors.UsageError(message, hint="use a short path such as /tiercast")
    if os.path.lexists(directory / COMMAND) and not runtime.is_dir():
        raise errors.UsageError(f"{directory / COMMAND} already exists", hint="use an empty directory")
    os.umask(0o022)  # the program's container may run as another user
    (directory / COMMAND).unlink(missing_ok=True)  # it appears last, so that an incomplete copy never runs
    if runtime.is_dir():
        shutil.rmtree(runtime)
    _copy_python(source / "python" / platform.machine(), runtime)
    _copy_packages(source / "lib", runtime / "lib" / "packages")
    _copy_system_libraries(loader, source, runtime)
    (directory / COMMAND).write_bytes(first_line + _SCRIPT.encode())
    (directory / COMMAND).chmod(0o755)
    size_bytes = sum(path.stat().st_size for path in runtime.rglob("*") if path.is_file())
    session.current().say(f"copied `kv exec` to {directory / COMMAND} ({units.format_size(size_bytes)})")


def _glibc_version() -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", platform.libc_ver()[1])[:2]))


def _find_mapped_file(name: str) -> pathlib.Path:
    """Return the path of the library of this process whose name matches a pattern."""
    maps = pathlib.Path("/proc/self/maps").read_text(encoding="utf-8", errors="surrogateescape")
    return pathlib.Path(re.findall(rf" (/.*/{name})$", maps, re.MULTILINE)[0])


def _copy_files(paths: Iterable[pathlib.Path], folder: pathlib.Path) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    for path in paths:
        shutil.copyfile(path, folder / path.name).chmod(0o755)


def _list_bytecode(folder: pathlib.Path) -> Iterator[tuple[pathlib.Path, pathlib.Path]]:
    """Yield each module that the installer has compiled, and the relative path at which it works without its source."""
    for path in sorted(folder.rglob(f"__pycache__/*.{sys.implementation.cache_tag}.pyc")):
        yield path, path.parent.parent.relative_to(folder) / f"{path.name.partition('.')[0]}.pyc"


def _copy_python(source: pathlib.Path, runtime: pathlib.Path) -> None:
    """The interpreter finds the libraries through its own RPATH, and a `._pth` file makes it ignore PYTHONHOME."""
    extensions = f"lib/{_PYTHON}/lib-dynload"
    _copy_files([source / "bin" / _PYTHON], runtime / "bin")
    _copy_files(source.glob("lib/*.so*"), runtime / "lib")
    _copy_files((source / extensions).glob("*.so"), runtime / extensions)
    with zipfile.ZipFile(runtime / "lib/standard.zip", "w", zipfile.ZIP_DEFLATED, compresslevel=1) as archive:
        for path, name in _list_bytecode(source / "lib" / _PYTHON):
            archive.writestr(str(name), path.read_bytes())
    search_path = f"../{extensions}\n../lib/standard.zip\n../lib/packages\n"
    (runtime / "bin" / f"{_PYTHON}._pth").write_text(search_path, encoding="ascii")


def _copy_packages(libraries: pathlib.Path, target: pathlib.Path) -> None:
    for name in PACKAGES:
        (package,) = (*libraries.glob(f"any/{name}"), *libraries.glob(f"{platform.machine()}*/{name}"))
        shutil.copytree(
            package, target / name, ignore=shutil.ignore_patterns("*.py", "*.pyi", "__pycache__"), dirs_exist_ok=True
        )
        for path, relative in _list_bytecode(package):
            shutil.copyfile(path, target / name / relative)
    shutil.copyfile(libraries / "any/tiercast/__init__.py", target / "tiercast/__init__.py")  # the command looks for it


def _copy_system_libraries(loader: pathlib.Path, source: pathlib.Path, runtime: pathlib.Path) -> None:
    folder = _find_mapped_file(r"libc\.so\.6").parent
    _copy_files([loader, *(folder / name for name in SYSTEM_LIBRARIES)], runtime / "lib")
    notice = _NOTICE.format(
        names=", ".join((loader.name, *SYSTEM_LIBRARIES)),
        system=platform.freedesktop_os_release()["PRETTY_NAME"],
        version=platform.libc_ver()[1],
    )
    licences = [path.read_bytes() for pattern in _LICENCES for path in sorted(pathlib.Path("/usr/share").glob(pattern))]
    texts = [(source / "NOTICES.txt").read_bytes(), notice.encode(), *licences]
    (runtime / "NOTICES.txt").write_bytes(b"\n".join(texts))
