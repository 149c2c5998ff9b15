"""A fake machine with systemd, and a server on it."""

import pathlib

from nodeagent.main import install_service, systemd_unit
from tiercast.common import settings

CALLED = """#!/bin/sh
echo "$*" >> {log}
case "$1" in
  --version) echo "systemd 255 (255.4)";;
  is-active) cat {active};;
  is-system-running) cat {active};;
  restart) test ! -e {broken} || {{ echo "Job failed." >&2; exit 1; }};;
esac
"""


class World:
    """A machine with systemd, and a server on it."""

    def __init__(self, root: pathlib.Path) -> None:
        self.log, self.active, self.broken = root / "log", root / "active", root / "broken"
        self.active.write_text("inactive", encoding="utf-8")
        script = root / "systemctl"
        script.write_text(CALLED.format(log=self.log, active=self.active, broken=self.broken), encoding="utf-8")
        script.chmod(0o755)
        booted, units, shipped = root / "booted", root / "units", root / "shipped"
        for folder in (booted, units, shipped, root / "c1" / "identity"):
            folder.mkdir(parents=True)
        self.machine = install_service.Systemd(booted, units, (shipped,), str(script))
        self.layout = settings.ServerDirectoryLayout(root / "c1")

    def install(self, unit: str = "tiercast", user: str | None = None, **more: bool) -> list[str]:
        wanted = install_service.InstallOptions(self.layout, systemd_unit.name(unit), **more)
        return list(install_service.install(self.machine, wanted, user))

    def uninstall(self, unit: str = "tiercast") -> list[str]:
        wanted = install_service.InstallOptions(self.layout, systemd_unit.name(unit))
        return list(install_service.uninstall(self.machine, wanted))

    def called(self) -> list[str]:
        changes = ("daemon-reload", "enable", "disable", "restart", "stop")
        return [line for line in self.log.read_text(encoding="utf-8").splitlines() if line.startswith(changes)]
