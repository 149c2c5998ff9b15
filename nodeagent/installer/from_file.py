"""The program of a file from `tiercast token create --install --file`. The file is a zip application that contains a
release and the identity of one server.
"""

from __future__ import annotations

import importlib
import json
import sys
import zipfile
import zlib

IDENTITY = "identity"


def main() -> None:
    install = importlib.import_module("install")
    with install.reporting(), zipfile.ZipFile(sys.argv[0]) as archive:
        try:
            index = archive.read(install.INDEX)
            release = json.loads(index)
            options = install.parse(release, sys.argv[1:])
            install.repeat_with_sudo(options, sys.argv)
            install.install_once(index, install.opened(release, archive.open), options)
            if IDENTITY in archive.namelist():
                install.adopt(options, archive.read(IDENTITY))
        except (zipfile.BadZipFile, zlib.error) as error:
            raise install.InstallError(f"{sys.argv[0]} is damaged; copy it again") from error
        install.start(options)
        install.say(f"next       delete {sys.argv[0]}, because it may contain the server's private key")


if __name__ == "__main__":
    main()
