"""Defines `tiercast bundle`, which uses files to update a site that has no network connection to the coordinator."""

import pathlib
import tempfile

import click

from tiercast import errors
from tiercast.api import bundles
from tiercast.common import redaction, units, wording
from tiercast.connection import api_client
from tiercast_cli.console import artifact_transfer, command_group, completion, exits, options, session, yes_option
from tiercast_cli.console.output import printing
from tiercast_core.support import bundle_file, new_file

PATH = f"{api_client.CFG}/bundles"


@click.group(cls=command_group.Group)
def bundle() -> None:
    """Use files to update a site that has no network connection.

    A bundle file delivers a revision to the site. A receipt file brings the acknowledgements of the site's servers
    back to the coordinator.
    """


@bundle.command(epilog=options.examples("tiercast bundle create --site b004 -o /media/usb/b004.bundle"))
@options.selector_option(
    "--site",
    single=True,
    required=True,
    metavar="SITE",
    shell_complete=completion.sites,
    help="Create the bundle for this site.",
)
@click.option(
    "-o",
    "--output",
    "path",
    type=click.Path(path_type=pathlib.Path, dir_okay=False),
    metavar="FILE",
    help="Write the bundle to this file, which must not exist yet [default: SITE-rREVISION.bundle].",
)
@options.system
@yes_option.accepted
def create(site: str, path: pathlib.Path | None) -> int:
    """Write a bundle file that updates an offline site.

    The bundle contains the signed active revision and everything else that the site needs to run that revision. If
    a secret cannot be included, the file is written, and the exit code is 5.
    """
    console = session.current()
    client = console.client()
    view = client.call(console.build_post(PATH, bundles.CreateBundle(site))).as_(bundles.BundleView)
    path = path or pathlib.Path(f"{site}-{view.version}.bundle")
    try:
        with (
            new_file.create(path) as output,
            tempfile.TemporaryDirectory(dir=path.absolute().parent) as scratch,
        ):
            parts = {bundle_file.SIGNED: pathlib.Path(scratch, bundle_file.SIGNED)}
            parts[bundle_file.SIGNED].write_bytes(view.signed)
            for number, name in enumerate(view.artifacts):
                pack = pathlib.Path(scratch, str(number))
                parts[artifact_transfer.download(console, client, name, pack)] = pack
            bundle_file.write(output, parts.items())
    except FileExistsError:
        raise errors.UsageError(
            f"{path} already exists", hint="remove that file, or choose another file name with -o"
        ) from None
    except OSError as error:
        raise errors.UsageError(f"cannot write {path}: {redaction.reason(error)}") from error
    size = units.format_size(path.stat().st_size)
    console.say(f"wrote {path} ({size}): revision {view.version.revision} for {wording.listing(view.servers)}")
    if view.owes:
        console.say(f"{site}, after the import: {view.owes}")
    if view.has_window:
        console.message(
            "to override the window on site, add --now to the import, and run `tiercast server "
            "open-window` on the other servers"
        )
    console.message(
        f"copy the bundle to the server that runs the site relay, and run there: tiercast server import {path.name}"
    )
    if view.warnings:
        console.message(
            "\n".join(("error: the bundle is incomplete; correct this, and create another one:", *view.warnings))
        )
    return exits.Exit.FAILED if view.warnings else exits.Exit.OK


@bundle.command()
@click.argument("file", type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False))
@options.system
@printing.output_option("table", "json")
@yes_option.accepted
def receipt(file: pathlib.Path, form: str) -> int:
    """Tell the coordinator the result of a bundle import at an offline site.

    FILE is the receipt that `tiercast server import` has written at the site. The receipt contains the
    acknowledgements of the site's servers. The exit code is 5 if a server has failed, 6 if a server was not ready
    yet, and 7 if a server is missing from the receipt.
    """
    console = session.current()
    with file.open("rb") as opened:
        magic, data = opened.read(len(bundle_file.RECEIPT_MAGIC)), opened.read(bundle_file.RECEIPT_BYTES + 1)
    if magic != bundle_file.RECEIPT_MAGIC or len(data) > bundle_file.RECEIPT_BYTES:
        raise errors.UsageError(
            f"{file} is not a receipt for a bundle",
            hint="use the file BUNDLE.receipt that `tiercast server import` wrote at the site",
        )
    answer = console.post(f"{PATH}/receipts", bundles.SubmitReceipt(data))
    view = answer.as_(bundles.ReceiptView)
    rows = [
        (
            one.server,
            one.state,
            str(one.revision),
            "ignored: the coordinator already knows a newer state" if one.outdated else one.detail,
        )
        for one in view.servers
    ] + [(server, "unknown", "-", "not in the receipt") for server in view.missing]
    table = printing.table(("SERVER", "STATE", "REVISION", "DETAIL"), rows)
    console.say(printing.format_structured(form, answer.body) or "\n".join(table))
    if view.failed_jobs:
        console.message(f"failed jobs: {wording.listing(view.failed_jobs)}; see `tiercast jobs NAME --history`")
    states = {one.state for one in view.servers if not one.outdated}
    if states & {"failed", "refused"}:
        return exits.Exit.FAILED
    return exits.Exit.TIMED_OUT if states - {"ready"} else exits.Exit.ABSENT if view.missing else exits.Exit.OK
