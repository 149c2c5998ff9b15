"""A tiny shop for the example `chain`. It counts its visitors in Redis, and needs only the standard library."""

import http.server
import os
import socket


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


class Shop(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        try:
            page = f"Visitor {redis(['INCR', 'visitors'])} pays {os.environ['TAX']}% tax\n"
        except OSError as error:
            self.send_error(503, explain=str(error))
            return
        self.send_response(200)
        self.end_headers()
        self.wfile.write(page.encode())


if __name__ == "__main__":
    http.server.ThreadingHTTPServer((os.environ["BIND"], 8000), Shop).serve_forever()
