"""The program of the awkward application (awkward_app.py). It runs in a container: `web`, `migrate` or `nightly`.

As `web`, `POST /ROW` stores a row in PostgreSQL, `GET /rows` lists them, and `GET /` names this version.
`GET /starts` lists the versions that have started, from the database beside the settings, and then the settings.
"""

import os
import signal
import sqlite3
import subprocess
import sys
import time
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

SETTINGS = Path("/etc/shop")
USER_ID = 999
IMPORT_SECONDS = 10
WORKER_BOOT_SECONDS = 2
"""Like gunicorn, the server listens for a moment before it has loaded all code and takes requests."""
MIGRATION_WAIT_SECONDS = 120


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if self.path == "/rows":
            self._query("select id from orders")
        elif self.path == "/starts":
            with closing(sqlite3.connect(SETTINGS / "sessions.db")) as sessions:
                versions = [version for (version,) in sessions.execute("select version from starts")]
            self._respond(200, " ".join((*versions, (SETTINGS / "settings.ini").read_text())).encode())
        else:
            self._respond(200, f"{os.environ['VERSION']} {Path('/run/secrets/key').read_text()}".encode())

    def do_POST(self) -> None:
        self._query(f"insert into orders values ({int(self.path[1:])})")

    def log_message(self, *_: object) -> None:
        """Keep the task's log for errors."""

    def _query(self, statement: str) -> None:
        done = psql(statement)
        self._respond(500 if done.returncode else 200, done.stdout + done.stderr)

    def _respond(self, status: int, body: bytes) -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def web() -> None:
    """`FAULT` is `import` to crash before it listens, or `worker` to crash just after that."""
    os.setgid(USER_ID)
    os.setuid(USER_ID)
    with closing(sqlite3.connect(SETTINGS / "sessions.db", isolation_level=None)) as sessions:
        sessions.execute("create table if not exists starts (version text)")
        sessions.execute("insert into starts values (?)", (os.environ["VERSION"],))
    time.sleep(IMPORT_SECONDS)
    if os.environ.get("FAULT") == "import":
        sys.exit("ModuleNotFoundError: No module named 'shop.veiws'")
    if (done := psql("select 1")).returncode:
        sys.exit(done.stderr.decode())
    server = ThreadingHTTPServer(("", 8000), Handler)
    time.sleep(WORKER_BOOT_SECONDS)
    if os.environ.get("FAULT") == "worker":
        sys.exit("Worker failed to boot.")
    server.serve_forever()


def migrate() -> None:
    deadline = time.monotonic() + MIGRATION_WAIT_SECONDS
    while (done := psql("create table if not exists orders (id int primary key)")).returncode:
        if time.monotonic() > deadline:
            sys.exit(done.stderr.decode())
        time.sleep(0.5)


def nightly() -> None:
    sys.exit(psql("vacuum orders").returncode)


def psql(statement: str) -> subprocess.CompletedProcess[bytes]:
    server = "host=db user=postgres connect_timeout=2 tcp_user_timeout=2000"
    return subprocess.run(["psql", "-XAtq", server, "-c", statement], capture_output=True, check=False)


if __name__ == "__main__":
    # Like many programs, it exits with 0 on its stop signal. An interrupted migration must not seem complete.
    signal.signal(signal.SIGINT, lambda *_: sys.exit(0 if sys.argv[1] == "web" else 1))
    {"web": web, "migrate": migrate, "nightly": nightly}[sys.argv[1]]()
