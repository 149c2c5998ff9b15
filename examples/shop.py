"""A tiny shop for the example `chain`. It counts its visitors in Redis, sends its receipts to the head office, and
needs only the standard library.
"""

import http.server
import json
import os
import socket
from collections.abc import Callable


def redis(*commands: list[str]) -> str:
    """Send commands to the branch's database, and return the last response."""
    with (
        socket.create_connection((os.environ["DB"], 6379), timeout=5) as link,
        link.makefile("rwb") as stream,
    ):
        for words in (["AUTH", os.environ["DB_PASSWORD"]], *commands):
            parts = "".join(f"${len(word.encode())}\r\n{word}\r\n" for word in words)
            stream.write(f"*{len(words)}\r\n{parts}".encode())
            stream.flush()
            response = stream.readline().decode().strip()
            if response[:1] in {"", "-"}:
                raise ConnectionError(response or "the database closed the connection")
    return response[1:]


def send(receipt: dict[str, str]) -> str:
    """Put a receipt into the server's outbox, and return its ID once the receipt is on disk."""
    request = {"write": "send", "key": "sales/", "value": json.dumps(receipt)}
    with socket.socket(socket.AF_UNIX) as link, link.makefile("rb") as responses:
        link.settimeout(30)
        link.connect(os.environ["TIERCAST_SOCKET"])
        link.sendall(json.dumps(request).encode() + b"\n")
        response = json.loads(responses.readline() or '{"error": "the server agent has stopped"}')
    if "error" in response:
        raise ConnectionError(response["error"])
    return str(response["id"])


class Shop(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.respond(lambda: f"Visitor {redis(['INCR', 'visitors'])} pays {os.environ['TAX']}% tax\n")

    def do_POST(self) -> None:
        self.respond(lambda: f"Receipt {send({'article': self.path[1:], 'tax': os.environ['TAX']})}\n")

    def respond(self, make_page: Callable[[], str]) -> None:
        try:
            page = make_page()
        except OSError as error:
            self.send_error(503, explain=str(error))
            return
        self.send_response(200)
        self.end_headers()
        self.wfile.write(page.encode())


if __name__ == "__main__":
    http.server.ThreadingHTTPServer((os.environ["BIND"], 8000), Shop).serve_forever()
