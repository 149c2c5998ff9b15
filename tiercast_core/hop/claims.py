"""Builds the claim with which a process tells its parent on which machine it runs."""

import pathlib

from tiercast_core import names
from tiercast_core.host import machine_record
from tiercast_core.propagation.protocol import messages


def from_record(record: machine_record.Record) -> messages.Claim:
    """Return the claim of this machine, whose record is given."""
    on_probation = record.probation_s > 0
    return messages.Claim(
        record.machine, machine_record.short_boot_id(), record.moves, on_probation, machine_record.label()
    )


def read(root: pathlib.Path, server_id: names.ServerId) -> messages.Claim:
    """Return the claim of the server in the directory `root`."""
    return from_record(machine_record.current(root, server_id))
