"""The Python client on the Python of the operating system, which is older than the one that servers need."""

import os
import subprocess

import pytest

from tests.support import other_python, small_client
from tiercast import testing

pytestmark = [pytest.mark.integration, pytest.mark.system]

PROGRAM = """
import asyncio, dataclasses, importlib, pkgutil
import tiercast
from tiercast import aio

for module in pkgutil.walk_packages(tiercast.__path__, "tiercast."):
    if "pytest" not in module.name:
        importlib.import_module(module.name)

@dataclasses.dataclass
class Shop:
    price: int = 0

async def read():
    return (await aio.Client().get("older/price")).text

client = tiercast.Client()
with client.lock("jobs/older"):
    client.put("older/price", "7")
with client.settings("older/", Shop) as settings:
    print(settings.current, asyncio.run(read()))
"""


def test_every_module_loads_and_both_clients_read_a_setting(tmp_path):
    packages = other_python.folder_with("msgspec", other_python.SYSTEM_VERSION)
    with testing.server():
        variables = os.environ | {"PYTHONPATH": f"{small_client.CHECKOUT}:{packages}"}
        command = [other_python.SYSTEM, "-c", PROGRAM]
        done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, "Shop(price=7) 7\n"), done.stderr
