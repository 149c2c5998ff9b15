"""Runs a chain of real branches with Salt: one master, and one minion for each branch.

The state writes a settings file and a release, and signals the branch's program if either has changed. Salt runs with
its defaults, except that it looks up no host names, logs when a minion is ready, and has longer timeouts, because all
minions share one machine.
"""

import json
import os
import pathlib
import pwd
import shutil
import subprocess
from collections.abc import Mapping

import msgspec
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from bench.chain import branches, servers, table
from bench.demo import addresses, cluster, observe

PORTS = (4505, 4506)
_READY = b"Minion is ready to receive requests"
_STATE = """\
{% import_json "wanted.json" as wanted %}
settings:
  file.managed:
    - name: {{ grains.shop }}/shop.conf
    - contents: tax={{ wanted.first_tax if grains.id == wanted.first else wanted.tax }}
release:
  file.managed:
    - name: {{ grains.shop }}/shop.bin
    - source: salt://shop-{{ wanted.version }}.bin
signal:
  cmd.run:
    - name: kill -CONT {{ grains.program }}
    - onchanges: [{file: settings}, {file: release}]
"""


def folder() -> pathlib.Path | None:
    """Return the folder of Salt's commands, or None if Salt is not on the `PATH`."""
    master = shutil.which("salt-master")
    return None if master is None or shutil.which("salt-minion") is None else pathlib.Path(master).absolute().parent


class Salt:
    """The `branches.System` that is Salt."""

    name = table.SALT

    def __init__(self, world: cluster.World, count: int, commands: pathlib.Path) -> None:
        self._world, self._commands, self._addresses = world, commands, branches.places(count)
        self._master_dir, self._states = world.directory(branches.HEAD_OFFICE.name), world.root / "states"
        self.central_pid = 0
        self._starting: set[str] = set()

    def start(self, release: pathlib.Path) -> None:
        self._states.mkdir()
        (self._states / "shop.sls").write_text(_STATE, encoding="utf-8")
        (self._master_dir / "pki/minions").mkdir(parents=True)
        settings = {"interface": branches.HEAD_OFFICE.address, "file_roots": {"base": [str(self._states)]}}
        self.central_pid = self._launch("master", branches.HEAD_OFFICE, settings)
        servers.until(
            lambda: observe.answers((branches.HEAD_OFFICE.address, PORTS[1])),
            "Salt did not start",
            branches.COMMAND_S,
        )
        for place in self._addresses:
            self._start_minion(place)
            self._await_minions(starting=os.cpu_count() or 1)
        self._await_minions(starting=0)
        pending = {place.name for place in self._addresses}

        def have_responded() -> bool:
            pending.difference_update(self._call(sorted(pending), 10 + len(pending), "test.ping"))
            return not pending

        servers.until(have_responded, "Salt's minions did not start", branches.COMMAND_S)
        self.upload(0, release)
        self.apply(branches.DesiredState(), only_first=False)

    def _await_minions(self, *, starting: int) -> None:
        """Wait until at most `starting` minions are not ready. Minions that all start together time out."""

        def are_few() -> bool:
            self._starting = {one for one in self._starting if _READY not in self._world.log(one).read_bytes()}
            return len(self._starting) <= starting

        servers.until(are_few, "Salt's minions did not start", branches.COMMAND_S / 5)

    def _start_minion(self, place: addresses.ServerAddress) -> None:
        root, pem = self._world.directory(place.name), serialization.Encoding.PEM
        (root / "pki").mkdir(parents=True)
        key = rsa.generate_private_key(65537, 2048)
        private = key.private_bytes(pem, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption())
        public = key.public_key().public_bytes(pem, serialization.PublicFormat.SubjectPublicKeyInfo)
        (root / "pki/minion.pem").write_bytes(private)
        (root / "pki/minion.pub").write_bytes(public)
        (self._master_dir / "pki/minions" / place.name).write_bytes(public)
        self._world.launch(place.name, list(branches.PROGRAM))
        settings = {
            "id": place.name,
            "master": branches.HEAD_OFFICE.address,
            "grains": {"shop": str(root), "program": self._world.helpers[-1].pid},
            "log_level": "info",
            "log_level_logfile": "warning",
            "auth_timeout": 120,
            "request_channel_timeout": 600,
            "return_retry_timer": 120,
            "return_retry_timer_max": 180,
        }
        self._launch("minion", place, settings)
        self._starting.add(place.name)

    def _launch(self, kind: str, place: addresses.ServerAddress, settings: Mapping[str, object]) -> int:
        root = self._world.directory(place.name)
        common = {
            "root_dir": str(root),
            "pki_dir": str(root / "pki"),
            "user": pwd.getpwuid(os.getuid()).pw_name,
            "enable_fqdns_grains": False,
        }
        (root / kind).write_text(json.dumps({**common, **settings}), encoding="utf-8")
        self._world.launch(place.name, [str(self._commands / f"salt-{kind}"), "--config-dir", str(root)])
        return self._world.helpers[-1].pid

    def upload(self, version: int, release: pathlib.Path) -> None:
        shutil.copyfile(release, self._states / f"shop-{version}.bin")

    def apply(self, wanted: branches.DesiredState, *, only_first: bool) -> None:
        names = [place.name for place in self._addresses[: 1 if only_first else None]]
        values = {**msgspec.structs.asdict(wanted), "first": names[0]}
        (self._states / "wanted.json").write_text(json.dumps(values), encoding="utf-8")
        if missing := set(names) - self._call(names, branches.COMMAND_S - 60, "state.apply", "shop"):
            raise observe.UnseenError(f"Salt's state failed on {len(missing)} of {len(names)} minions")

    def _call(self, minions: list[str], timeout_s: float, *words: str) -> set[str]:
        """Run a function on some minions, and return those on which it has succeeded."""
        options = (
            "--config-dir",
            str(self._master_dir),
            "--timeout",
            f"{timeout_s:.0f}",
            "--static",
            "--out",
            "json",
        )
        argv = [str(self._commands / "salt"), *options, "--list", ",".join(minions), *words]
        try:
            ran = subprocess.run(
                argv, capture_output=True, check=False, timeout=branches.COMMAND_S, cwd=self._world.root
            )
            results = json.loads(ran.stdout)
        except subprocess.TimeoutExpired, ValueError:
            return set()
        return {
            minion
            for minion, result in results.items()
            if result is True or (isinstance(result, dict) and all(state["result"] for state in result.values()))
        }

    def files(self, branch: addresses.ServerAddress) -> tuple[pathlib.Path, pathlib.Path]:
        root = self._world.directory(branch.name)
        return root / branches.SETTINGS_FILE, root / branches.RELEASE_FILE
