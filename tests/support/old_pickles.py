"""Writes a program that loads a pickle of 0.8.0, which had three names for the package of the client's classes."""

_PROGRAM = r"""
import pickle

error, item, version, backlog = pickle.loads(
    b"(cROOT.errors\nConflictError\n(Vtaken\ntR(dVmessage\nVtaken\nsVhint\nVretry\nsb"
    b"cROOT.apitypes.kv\nItem\ncROOT.names\nVersion\n(I1\nI2\ntRcROOT.support.backlog\nBacklog\n(I3\ntRt."
)

import tiercast

assert type(error) is tiercast.ConflictError and error.hint == "retry"
assert (item, str(version), backlog.entries) == (tiercast.Item, "r2", 3)
print("loaded")
"""


def program(package):
    return _PROGRAM.replace("ROOT", package)
