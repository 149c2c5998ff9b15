"""The program that the drill releases. It records each of its starts, and tells every caller what it runs.

While the file `JOURNAL.hang` exists, the program crashes at its next request, and then hangs before it opens its port.
"""

import os
import pathlib
import socket
import sys
import time

PORT = 9000
START_S = 2.0


def main():
    release = pathlib.Path(__file__).with_name("RELEASE").read_text(encoding="utf-8")
    content = f"{release} {os.environ['PASSWORD']}\n"
    with pathlib.Path(os.environ["JOURNAL"]).open("a", encoding="utf-8") as journal:
        journal.write(f"{time.monotonic()} {content}")
    if release.endswith("-broken"):
        return 1
    time.sleep(START_S)
    while pathlib.Path(f"{os.environ['JOURNAL']}.hang").exists():
        time.sleep(0.5)
    with socket.create_server(("", PORT)) as listener:
        while True:
            with listener.accept()[0] as connection:
                if pathlib.Path(f"{os.environ['JOURNAL']}.hang").exists():
                    return 1
                try:
                    connection.sendall(content.encode())
                except OSError:
                    continue


if __name__ == "__main__":
    sys.exit(main())
