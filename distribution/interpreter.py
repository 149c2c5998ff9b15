"""Finds the Python that a release carries, and copies the parts of it that a server needs."""

import hashlib
import json
import pathlib
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterable, Sequence
from typing import NamedTuple

import anyio

from distribution import pins

LOCK = pathlib.Path(__file__).with_name("python.lock")
CHANNEL = "conda-forge"
_SUBDIRS = {"x86_64": "linux-64", "aarch64": "linux-aarch64"}
_LEFT_OUT = shutil.ignore_patterns(
    *("__pycache__", "site-packages", "config-3*", "ensurepip", "venv", "pydoc_data", "*.orig"),
    *("test", "_test*", "_ctypes_test*", "xx*", "_xx*"),
    *("idlelib", "tkinter", "_tkinter*", "turtle*", "curses", "_curses*", "readline*"),
)
_DECOMPRESSOR = "libzstd.so.1"  # for `nodeagent.installer.from_archive`
_CERTIFICATES = """

# Added by Tiercast, because this OpenSSL does not know where the machine keeps its CA certificates.
def _set_default_verify_paths(self):
    _SSLContext.set_default_verify_paths(self)
    bundles = ("/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt",
               "/etc/ssl/ca-bundle.pem", "/etc/ssl/cert.pem")
    bundle = next(filter(os.path.isfile, bundles), None)
    if bundle and "SSL_CERT_FILE" not in os.environ:
        try:
            self.load_verify_locations(bundle)
        except OSError:
            pass
    if "SSL_CERT_DIR" not in os.environ:
        self.load_verify_locations(capath="/etc/ssl/certs")

SSLContext.set_default_verify_paths = _set_default_verify_paths
"""
_MAPPED_FILES = "import bz2, ctypes, hashlib, ssl, zlib; print(open('/proc/self/maps').read())"


class UnavailableError(Exception):
    """The pinned interpreter cannot be had."""


class Interpreter(NamedTuple):
    """A CPython installation that works in any directory."""

    prefix: pathlib.Path
    version: str


def at(prefix: pathlib.Path) -> Interpreter:
    """Return the interpreter below `prefix`. Raises `SystemExit` if there is none."""
    for path in sorted(prefix.glob("bin/python3.*")):
        if re.fullmatch(r"python3\.\d+", path.name) and (prefix / "lib" / path.name / "os.py").is_file():
            return Interpreter(prefix.resolve(), path.name.removeprefix("python"))
    raise SystemExit(f"error: {prefix} is not an installation of Python with bin/python3.X and lib/python3.X")


def pinned(cache: pathlib.Path, architecture: str) -> Interpreter:
    """Return the interpreter of `python.lock`, and download it unless `cache` has it. Raises `UnavailableError` if that
    fails, and `SystemExit` if a package has the wrong digest.
    """
    subdir = _SUBDIRS[architecture] + "/"
    packages = {name: digest for name, digest in pins.read(LOCK).items() if name.startswith(subdir)}
    if not packages:
        raise UnavailableError(f"distribution/{LOCK.name} pins none for {architecture}")
    prefix = cache / hashlib.sha256(json.dumps(packages).encode()).hexdigest()[:16]
    if not prefix.is_dir():
        cache.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=cache) as name:
            scratch = pathlib.Path(name)
            for package, digest in packages.items():
                path = scratch / package.removeprefix(subdir)
                anyio.run(_download, package, path)
                pins.verify(path, digest, LOCK)
                _unpack(path, scratch / "prefix")
            (scratch / "prefix").rename(prefix)
    return at(prefix)


async def _download(package: str, path: pathlib.Path) -> None:
    import rattler  # noqa: PLC0415 large, and needed only for the first build
    from rattler import package_streaming  # noqa: PLC0415 as above

    try:
        settings = rattler.Config.load_from_default_locations("rattler")
        url = rattler.Channel(CHANNEL, settings.channel_config).base_url + package
        await package_streaming.download_to_path(rattler.Client.from_config(settings), url, path)
    except Exception as error:  # the library's errors have no common base class
        raise UnavailableError(f"{package} could not be downloaded from {CHANNEL}: {error}") from error


def _unpack(package: pathlib.Path, prefix: pathlib.Path) -> None:
    """Add a conda package to `prefix`, with its licence in `licenses/`."""
    from rattler import package_streaming  # noqa: PLC0415 as above

    folder = package.with_suffix("")
    package_streaming.extract(package, folder)
    for entry in json.loads((folder / "info" / "paths.json").read_bytes())["paths"]:
        if placeholder := entry.get("prefix_placeholder", "").encode():
            # Python then finds the machine's time zones, and OpenSSL loads no configuration or module of the machine.
            text = b"/usr" if entry["file_mode"] == "text" else b"/dev/null".ljust(len(placeholder), b"/")
            path = folder / entry["_path"]
            path.write_bytes(path.read_bytes().replace(placeholder, text))
    for part in ("bin", "lib"):
        if (folder / part).is_dir():
            shutil.copytree(folder / part, prefix / part, symlinks=True, dirs_exist_ok=True)
    about = json.loads((folder / "info" / "index.json").read_bytes())
    texts = [path.read_bytes() for path in sorted(folder.glob("info/licenses/**/*")) if path.is_file()]
    (prefix / "licenses").mkdir(exist_ok=True)
    (prefix / "licenses" / f"{about['name']} {about['version']}").write_bytes(
        b"\n".join((f"License: {about['license']}\n".encode(), *texts))
    )


def licences(python: Interpreter) -> list[pathlib.Path]:
    """Return the files with the licences of the interpreter and its libraries."""
    own = python.prefix.glob(f"lib/python{python.version}/LICENSE.txt")
    return sorted(python.prefix.glob("licenses/*")) or list(own)


def copy(python: Interpreter, target: pathlib.Path) -> None:
    """Copy the program, the standard library and the shared libraries that they need, as plain files."""
    name = f"python{python.version}"
    shutil.copytree(python.prefix / "lib" / name, target / "lib" / name, ignore=_LEFT_OUT)
    with (target / "lib" / name / "ssl.py").open("a", encoding="utf-8") as module:
        module.write(_CERTIFICATES)
    (target / "bin").mkdir()
    binaries = [
        pathlib.Path(shutil.copy(python.prefix / "bin" / name, target / "bin")),
        *target.rglob("*.so"),
    ]
    unused = {path.name: path for path in python.prefix.glob("lib/*.so.*")}
    if _DECOMPRESSOR in unused:
        binaries.append(pathlib.Path(shutil.copy(unused.pop(_DECOMPRESSOR), target / "lib")))
    for binary in binaries:  # the list grows, because libraries need libraries
        strip([binary])
        named = {match.decode() for match in re.findall(rb"lib[\w.+-]+\.so[.\d]+(?=\0)", binary.read_bytes())}
        binaries += [
            pathlib.Path(shutil.copy(unused.pop(library), target / "lib")) for library in sorted(named & unused.keys())
        ]


def strip(binaries: Iterable[pathlib.Path]) -> None:
    """Remove the debugging symbols, which are most of a binary's size, if this machine has a `strip` that can. A binary
    of another architecture needs the `strip` of that architecture's binutils.
    """
    names = ("strip", *(f"{architecture}-linux-gnu-strip" for architecture in _SUBDIRS))
    programs = list(filter(None, map(shutil.which, names)))
    for binary in binaries:
        for program in programs:
            command = [program, "--strip-unneeded", str(binary)]
            if not subprocess.run(command, capture_output=True, check=False).returncode:  # noqa: S603 a file of the release
                break


def check_copy(python: Interpreter, target: pathlib.Path) -> None:
    """Raise `SystemExit` unless the copy in `target` runs without the original."""
    command: Sequence[str] = [str(target / "bin" / f"python{python.version}"), "-IBc", _MAPPED_FILES]
    result = subprocess.run(command, capture_output=True, text=True, check=False)  # noqa: S603 the builder's choice
    if result.returncode or f" {python.prefix}/lib/" in result.stdout:
        raise SystemExit(
            f"{result.stderr}error: the Python in {python.prefix} does not work in another directory\n"
            "hint: name a relocatable build, such as a conda environment"
        )
