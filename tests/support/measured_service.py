"""A program that counts fifty requests a second, of which half fail while its rule is `bad`. It has the rule from a
variable, from a file or from the Python client, and appends each rule that it takes to the file `NAME.rules`.

    measured_service.py NAME PORT
"""

import dataclasses
import os
import pathlib
import socketserver
import sys
import threading
import time

NAME, PORT = sys.argv[1], int(sys.argv[2])
counts, rules = {200: 0, 500: 0}, []


@dataclasses.dataclass
class Model:
    rule: str


class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        path = self.rfile.readline().split()[1:2]
        while self.rfile.readline().strip():
            pass
        lines = [f'http_request_duration_seconds_count{{code="{code}"}} {count}' for code, count in counts.items()]
        page = "\n".join([*lines, "http_request_duration_seconds_sum 0"])
        self.wfile.write(f"HTTP/1.0 {200 if path == [b'/metrics'] else 404} \r\n\r\n{page}".encode())


def choose_source():
    if NAME == "client":
        import tiercast  # noqa: PLC0415 the other kinds run without site packages

        settings = tiercast.Client().settings("client/", Model, metrics=f"http://127.0.0.1:{PORT}")
        return lambda: settings.current.rule
    if NAME == "render":
        return lambda: "".join(path.read_text().strip() for path in pathlib.Path().glob("rule.conf"))
    return lambda: os.environ[f"{NAME.upper()}_RULE"]


def main():
    socketserver.TCPServer.allow_reuse_address = True
    server, read_rule = socketserver.TCPServer(("127.0.0.1", PORT), Handler), choose_source()
    threading.Thread(target=server.serve_forever, daemon=True).start()
    while True:
        if (rule := read_rule()) and [rule] != rules[-1:]:
            rules.append(rule)
            with pathlib.Path(f"{NAME}.rules").open("a") as file:
                file.write(f"{rule}\n")
        counts[200] += 1
        counts[500 if rule == "bad" else 200] += 1
        time.sleep(0.04)


if __name__ == "__main__":
    main()
