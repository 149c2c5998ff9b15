"""The operator takes backups, loses the head office's server, and restores it on a new machine."""

import pathlib
import re

from tests.simulation.chain import document, registry
from tests.simulation.chain.actions import keys, public_addresses
from tests.simulation.linux.kernel import KERNEL

PASSPHRASE = {"given": "words for the archive\n"}
FROM_STDIN = ("--passphrase-file", "-")
RECONNECT_S = 40.0


@registry.at_founding
@registry.action(weight=1)
def back_up(world):
    archive = f"hq-{len(world.notes.setdefault('backups', []))}.tcb"
    if world.tiercast("backup", "create", "-o", archive, *FROM_STDIN, **PASSPHRASE).status == 0:
        world.notes["backups"].append(archive)
        for freeze in world.records.freezes:
            freeze.is_backed_up = freeze.lost_at > KERNEL.now


@registry.action(
    weight=5,
    part=registry.FAULT,
    often=lambda draw: float(registry.has_changed(draw.world)),
    needs=lambda draw: draw.chain.coordinators == 1,
    place=("same", "elsewhere"),
    listen=("20s", "2s"),
    mishap=("", "", "", "passphrase", "truncated", "power"),
    decision=("adopt", "adopt", "overwrite"),
)
def restore(world, place, listen, mishap, decision):
    """The head office can only move if it has a public name."""
    old, archive = world.servers["hq1"], world.notes["backups"][-1]
    old.scrap()
    world.disturb("wipe", old)
    for freeze in (one for one in world.records.freezes if not one.is_backed_up):
        freeze.lost_at = min(freeze.lost_at, KERNEL.now)
    has_returned = world.disturb("power", old, 1000)
    new = world.add_machine("hq1", "hq", old.machine.addresses[0])
    public_addresses.connect(world, new, is_elsewhere=place == "elsewhere")
    if mishap:
        _fail_to_restore(world, new, archive, mishap)
    words = ("server", "restore", archive, *FROM_STDIN, "--listen", listen, "--yes")
    address = new.machine.addresses[0]
    moved = document.edited(world.document, lambda one: one["servers"]["hq1"]["interfaces"].update(lan=address))
    summary = world.request("restore", words, moved, run=new.tiercast, must=True, **PASSPHRASE).output
    for request in world.records.accepted() if "the recovery makes it permanent" in summary else ():
        request.confirmed_at = min(request.confirmed_at, KERNEL.now)
    world.tiercast("context", "servers", f"https://{address}:8443", must=True)
    world.notes.pop("revisions", None)
    world.notes[keys.KEY] = None  # the key-value store returns to its state in the backup
    new.enable()
    has_returned()
    world.await_coordinator()
    back_up(world)
    world.at_end(lambda: _repair_losses(world, decision))


@registry.action(weight=0)
def adopt(world):
    world.request("rollback", ("recovery", "adopt", "--yes"), must=True)


@registry.action(weight=0)
def overwrite(world):
    world.request("rollback", ("recovery", "overwrite", "--yes"), must=True)


def repair_again(world):
    """The last abort may have undone an adoption or the replacement of a lost secret, which `status` then asks for
    again.
    """
    if world.notes.get("adopted") and world.tiercast("status", "-o", "json").json().get("newer_sites"):
        world.request("rollback", ("recovery", "overwrite", "--yes"), must=True)
    if any(one.kind == "restore" for one in world.records.requests):
        _replace_lost_secrets(world)


def repair_after_adoption(world):
    """The status lists the lost secrets of an adopted revision only when that revision has become active."""
    if world.notes.get("adopted") and world.tiercast("status", "-o", "json").json()["lost_secrets"]:
        _replace_lost_secrets(world)


@registry.action(weight=0)
def plan_with_former_address(world):
    """The operator has not corrected the head office's address in the file."""
    old = document.edited(world.document, lambda one: one["servers"]["hq1"]["interfaces"].update(lan="10.0.0.11"))
    world.write(old, "old.json")
    result = world.tiercast("plan", "old.json", "--window", "22:00-05:00")
    assert "the address in your file is outdated" in result.output + result.errors, result
    result = world.tiercast("plan", "old.json")
    assert "which its machine does not have" in result.output + result.errors, result
    result = world.tiercast("apply", "old.json", "--yes", "--replace", "--now")
    assert (result.status, "which its machine does not have" in result.errors) == (4, True), result


def _fail_to_restore(world, new, archive, mishap):
    """Make a first attempt that fails. It must leave nothing in the way of the next attempt."""
    if mishap == "power":
        words = ("server", "restore", archive, *FROM_STDIN, "--dir", new.directory, "--yes")
        attempt = world.start(words, new.machine, given=PASSPHRASE["given"].encode())
        world.wait(0.001)
        assert attempt.is_alive, attempt.streams.errors
        new.power_off()
        new.power_on()
        return
    given, status = "other words for the archive\n", 9
    if mishap == "truncated":
        pathlib.Path("part.tcb").write_bytes(pathlib.Path(archive).read_bytes()[:-1])
        archive, given, status = "part.tcb", PASSPHRASE["given"], 10
    result = new.tiercast("server", "restore", archive, *FROM_STDIN, "--yes", given=given)
    assert (result.status, new.directory.exists()) == (status, False), result


def _repair_losses(world, decision):
    """Do what "After the restore" in the manual says."""
    world.wait_for(RECONNECT_S, lambda: _have_all_connected(world), pause_s=4.0)
    if world.tiercast("status", "-o", "json").json().get("newer_sites"):
        words = ("recovery", decision, "--yes")
        world.notes["adopted"] = world.notes.get("adopted") or decision == "adopt"
        if "`tiercast rollout abort`" in world.request("rollback", words).errors:
            world.request("abort", ("rollout", "abort"))
            world.request("rollback", words)
    lacking = re.findall(r"shop/(\d+)", world.tiercast("status").output)
    for version in sorted({world.document["variables"]["version"], *lacking}):
        world.upload(int(version))
    _replace_lost_secrets(world)


def _replace_lost_secrets(world):
    for name in list(world.secrets):
        if (
            name in world.tiercast("status", "-o", "json").json()["lost_secrets"]
            or world.tiercast("secret", "get", name).status
        ):
            words = ("secret", "put", name, "--yes", "--wait", "none", "--replace", "--now")
            world.request("rotate", words, secrets={name: world.number}, given=f"password {world.number}")


def _have_all_connected(world):
    rows = world.tiercast("servers", "-o", "json")
    return rows.status == 0 and all(row["linked"] or row["sync"] in {"parked", "expelled"} for row in rows.json())
