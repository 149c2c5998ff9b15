"""The web program and the job of `tiercast example workers`. It needs RQ.

`POST /SECONDS` orders a report that takes this long, and returns its ID. `GET /ID` returns its state or its result.
"""

import http.server
import os
import sys
import time

import redis
import rq

QUEUE = rq.Queue(connection=redis.Redis.from_url(os.environ["RQ_REDIS_URL"]), default_timeout=1500)


def build(seconds: int) -> str:
    """Build a report. A worker runs this function."""
    time.sleep(seconds)
    return f"built by worker {os.environ['WORKER']} of release {os.environ['RELEASE']}"


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        if self.path[1:].isdecimal():
            self._respond(QUEUE.enqueue("reports.build", int(self.path[1:])).id)
        else:
            self.send_error(400)

    def do_GET(self) -> None:
        if self.path == "/":
            self._respond(f"release {os.environ['RELEASE']}")
        elif job := QUEUE.fetch_job(self.path[1:]):
            self._respond(job.result or job.get_status())
        else:
            self.send_error(404)

    def _respond(self, text: str) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "text/plain")
        self.end_headers()
        self.wfile.write(text.encode())


if __name__ == "__main__":
    http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
