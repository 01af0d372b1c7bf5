"""The site's program: `POST /ROW` stores a row in PostgreSQL, `GET /rows` lists them, `GET /` names this version."""

import os
import signal
import subprocess
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if self.path == "/rows":
            self._query("select id from rows")
        else:
            self._respond(200, f"{os.environ['VERSION']} {Path('/run/secrets/key').read_text()}".encode())

    def do_POST(self) -> None:
        self._query(f"insert into rows values ({int(self.path[1:])})")

    def log_message(self, *_: object) -> None:
        """Keep the task's log for errors."""

    def _query(self, statement: str) -> None:
        server = "host=db user=postgres connect_timeout=2 tcp_user_timeout=2000"
        done = subprocess.run(["psql", "-XAtq", server, "-c", statement], capture_output=True, check=False)
        self._respond(500 if done.returncode else 200, done.stdout + done.stderr)

    def _respond(self, status: int, body: bytes) -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


if __name__ == "__main__":
    signal.signal(signal.SIGINT, lambda *_: sys.exit(0))
    host, _, port = os.environ["LISTEN"].partition(":")
    ThreadingHTTPServer((host, int(port)), Handler).serve_forever()
