"""Stores numbered revisions in a configuration cache, with names that the previous release also has.

As a program, it answers each JSON line `[DIRECTORY, REVISION...]`: it opens that cache, prints its `summary`, and then
stores the revisions.
"""

import hashlib
import json
import random
import sys

from tiercast_core import names
from tiercast_core.hop import ledger
from tiercast_core.host import disk
from tiercast_core.propagation.protocol import objects
from tiercast_core.trust import signing

SIGNER = signing.Signer(names.ClusterId("c1"), b"\1" * 32)


def open_cache(directory):
    return ledger.ConfigCache(disk.DirectoryDisk(directory, ledger.OFTEN))


def document(revision, size_bytes=300):
    data = random.Random(revision).randbytes(size_bytes)
    return names.Digest(hashlib.sha256(data).hexdigest()), data


def store(cache, *revisions, size_bytes=300):
    for revision in revisions:
        body = document(revision, size_bytes)
        target = objects.Target(1, revision, objects.RevisionPointer(revision, body[0]), None, names.RolloutId("r"), 1)
        cache.store({"target": SIGNER.sign("target", objects.encode(target)), "record": b"%d" % revision}, body)


def summary(cache):
    """Return the revision from which a server would start, or None, and the files that are reported as damaged."""
    contents = cache.load()
    if "target" not in contents.objects:
        return [None, list(contents.damaged)]
    active = objects.decode_target(signing.decode_envelope(contents.objects["target"]).payload).active
    assert hashlib.sha256(cache.body(active.digest)).hexdigest() == active.digest
    assert int(contents.objects["record"]) == contents.accepted.revision
    return [contents.accepted.revision, list(contents.damaged)]


if __name__ == "__main__":
    for line in sys.stdin:
        directory, *numbers = json.loads(line)
        opened = open_cache(directory)
        before = summary(opened)
        store(opened, *numbers)
        print(json.dumps(before), flush=True)
