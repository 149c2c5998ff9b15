"""Installs the distribution `tiercast-client` into a virtual environment that has only msgspec besides."""

import pathlib
import shutil
import venv
from typing import NamedTuple

import msgspec

from distribution import client_wheel
from tiercast_core import program

CHECKOUT = pathlib.Path(__file__).resolve().parents[2]


class Environment(NamedTuple):
    python: pathlib.Path
    packages: pathlib.Path
    wheel: pathlib.Path


def install(directory):
    wheel = client_wheel.build(CHECKOUT, program.VERSION, directory)
    venv.create(directory / "venv", symlinks=True)
    (packages,) = directory.glob("venv/lib/*/site-packages")
    shutil.unpack_archive(wheel, packages, "zip")
    (packages / "msgspec").symlink_to(pathlib.Path(msgspec.__file__).parent)
    return Environment(directory / "venv/bin/python", packages, wheel)
