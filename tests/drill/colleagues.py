"""A second administrator works with a copy of the document that lacks the operator's last release."""

import shutil

from tests.drill import changes
from tests.drill.steps import branches, step


@step(branches)
def apply_outdated_copy(chain, name):
    """The colleague's apply must be rejected. The step records nothing that would excuse a return of the shops."""
    if chain.run("plan", "chain.json", "--detailed-exitcode").returncode:
        return
    shutil.copy(chain.root / "chain.json", chain.root / "outdated.json")
    changes.urgent_release(chain, name)
    chain.run("admin", "add", "colleague", "--role", "administrator", "--no-password")  # it may exist already
    token = chain.run("admin", "token", "create", "colleague", "-o", "name").stdout.strip()
    if token and "warning undoes:" in chain.run("plan", "outdated.json").stdout:
        done = chain.run("apply", "outdated.json", "--yes", "--urgent", "--wait", "none", token=token)
        if done.returncode == 0:
            chain.record.violations.append(f"an outdated file has undone the release of {name}: {done.stderr}")
