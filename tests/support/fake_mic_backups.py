"""Responses about backups and recoveries for `fake_mic`."""

from tiercast.api import backups, base
from tiercast_core import names

VERSION, WALL = names.Version(1, 42), 1_700_000_000.0

GOOD = {
    base.Verb.ADOPT: base.Applied(VERSION, "a" * 64, "r42-abc", unchanged=False, plan_text="~ role shop"),
    base.Verb.OVERWRITE: backups.Overwritten(VERSION, {"south": 44}),
    base.Verb.BACKUP_BEGIN: backups.Begun("b1", "acme", "c1", VERSION, WALL, {"identity/trust": b"t"}, 4, ()),
    base.Verb.BACKUP_READ: backups.Chunk(backups.READY, 4, b"data"),
    base.Verb.BACKUP_FINISH: backups.LastBackup(WALL, "ann", VERSION),
}
