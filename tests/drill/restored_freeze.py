"""The head office is lost while a branch is frozen."""

import time

from tests.drill import promises, upkeep
from tests.drill.steps import step


def _calm_branches(chain):
    can_restore = "backup" in chain.notes and all(map(chain.is_calm, chain.branches))
    return [(name,) for name in chain.branches] if can_restore else []


@step(_calm_branches)
def restore_during_a_freeze(chain, name):
    """Freeze a branch after the last backup. Only the sites can tell the restored coordinator about the freeze."""
    chain.must("freeze", "--site", name, "--until", "1h", "-m", "drill")
    time.sleep(promises.NOTICE_S)
    upkeep.restore(chain)
    if chain.run("thaw", "--site", name).returncode:
        chain.record.violations.append(f"P11: the restore has ended the freeze of {name}")
