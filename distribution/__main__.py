"""`python -m distribution` builds the release archive and its packages, and says on which machines the release runs."""

import hashlib
import json
import pathlib
import platform
import re
import shutil
import tempfile

import click

from distribution import archive, build, client_wheel, interpreter, manual, system_packages, wheels
from nodeagent.installer import install
from tiercast.common import units
from tiercast_core import program
from tiercast_core.artifacts import release

CHECKOUT = build.CHECKOUT


def _chosen(text: str, known: tuple[str, ...], variable: str) -> list[str]:
    words = text.replace(",", " ").split()
    if unknown := [word for word in words if word not in known]:
        raise click.ClickException(f"{variable} can contain {', '.join(known)}, but not {unknown[0]}")
    return [word for word in known if word in words]


def _interpreters(named: str, architectures: list[str]) -> dict[str, interpreter.Interpreter]:
    """Return the Python that the release carries for each architecture, or nothing if none can be had."""
    if named:
        python = interpreter.at(pathlib.Path(named))
        _chosen(python.version, wheels.PYTHONS, "INTERPRETER")
        if architectures != [platform.machine()]:
            raise click.ClickException("INTERPRETER serves only the architecture of this machine")
        return {platform.machine(): python}
    try:
        return {one: interpreter.pinned(build.INTERPRETERS, one) for one in architectures}
    except interpreter.UnavailableError as error:
        click.echo(f"warning: the release will not carry its own Python, because {error}", err=True)
        return {}


def _build_packages(path: pathlib.Path, architectures: list[str]) -> None:
    """`architectures` are those for which the archive carries a Python."""
    for kind, (tool, build_package) in system_packages.FORMATS.items():
        if not architectures:
            click.echo(f"{kind}      not built, because the release does not carry its own Python")
        elif not shutil.which(tool):
            click.echo(f"{kind}      not built, because {tool} is not installed")
        else:
            for architecture in architectures:
                click.echo(f"{kind}      {build_package(path, architecture, path.parent).relative_to(CHECKOUT)}")


@click.command()
@click.option("--interpreter", "named", default="", help="Carry the Python below this directory.")
@click.option("--pythons", default="", help="Carry no Python, and serve these versions of the machine's.")
@click.option("--architectures", default="", help="The architectures [default: that of this machine].")
@click.option("--version", default="", help="The version number [default: that of the source].")
def main(named: str, pythons: str, architectures: str, version: str) -> None:
    """Build dist/tiercast-VERSION.tar.zst, its deb and rpm, and the wheel of the Python client."""
    version = version or program.VERSION
    if not re.fullmatch(release.VERSION_PATTERN, version):
        raise click.ClickException(f"invalid version {version!r}; write it as 0.4.1 or 0.4.1+2")
    if named and pythons:
        raise click.ClickException("INTERPRETER and PYTHONS cannot be combined")
    machines = _chosen(architectures or platform.machine(), wheels.ARCHITECTURES, "ARCHITECTURES")
    served = _chosen(pythons, wheels.PYTHONS, "PYTHONS")
    click.echo("collecting the dependencies in build/", err=True)
    carried = {} if served else _interpreters(named, machines)
    platforms = [
        wheels.Platform(one, python)
        for one in machines
        for python in ([carried[one].version] if carried else served or wheels.PYTHONS)
    ]
    (CHECKOUT / "build").mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=CHECKOUT / "build") as scratch:
        folder = pathlib.Path(scratch)
        manual.build(folder / "lib" / "any" / "coordinator" / "api" / "manual")
        index = build.fill(folder, version, platforms, carried)
        path = archive.write(folder, index, CHECKOUT / "dist")
    name = path.relative_to(CHECKOUT)
    click.echo(f"built    {name} ({units.format_size(path.stat().st_size)})")
    click.echo(f"sha256   {hashlib.sha256(path.read_bytes()).hexdigest()}")
    click.echo(f"runs on  {install.served(json.loads(index))}")
    click.echo(f"install  python3 {name}")
    _build_packages(path, list(carried))
    click.echo(f"client   pip install {client_wheel.build(CHECKOUT, version, CHECKOUT / 'dist').relative_to(CHECKOUT)}")


main()
