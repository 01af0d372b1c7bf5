"""PostgreSQL, MariaDB and SQLite behind the same three scripts, and a project that migrates and writes one of them.

`/serve` runs the server on `/data`, `/sql STATEMENT` asks the service `db`, and `/check` runs the database's own check.
MariaDB needs the install script's group `--projects`.
"""

import json
from dataclasses import replace

from lib.applications.application_images import mariadb
from lib.applications.postgres import POSTGRES
from lib.images.debian_image import ImageRecipe, debian_image, push_to_lab
from lib.projects.project_lab import Developer

_SQLITE_CGI = """#!/bin/sh
statement=$(head -c "$CONTENT_LENGTH")
answer=$(sqlite3 -cmd '.timeout 5000' /data/db "$statement") || { printf 'Status: 500\\r\\n\\r\\n'; exit; }
printf 'Content-Type: text/plain\\r\\n\\r\\n%s\\n' "$answer"
"""

_MARIADB_SERVER = """#!/bin/sh
set -e
mkdir -p /run/mysqld
chown mysql:mysql /data /run/mysqld
[ -d /data/mysql ] || mariadb-install-db --user=mysql --datadir=/data --skip-test-db --skip-name-resolve > /dev/null
echo "create database if not exists app;
grant all on app.* to app identified by 'app';" > /tmp/init.sql
exec mariadbd --user=mysql --datadir=/data --init-file=/tmp/init.sql --skip-name-resolve \\
  --innodb-log-file-size=8M --innodb-buffer-pool-size=32M --innodb-use-native-aio=0
"""


def _scripts(**lines: str) -> tuple[tuple[str, str], ...]:
    return tuple((f"/{name}", f"#!/bin/sh\n{line}\n") for name, line in lines.items())


def _recipe(engine: str) -> ImageRecipe:
    if engine == "postgres":
        scripts = _scripts(
            serve="exec /entry.sh",
            sql='PGCONNECT_TIMEOUT=2 exec psql -XAtq -h "${DB:-db}" -U postgres -c "$1"',
            check="exec pg_amcheck -h 127.0.0.1 -U postgres --install-missing --heapallindexed postgres",
        )
        return replace(POSTGRES, files=(*POSTGRES.files, *scripts))

    if engine == "mariadb":
        base = mariadb()
        scripts = _scripts(
            sql='exec mariadb --connect-timeout=2 --skip-ssl -h "${DB:-db}" -uapp -papp -NB app -e "$1"',
            check='DB=127.0.0.1 /sql "check table t extended" | grep "status.OK"',
        )
        files = (*base.files, ("/serve", _MARIADB_SERVER), *scripts)
        return replace(base, paths=(*base.paths, "/usr/bin/mariadb"), files=files, directories=("/data",), volumes=())

    scripts = _scripts(
        serve="sqlite3 /data/db 'pragma journal_mode=wal' || exit 1; trap exit TERM; httpd -f -h /www & wait",
        sql='exec timeout 10 wget -qO- --post-data "$1" "http://${DB:-db}/cgi-bin/sql"',
        check='test "$(sqlite3 -cmd ".timeout 5000" /data/db "pragma integrity_check")" = ok',
    )
    return ImageRecipe(
        packages=("sqlite3",), files=(("/www/cgi-bin/sql", _SQLITE_CGI), *scripts), directories=("/data",)
    )


class DatabaseProject:
    """`storage` is local, cluster or folder. The service `writer` adds rows, and logs those that were acknowledged."""

    CREATE = "create table if not exists t (id varchar(40) primary key, email varchar(40) default 'a@example.test')"
    DROP = "alter table t drop column email"

    def __init__(self, developer: Developer, engine: str, storage: str) -> None:
        self._developer = developer
        self._storage = storage
        self._image = push_to_lab(developer.cluster.lab, debian_image(_recipe(engine)), f"{engine}:points")

    def write(self, *, migration: str = CREATE, before_serving: str = "") -> None:
        """`before_serving` is a shell command, which makes another image of the server."""
        quick = {"deploy": {"update_config": {"monitor": "1s"}, "rollback_config": {"monitor": "1s"}}}
        probe = {"test": ["CMD", "env", "DB=127.0.0.1", "/sql", "select 1"], "interval": "1s", "start_period": "60s"}
        insert = "id=$$(cat /proc/sys/kernel/random/uuid); /sql \"insert into t (id) values ('$$id')\" && echo ok $$id"
        services = {
            "db": {
                "build": "server",
                "command": ["sh", "/start"],
                "healthcheck": probe,
                "volumes": ["./data:/data" if self._storage == "folder" else "data:/data"],
                **quick,
            },
            "migrate": {
                "image": self._image,
                "command": ["/sql", migration],
                "depends_on": {"db": {"condition": "service_healthy"}},
            },
            "writer": {
                "image": self._image,
                "command": ["sh", "-c", f"while :; do {insert}; sleep 0.05; done"],
                "healthcheck": {"test": ["CMD", "true"], "interval": "1s"},
                "stop_grace_period": "0s",
                "depends_on": {"migrate": {"condition": "service_completed_successfully"}},
                **quick,
            },
        }
        volumes = {"data": {"driver": "cluster"} if self._storage == "cluster" else {}}
        self._developer.write(
            {
                "compose.yaml": json.dumps({"services": services, "volumes": volumes}),
                "server/Dockerfile": f"FROM {self._image}\nCOPY start /\n",
                "server/start": f"{before_serving}\nexec /serve\n",
            }
        )

    def acknowledged(self) -> set[str]:
        logs = self._developer.cluster.pyswarm("service", "logs", "--raw", f"{self._developer.name}_writer")
        return {line.removeprefix("ok ").strip() for line in logs.splitlines() if line.startswith("ok ")}

    def wait_for_writes(self) -> set[str]:
        """Return the acknowledged rows, once there are some more."""
        goal = len(self.acknowledged()) + 5
        self._developer.cluster.until(lambda: len(self.acknowledged()) >= goal, "more acknowledged rows", 90)
        return self.acknowledged()

    def query(self, statement: str) -> set[str]:
        return set(self._in_server("env", "DB=127.0.0.1", "/sql", statement).split())

    def check(self) -> None:
        self._in_server("/check")

    def _in_server(self, *command: str) -> str:
        return self._developer.cluster.pyswarm("service", "exec", f"{self._developer.name}_db", *command)
