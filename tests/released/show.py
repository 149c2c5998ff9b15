"""Prints a record of a release as JSON. Without a record's name, the command lists the release's records."""

import argparse
import signal

from tests.released import records, releases


def main() -> None:
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # a pager may stop reading
    by_version = {release.version: release for release in releases.ALL}
    parser = argparse.ArgumentParser(prog="python -m tests.released.show", description=__doc__)
    parser.add_argument("version", choices=by_version)
    parser.add_argument("record", nargs="?")
    arguments = parser.parse_args()
    release = by_version[arguments.version]
    names = release.record_names()
    if arguments.record is None:
        print(*names, sep="\n")
    elif arguments.record in names:
        print(records.read(release.record_path(arguments.record)), end="")
    else:
        parser.error(f"{release} has no record {arguments.record!r} (choose from {', '.join(names)})")


if __name__ == "__main__":
    main()
