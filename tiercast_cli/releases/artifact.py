"""Defines `tiercast artifact`: put, list, status, get and rm."""

import os
import pathlib
import stat
import tempfile
import urllib.parse
from collections.abc import Mapping

import click
import msgspec

from tiercast import errors
from tiercast.api import artifacts
from tiercast.common import redaction, units, wording
from tiercast.connection import api_client
from tiercast_cli.console import artifact_transfer, completion, exits, options, session, yes_option
from tiercast_cli.console.output import artifact_text, printing
from tiercast_core.artifacts import archives, byte_code, content, manifest, sources, store
from tiercast_core.document import artifact_references
from tiercast_core.host import file_status

PATH = artifact_transfer.PATH
_ARCHIVES = (".tar", ".tgz", ".tar.gz", ".tar.bz2", ".tar.xz", ".tar.zst", ".zip", ".whl")


@click.group(
    epilog=options.examples(
        "tiercast artifact put ./build --name shop/2",
        "tiercast artifact status shop/2",
        "tiercast artifact list",
    )
)
def artifact() -> None:
    """Upload and manage artifacts, such as the releases of an application.

    To give a program an artifact, add a parameter such as `artifacts: {app: shop/2}` to the program's role. The
    placeholder `{artifact:app}` then stands for the folder that contains the artifact's files.
    """


@artifact.command(
    epilog=options.examples(
        "tiercast artifact put ./build --name shop/2",
        "tiercast artifact put shop-2.tar.gz --unpack --name shop/2",
    )
)
@click.argument("path", type=click.Path(path_type=pathlib.Path, readable=False))
@click.option(
    "--name",
    required=True,
    metavar="NAME",
    help="Give the artifact this name, such as shop/2. A name can never be reused for different content.",
)
@click.option(
    "--unpack",
    is_flag=True,
    help=(
        "Unpack PATH, which must be a tar archive, a zip archive or a wheel, and upload the files in it. PATH can be "
        "a pipe, or `-` for standard input."
    ),
)
@options.system
@printing.output_option("table", "json", "yaml")
@yes_option.accepted
def put(path: pathlib.Path, name: str, form: str, *, unpack: bool) -> int:
    """Upload a folder, a file or the contents of an archive.

    The command succeeds once a majority of the coordinator servers have stored the artifact. If the upload is
    interrupted, run the same command again to resume it.
    """
    console = session.current()
    if not artifact_references.is_name(name):
        raise errors.UsageError(f"invalid artifact name {name[:80]!r}", hint=artifact_references.NAME_FORM)
    client = console.client()
    try:
        with tempfile.TemporaryDirectory(prefix="tiercast-") as scratch:
            source = _read(console, path, pathlib.Path(scratch), unpack=unpack)
            if not manifest.file_count(source.entries):
                raise errors.UsageError(
                    f"{path} contains no files",
                    hint="check that the path is correct and that the build has written its files there",
                )
            answer = _upload(console, client, source, name, pathlib.Path(scratch))
    except OSError as error:
        raise _file_error("read", path, error) from error
    stored = answer.as_(artifacts.Stored)
    assert stored.artifact is not None
    if not unpack and path.name.endswith(_ARCHIVES) and file_status.is_file(path):
        console.message("note: the archive is stored as one file; use --unpack to store its contents")
    if private := next((entry for entry in source.entries if not entry.mode & stat.S_IROTH), None):
        console.message(
            f"note: {manifest.quote_path(private.path)} has the mode {private.mode:04o}, so a program with its own "
            "`user` cannot read it"
        )
    line = f"{'unchanged' if stored.unchanged else 'stored'}: {artifact_text.headline(stored.artifact)}"
    console.say(printing.format_structured(form, answer.body) or line)
    return exits.Exit.OK


def _read(console: session.Session, path: pathlib.Path, scratch: pathlib.Path, *, unpack: bool) -> sources.Source:
    bar = artifact_transfer.Bar(console, "reading")
    if not unpack:
        return sources.read(path, bar)
    if str(path) == "-":
        return archives.unpack_stream(console.stdin, "standard input", scratch, bar)
    return archives.unpack(path, scratch, bar)


def _upload(
    console: session.Session,
    client: api_client.Client,
    source: sources.Source,
    name: str,
    scratch: pathlib.Path,
) -> api_client.Answer:
    """Upload an artifact with its Python byte code made independent of file times."""
    converted = byte_code.convert_to_hash_based(source, scratch)
    try:
        return artifact_transfer.upload(console, client, converted, name, scratch / "pack")
    except errors.TiercastError as error:
        if converted is source or api_client.code_of(error) != errors.ConflictError.code:
            raise
    # An earlier version may have stored the same files under this name without converting them.
    return artifact_transfer.upload(console, client, source, name, scratch / "pack")


@artifact.command("list", epilog=options.examples("tiercast artifact list", "tiercast artifact list -o name"))
@options.system
@printing.output_option("table", "json", "yaml", "name")
def list_(form: str) -> int:
    """List the artifacts, each with the number of roles that run it."""
    console = session.current()
    answer = console.client().call(api_client.Ask(path=PATH))
    stored = answer.as_(artifacts.Artifacts).artifacts
    if (structured := printing.format_structured(form, answer.body)) is not None:
        console.say(structured)
    elif form == "name":
        for one in stored:
            console.say(one.name)
    elif stored:
        console.say_coloured(artifact_text.listing(stored))
    else:
        console.message("there are no artifacts; upload one with `tiercast artifact put PATH --name NAME`")
    _warn_if_unavailable(console, stored)
    return exits.Exit.OK


@artifact.command(epilog=options.examples("tiercast artifact status shop/2"))
@click.argument("name", shell_complete=completion.artifacts)
@options.system
@printing.output_option("table", "json", "yaml")
def status(name: str, form: str) -> int:
    """Show which sites run an artifact or are waiting for it, and how far their downloads have progressed."""
    console = session.current()
    answer = console.client().call(api_client.Ask(path=f"{PATH}/status?{urllib.parse.urlencode({'name': name})}"))
    view = answer.as_(artifacts.ArtifactStatus)
    if not printing.print_structured(console, form, answer.body):
        console.say(artifact_text.headline(view.artifact))
        console.say_coloured(
            artifact_text.sites(view.sites) if view.sites else ["no role runs this artifact or is waiting for it"]
        )
    _warn_if_unavailable(console, (view.artifact,))
    return exits.Exit.OK


@artifact.command(epilog=options.examples("tiercast artifact get shop/2 -o ./shop-2"))
@click.argument("name", shell_complete=completion.artifacts)
@click.option(
    "-o",
    "--output",
    "folder",
    required=True,
    metavar="DIR",
    type=click.Path(path_type=pathlib.Path),
    help="Write the files to this folder, which must be new or empty.",
)
@options.system
def get(name: str, folder: pathlib.Path) -> int:
    """Download an artifact and verify every file."""
    console = session.current()
    client = console.client()
    try:
        if os.path.lexists(folder) and (not file_status.is_dir(folder) or any(folder.iterdir())):
            raise errors.UsageError(f"{folder} exists and is not an empty folder", hint="choose another folder")
        folder.absolute().parent.mkdir(parents=True, exist_ok=True)
        summary = _download_and_unpack(console, client, name, folder)
    except OSError as error:
        raise _file_error("write", folder, error) from error
    size = units.format_size(summary.size_bytes)
    console.say(f"wrote {name} to {folder}: {wording.count(summary.files, 'file')}, {size}")
    return exits.Exit.OK


def _download_and_unpack(
    console: session.Session, client: api_client.Client, name: str, folder: pathlib.Path
) -> content.Summary:
    """Download an artifact and unpack it into `folder`. The work is done in a temporary directory on the same file
    system, so that a failure leaves no partial files behind.
    """
    scratch = pathlib.Path(
        tempfile.mkdtemp(prefix=".tiercast-", dir=folder if file_status.is_dir(folder) else folder.absolute().parent)
    )
    try:
        digest = artifact_transfer.download(console, client, name, scratch / "pack")
        return content.extract_pack(scratch / "pack", digest, scratch / "files", folder)
    finally:
        store.remove_tree(scratch)


@artifact.command(epilog=options.examples("tiercast artifact rm shop/1", "tiercast artifact rm --unused"))
@click.argument("names", nargs=-1, metavar="[NAME]...", shell_complete=completion.artifacts)
@click.option(
    "--unused",
    is_flag=True,
    help="List the artifacts that no kept revision and no site uses, and remove them after confirmation.",
)
@options.system
@options.yes
def rm(names: tuple[str, ...], *, unused: bool = False, yes: bool = False) -> int:
    """Remove artifacts that are not in use.

    If an earlier revision uses a removed artifact, you must upload the same content again before you can roll back
    to that revision.
    """
    console = session.current()
    if bool(names) == unused:
        raise errors.UsageError("specify either the names of artifacts or --unused")
    if unused:
        names = _select_unused(console, is_confirmed=yes)
    for name in dict.fromkeys(names):
        body = msgspec.json.encode(artifacts.Named(name=name))
        console.post(f"{PATH}/remove", body)
        console.say(f"removed: {name}")
    return exits.Exit.OK


def _select_unused(console: session.Session, *, is_confirmed: bool) -> tuple[str, ...]:
    selected = _unused(console)
    if not selected:
        console.message("there are no unused artifacts")
    if is_confirmed or not selected:
        return tuple(one.name for one in selected)
    console.say_coloured(artifact_text.listing(selected))
    if not console.confirmed(f"remove {wording.count(len(selected), 'artifact')} permanently?"):
        console.message("nothing was changed")
        return ()
    still_unused = {one.name for one in _unused(console)}
    if used := [one.name for one in selected if one.name not in still_unused]:
        raise errors.ConflictError(
            f"nothing was removed, because the use of {wording.listing(used)} has changed",
            hint="run the command again",
        )
    return tuple(one.name for one in selected)


def _unused(console: session.Session) -> tuple[artifacts.Artifact, ...]:
    listed = console.client().call(api_client.Ask(path=f"{PATH}?find_unused=true")).as_(artifacts.Artifacts)
    names = set(listed.unused or ())
    return tuple(one for one in listed.artifacts if one.name in names)


def _warn_if_unavailable(console: session.Session, stored: tuple[artifacts.Artifact, ...]) -> None:
    if missing := [one.name for one in stored if not one.available]:
        console.message(
            f"warning: the active coordinator has no intact copy of {wording.listing(missing)}; "
            "if no other coordinator has an intact copy either, upload the same content again"
        )


def _file_error(action: str, path: pathlib.Path, error: OSError) -> errors.TiercastError:
    if errors.lacking(error) == "disk_full":
        hints: Mapping[str, str] = {"read": "set TMPDIR to a folder with more free space"}
        return errors.NoSpaceError("this machine's disk is full", hint=hints.get(action, "free some space"))
    place = os.fsdecode(error.filename) if error.filename and action == "read" else path
    return errors.UsageError(
        f"cannot {action} {place}: {os.strerror(error.errno) if error.errno else redaction.reason(error)}"
    )
