"""Implements `tiercast token create --install --file`, which prepares a file for a machine without a line."""

import functools
import hashlib
import io
import os
import pathlib
import shlex
import tempfile
import zipfile
from collections.abc import Mapping

import msgspec

from tiercast import errors
from tiercast.api import upgrades
from tiercast.common import redaction
from tiercast.connection import api_client
from tiercast_cli.console import artifact_transfer, exits, session
from tiercast_cli.console.output import printing
from tiercast_cli.servers import enroll
from tiercast_core.artifacts import content, release

PATH = f"{api_client.CFG}/upgrade/release"


def write(console: session.Session, client: api_client.Client, files: Mapping[str, pathlib.Path], form: str) -> int:
    """Enrol each server, write its file, and print the command that verifies and runs the file."""
    results = []
    try:
        application = _build_installer_zipapp(console, client)
        for server, path in files.items():
            enroll.write_identity(console, server, path, functools.partial(_with_identity, application))
            checksum = f"{hashlib.sha256(path.read_bytes()).hexdigest()}  {path.name}"
            command = f"echo {shlex.quote(checksum)} | sha256sum -c && python3 {shlex.quote(path.name)}"
            results.append({"server": server, "file": str(path), "command": command})
            if form not in {"json", "yaml"}:
                console.message(
                    f"wrote {path}, which contains the private key of {server}; copy it to that "
                    "machine, and run there as root:"
                )
                console.say(command)
    except OSError as error:
        raise errors.UsageError(f"the file cannot be written: {redaction.reason(error)}") from error
    printing.print_structured(console, form, msgspec.json.encode({"files": results}))
    return exits.Exit.OK


def _build_installer_zipapp(console: session.Session, client: api_client.Client) -> bytes:
    """Return a zip application that installs the release for new servers."""
    offered = client.call(console.build_post(PATH)).as_(upgrades.Release)
    result = io.BytesIO()
    with tempfile.TemporaryDirectory(prefix="tiercast-") as name:
        scratch, folder = pathlib.Path(name), pathlib.Path(name, "release")
        artifact_transfer.download(console, client, offered.artifact, scratch / "pack")
        content.extract_pack(scratch / "pack", offered.digest, scratch / "new", folder)
        source, _ = release.load_from_folder(folder)
        with zipfile.ZipFile(result, "w", zipfile.ZIP_DEFLATED, strict_timestamps=False) as archive:
            archive.write(folder / "from_file.py", "__main__.py")
            for entry in source.entries:
                archive.write(os.fsdecode(source.locate(entry)), os.fsdecode(entry.path))
    return result.getvalue()


def _with_identity(application: bytes, identity: bytes) -> bytes:
    result = io.BytesIO(application)
    with zipfile.ZipFile(result, "a") as archive:
        archive.writestr("identity", identity)
    return result.getvalue()
