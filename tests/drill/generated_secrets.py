"""The operator rotates the passwords of all branches at once, and lets the coordinator generate a secret."""

import json
import time

from tests.drill import changes
from tests.drill.steps import step


def _if_offered(chain):
    return [()] if chain.offers("secret rotate", "PATTERN") else []


@step(_if_offered)
def rotate_all(chain):
    began = time.monotonic()
    with changes.requested(chain) as result:
        chain.record.lift_keep(chain.branches)
        result(chain.run("secret", "rotate", "db/*", "--timeout", "15s"))
        listed = json.loads(chain.must("secret", "list", "db/", "-o", "json"))["secrets"]
        for row in listed:
            name = row["name"].removeprefix("db/")
            if name in chain.branches and row["kept"]:
                password = chain.must("secret", "get", row["name"], "--version", max(row["kept"]))
                chain.branches[name].password = password
                chain.record.sites[name].passwords.append((began, password))


@step(_if_offered)
def generate_secret(chain):
    """For one revision, the job of each branch uses a secret that nobody has set."""
    name = f"report-{time.monotonic_ns()}"
    with changes.requested(chain) as result:
        changes.plain(chain)
        chain.job_secrets = {"token": {"from": f"{name}/{{site}}", "generate": True}}
        result(done := chain.apply("--now"))
        chain.job_secrets = {}
    generated = chain.run("secret", "list", f"{name}/", "-o", "name").stdout.split()
    if done.returncode == 0 and len(generated) != len(chain.branches):
        chain.record.violations.append(f"P7: the apply has generated only the secrets {generated}")
