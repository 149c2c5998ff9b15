"""Wraps a release archive in a deb with `dpkg-deb`, or in an rpm with `rpmbuild`.

A package owns the archive and a link to the command. Its scripts are in `package_scripts.sh`.
"""

import email.utils
import gzip
import hashlib
import pathlib
import shutil
import subprocess
import tempfile
import textwrap
from collections.abc import Mapping

from distribution import wheels
from nodeagent.installer import install

SHARE = "usr/share/tiercast"
SUMMARY = "key-value coordination service for settings and offline sites"
DESCRIPTION = """\
Tiercast carries a configuration document and the settings of programs to
every site and server of a system. The package installs it in /opt/tiercast.

A newer package never changes the version of a server that has joined a
system. Use "tiercast upgrade" for that. The running version can therefore
differ from the version of the package.
"""
_MAINTAINER = "The Tiercast project <noreply@example.org>"  # the format requires an address
_COPYRIGHT = """\
Copyright the Tiercast contributors.

Tiercast is licensed under the Apache License, Version 2.0, whose text is in
/usr/share/common-licenses/Apache-2.0. The file NOTICES.txt in the release
archive has the licences of Python and of the other software that it carries.
"""
_FUNCTIONS = pathlib.Path(__file__).with_name("package_scripts.sh")
_DEBIAN_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}


def build_deb(archive: pathlib.Path, architecture: str, directory: pathlib.Path) -> pathlib.Path:
    """Write the package into `directory`, and return its path."""
    version, debian = _name_package_version(archive), _DEBIAN_ARCHITECTURES[architecture]
    date = email.utils.formatdate(archive.stat().st_mtime).replace("-0000", "+0000")
    changelog = (
        f"tiercast ({version}) unstable; urgency=medium\n\n  * Release {version}.\n\n -- {_MAINTAINER}  {date}\n"
    )
    control = f"""\
Package: tiercast
Version: {version}
Architecture: {debian}
Maintainer: {_MAINTAINER}
Installed-Size: {archive.stat().st_size // 1024 + 1}
Depends: python3 (>= 3.9), libc6 (>= 2.{wheels.GLIBC_MINOR}), libgcc-s1, libstdc++6
Section: admin
Priority: optional
Description: {SUMMARY}
{textwrap.indent(DESCRIPTION.replace("\n\n", "\n.\n"), " ")}"""
    files = {
        f"{SHARE}/{archive.name}": archive.read_bytes(),
        "usr/share/doc/tiercast/copyright": _COPYRIGHT.encode(),
        "usr/share/doc/tiercast/changelog.gz": gzip.compress(changelog.encode(), 9, mtime=0),
    }
    digests = [f"{hashlib.md5(data, usedforsecurity=False).hexdigest()}  {name}\n" for name, data in files.items()]
    files |= {"DEBIAN/control": control.encode(), "DEBIAN/md5sums": "".join(digests).encode()}
    for name, action, function in (
        ("postinst", "configure", "install_package"),
        ("prerm", "remove", "remove_package"),
        ("postrm", "purge", "purge_package"),
    ):
        files[f"DEBIAN/{name}"] = f"#!/bin/sh\n{_write_script(archive, f'"$1" = {action}', function)}".encode()
    path = directory / f"tiercast_{version}_{debian}.deb"
    with tempfile.TemporaryDirectory() as scratch:
        _write_tree(pathlib.Path(scratch), files)
        _run("dpkg-deb", "--root-owner-group", "-Zgzip", "-z1", "--build", scratch, path)
    return path


def build_rpm(archive: pathlib.Path, architecture: str, directory: pathlib.Path) -> pathlib.Path:
    """Write the package into `directory`, and return its path."""
    version = _name_package_version(archive)
    # A script's argument is the number of versions that will remain installed.
    specification = f"""\
Name: tiercast
Version: {version}
Release: 1
Summary: {SUMMARY[0].upper()}{SUMMARY[1:]}
License: Apache-2.0
AutoReqProv: no
Requires(post,preun): python3 >= 3.9, glibc >= 2.{wheels.GLIBC_MINOR}, /usr/bin/flock, coreutils, grep, sed
Requires: libgcc_s.so.1()(64bit), libstdc++.so.6()(64bit)

%description
{DESCRIPTION}
%install
cp -a %{{_topdir}}/files/usr %{{buildroot}}

%files
/{SHARE}
/usr/bin/tiercast

%post
{_write_script(archive, '"$1" -ge 1', "install_package").replace("%", "%%")}
%preun
{_write_script(archive, '"$1" = 0', "remove_package").replace("%", "%%")}"""
    with tempfile.TemporaryDirectory() as name:
        scratch = pathlib.Path(name)
        _write_tree(scratch / "files", {f"{SHARE}/{archive.name}": archive.read_bytes()})
        (scratch / "tiercast.spec").write_text(specification, encoding="utf-8")
        macros = (f"_topdir {scratch}", f"_dbpath {scratch}/db", "_binary_payload w1.gzdio", "__os_install_post %{nil}")
        options = ("-bb", f"--target={architecture}-linux", *(f"--define={macro}" for macro in macros))
        _run("rpmbuild", *options, scratch / "tiercast.spec")
        (built,) = scratch.glob("RPMS/*/*.rpm")
        return pathlib.Path(shutil.move(built, directory / built.name))


FORMATS = {"deb": ("dpkg-deb", build_deb), "rpm": ("rpmbuild", build_rpm)}
"""The program that each format needs, and the function that builds it."""


def _name_version(archive: pathlib.Path) -> str:
    return archive.name.removeprefix("tiercast-").removesuffix(".tar.zst")


def _name_package_version(archive: pathlib.Path) -> str:
    """Both formats reserve the hyphen, and sort a version with a tilde before the final one."""
    return _name_version(archive).replace("-", "~")


def _write_script(archive: pathlib.Path, condition: str, function: str) -> str:
    functions = _FUNCTIONS.read_text(encoding="utf-8").replace("@VERSION@", _name_version(archive))
    return f"set -e\n{functions}\nif [ {condition} ]; then\n    {function}\nfi\n"


def _write_tree(root: pathlib.Path, files: Mapping[str, bytes]) -> None:
    for name, data in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(data)
        (root / name).chmod(0o755 if data.startswith(b"#!") else 0o644)
    (root / "usr/bin").mkdir()
    (root / "usr/bin/tiercast").symlink_to(f"{install.PREFIX}/bin/tiercast")  # sudo may not search /usr/local/bin
    for folder, _, _ in root.walk():
        folder.chmod(0o755)


def _run(*words: object) -> None:
    result = subprocess.run(list(map(str, words)), capture_output=True, text=True, check=False)  # noqa: S603 our own files
    if result.returncode:
        raise SystemExit(f"{result.stderr}error: {words[0]} could not build the package")
