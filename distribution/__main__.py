"""`python -m distribution` builds the release archive, and says on which machines the release runs."""

import hashlib
import json
import pathlib
import platform
import re
import tempfile

import click

from coordinator import program
from coordinator.artifacts import release
from coordinator.support import units
from distribution import archive, manual, wheels
from nodeagent.installer import install

CHECKOUT = pathlib.Path(__file__).parent.parent
PYTHONS = ("3.11", "3.12", "3.13", "3.14")
ARCHITECTURES = ("x86_64", "aarch64")


def _chosen(text: str, known: tuple[str, ...], variable: str) -> list[str]:
    words = text.replace(",", " ").split()
    if unknown := [word for word in words if word not in known]:
        raise click.ClickException(f"{variable} can contain {', '.join(known)}, but not {unknown[0]}")
    return [word for word in known if word in words]


@click.command()
@click.option("--pythons", default="", help="The versions of Python [default: all that Tiercast supports].")
@click.option("--architectures", default="", help="The architectures [default: that of this machine].")
@click.option("--version", default="", help="The version number [default: that of the source].")
def main(pythons: str, architectures: str, version: str) -> None:
    """Build dist/tiercast-VERSION.tar.zst."""
    version = version or program.VERSION
    if not re.fullmatch(release.VERSION_PATTERN, version):
        raise click.ClickException(f"invalid version {version!r}; write it as 0.4.1 or 0.4.1+2")
    platforms = [
        wheels.Platform(architecture, python)
        for architecture in _chosen(architectures or platform.machine(), ARCHITECTURES, "ARCHITECTURES")
        for python in _chosen(pythons, PYTHONS, "PYTHONS") or PYTHONS
    ]
    click.echo("collecting the dependencies in build/wheels", err=True)
    by_platform = wheels.fetch(CHECKOUT, CHECKOUT / "build" / "wheels", platforms)
    with tempfile.TemporaryDirectory(dir=CHECKOUT / "build") as scratch:
        folder = pathlib.Path(scratch)
        archive.assemble(CHECKOUT, by_platform, version, folder)
        manual.build(folder / "lib" / "any" / "coordinator" / "api" / "manual")
        index = archive.write_index(folder, version, platforms)
        path = archive.write(folder, index, CHECKOUT / "dist")
    name = path.relative_to(CHECKOUT)
    click.echo(f"built    {name} ({units.written_size(path.stat().st_size)})")
    click.echo(f"sha256   {hashlib.sha256(path.read_bytes()).hexdigest()}")
    click.echo(f"runs on  {install.served(json.loads(index))}")
    click.echo(f"install  python3 {name}")


main()
