"""Locates the example files in a wheel or a checkout, and defines `tiercast example`, which prints them."""

import pathlib

import click
import msgspec

from tiercast import errors
from tiercast.api import findings

SUFFIXES = (".py", ".yaml", ".json")
_HERE = pathlib.Path(__file__).resolve().parent


def folder() -> pathlib.Path:
    """Return the folder of the examples, which is next to this file in a wheel and at the top level in a
    checkout.
    """
    packed = _HERE / "examples"
    return packed if packed.is_dir() else _HERE.parents[1] / "examples"


def example_files() -> dict[str, pathlib.Path]:
    """Return the example files by name, without the files that Python or an editor has created."""
    files = sorted(folder().glob("[a-z]*.*"))
    return {file.stem.replace("_", "-"): file for file in files if file.suffix in SUFFIXES}


def _summary(file: pathlib.Path) -> str:
    """Return the first sentence of a file or, for a JSON file, its description."""
    if file.suffix == ".json":
        description: str = msgspec.json.decode(file.read_bytes())["description"]
        return description.partition(". ")[0].rstrip(".")
    lines = file.read_text(encoding="utf-8").splitlines()
    first = next(line for line in lines if not line.startswith("#!"))
    return first.lstrip('#" ').partition(". ")[0].rstrip(".")


@click.command()
@click.argument("name", required=False)
def example(name: str | None) -> None:
    """Print the example NAME. Without NAME, list all examples.

    To save an example, redirect the output with `> FILE`.
    """
    files = example_files()
    if name is None:
        width = max(map(len, files))
        for file_name, path in files.items():
            click.echo(f"{file_name.ljust(width)}  {_summary(path)}")
        return
    file = files.get(name.removesuffix(".yaml").removesuffix(".json"))
    if file is None:
        raise errors.UsageError(
            f"unknown example {name[:80]!r}; the examples are {', '.join(files)}",
            hint=findings.suggest(name[:80], list(files), "tiercast example"),
        )
    click.echo(file.read_text(encoding="utf-8"), nl=False)
