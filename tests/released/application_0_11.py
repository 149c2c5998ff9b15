"""A program for the Python client of 0.11.0. It prints as JSON what it sees on a server of `tiercast.testing`.

The program imports nothing from `tests`, because it also runs with the released client alone. It must keep working
without a change.
"""

import contextlib
import dataclasses
import datetime as dt
import json
import pathlib
import stat
import subprocess
import sys
import tempfile

import tiercast
import tiercast.testing

TAKEN_PORT, PORT_THAT_FAILS_THE_CALLBACK = 13, 14
WAIT = "--wait --timeout 120s"
FILES = {
    "models.py": (
        "import dataclasses, datetime\n"
        "@dataclasses.dataclass\n"
        "class Shop:\n"
        "    port: int\n"
        "    pause: datetime.timedelta = datetime.timedelta(seconds=5)\n"
        "    hosts: dict[str, str] = dataclasses.field(default_factory=dict)\n"
    ),
    "base.toml": 'port = 0x50\npause = 30\nhosts = {mock = "a", real = "b"}\n',
    "comments.jsonc": '{"$schema": "schema.json", /* block */ "port": 81, // line\n}',
    "layer.yaml": "x-port: &port 82\nport: *port\nhosts: {mock: !reset }\n",
    "taken.yaml": f"port: {TAKEN_PORT}\n",
    "callback.yaml": f"port: {PORT_THAT_FAILS_THE_CALLBACK}\n",
    "settings.env": "port=83\n",
}


@dataclasses.dataclass
class Shop:
    port: int
    pause: dt.timedelta = dt.timedelta(seconds=5)
    hosts: dict[str, str] = dataclasses.field(default_factory=dict)
    password: str = "none"

    def __post_init__(self):
        if self.port == TAKEN_PORT:
            raise ValueError("another program uses the port")


def on_change(shop):
    if shop.port == PORT_THAT_FAILS_THE_CALLBACK:
        raise RuntimeError("cannot listen")


def run_command(line, given=""):
    return subprocess.run(["tiercast", *line.split()], input=given, capture_output=True, text=True, check=False)


def apply(files, options=""):
    return run_command(f"kv apply {files} shop/ --yes --prune {options}").returncode


def read_keys(client):
    return {item.name: item.data.decode() for item in client.get_prefix("shop/")}


def read_states():
    return [row["state"] for row in json.loads(run_command("kv readers shop/ -o json").stdout)["readers"]]


def apply_formats(client):
    for name, text in FILES.items():
        pathlib.Path(name).write_text(text, encoding="utf-8")
    command = [sys.executable, *(["-S"] if sys.flags.no_site else []), "-m", "tiercast.schema", "models:Shop"]
    pathlib.Path("schema.json").write_bytes(subprocess.check_output(command))
    return {
        "TOML": [apply("base.toml", "--schema schema.json"), read_keys(client)],
        "JSON with comments": [apply("comments.jsonc"), read_keys(client)],
        "layers": [apply("base.toml layer.yaml"), read_keys(client)],
        "an .env file": apply("settings.env", "--dry-run"),
    }


def follow_settings(client):
    run_command("secret put shop/password --yes", given="a password").check_returncode()
    with client.settings("shop/", Shop, secrets="shop/", secret_cache="cache", on_change=on_change) as settings:
        first = settings.current
        urgent = " --urgent" * ("--urgent" in run_command("kv apply --help").stdout)  # the step of an upgrade
        return {
            "at first": [first.port, first.pause.total_seconds(), first.password],
            "the mode of the cache": oct(stat.S_IMODE(pathlib.Path("cache").stat().st_mode)),
            "one program": apply("base.toml", f"{WAIT} --min-programs 1"),
            "a failed callback": [apply("callback.yaml", WAIT + urgent), settings.current.port, read_states()],
            "a later callback": [apply("base.toml", WAIT), read_states()],
            "a change that goes back": [apply("taken.yaml", "--auto-revert --stage-time 5s"), read_keys(client)],
            "a change that stays": [
                [apply("comments.jsonc", "--auto-revert --stage-time 2s"), read_keys(client)],
                settings.current.port,
            ],
            "too few programs": apply("base.toml", "--wait --timeout 3s --min-programs 2"),
        }


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder, tiercast.testing.server() as server, contextlib.chdir(folder):
        print(json.dumps(apply_formats(server) | follow_settings(server)))
