"""The operator rotates the passwords of all branches at once, and lets the coordinator generate a secret."""

import json
import time

from tests.drill import chain as chains
from tests.drill import changes
from tests.drill.steps import always, step


@step(always)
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


@step(always)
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


PROGRAM = 'printf %s "$SAFE_PASSWORD" > "$0"; exec sleep infinity'


def _if_calm(chain):
    return [()] if all(map(chain.is_calm, chain.branches)) else []


@step(_if_calm)
def rotate_and_await_program(chain):
    """When `secret rotate --wait` succeeds, a program at the head office already runs with the new password."""
    file = chain.root / f"password-{time.monotonic_ns()}"
    chain.must("secret", "put", "safe/password", "--generate")
    program = chain.begin("kv", "exec", "safe/", "--secrets", "safe/", "--restart", "--", "sh", "-c", PROGRAM, file)
    try:
        chains.until(lambda: "current" in chain.run("secret", "status", "safe/").stdout and file.exists(), 60)
        done = chain.run("secret", "rotate", "safe/*", "--wait", "--timeout", "120s")
        if done.returncode or file.read_text(encoding="utf-8") != chain.must("secret", "get", "safe/password"):
            chain.record.violations.append(f"keys: `--wait` has ended without the new password: {done.stderr}")
    finally:
        program.terminate()
        program.wait()
