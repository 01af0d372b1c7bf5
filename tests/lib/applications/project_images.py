"""Base images for the example Compose projects: Debian's programs, started as the official images start them.

The servers start as root, take over their data directories and then drop their privileges, and they declare `VOLUME`s.
"""

from dataclasses import replace
from pathlib import Path

from lib.applications.postgres import BIN, POSTGRES
from lib.images.debian_image import ImageRecipe

_PYTHON = Path("/usr/bin/python3").resolve().name
_PGDATA = "/var/lib/postgresql/data"

_POSTGRES_ENTRYPOINT = """#!/bin/sh
set -e
if [ "$(id -u)" = 0 ]; then
  mkdir -p "$PGDATA" /var/run/postgresql
  chown -R postgres "$PGDATA" /var/run/postgresql
  chmod 700 "$PGDATA"
  exec /usr/bin/setpriv --reuid postgres --regid postgres --clear-groups "$0" "$@"
fi
if [ ! -s "$PGDATA/PG_VERSION" ]; then
  echo "$POSTGRES_PASSWORD" > /tmp/password
  initdb --no-sync --no-locale --auth=trust --username="$POSTGRES_USER" --pwfile=/tmp/password
  echo 'host all all all scram-sha-256' >> "$PGDATA/pg_hba.conf"
  pg_ctl --wait --options="-c listen_addresses=''" start
  createdb --username="$POSTGRES_USER" "$POSTGRES_DB"
  for script in /docker-entrypoint-initdb.d/*.sql; do
    psql --set=ON_ERROR_STOP=1 --username="$POSTGRES_USER" --file="$script" "$POSTGRES_DB"
  done
  pg_ctl --wait stop
fi
exec "$@"
"""

_REDIS_ENTRYPOINT = """#!/bin/sh
set -e
cd /data
if [ "$1" = redis-server ]; then
  chown -R redis .
  exec /usr/bin/setpriv --reuid redis --regid redis --clear-groups "$@" --protected-mode no
fi
exec "$@"
"""

_NGINX_CONF = """\
user nginx;
pid /tmp/nginx.pid;
error_log stderr;
events {}
http {
    access_log /dev/stdout;
    include /etc/nginx/conf.d/*.conf;
}
"""


def account_files(name: str, number: int) -> tuple[tuple[str, str], ...]:
    """Return the files that add a user to an image which starts as root."""
    return (
        ("/etc/passwd", f"root:x:0:0::/:/bin/sh\n{name}:x:{number}:{number}::/:/bin/sh\n"),
        ("/etc/group", f"root:x:0:\n{name}:x:{number}:\n"),
    )


BASE_IMAGES = {
    "nginx": ImageRecipe(
        packages=("nginx",),
        files=(*account_files("nginx", 101), ("/etc/nginx/nginx.conf", _NGINX_CONF)),
        directories=("/var/lib/nginx",),
        command=("nginx", "-g", "daemon off;"),
        stop_signal="SIGQUIT",
    ),
    "postgres": replace(
        POSTGRES,
        paths=("/usr/bin/setpriv",),
        files=(*account_files("postgres", 999), ("/entrypoint.sh", _POSTGRES_ENTRYPOINT)),
        user="",
        directories=(_PGDATA,),
        volumes=(_PGDATA,),
        entrypoint=("/entrypoint.sh",),
        command=("postgres", "-c", "listen_addresses=*", "-c", "jit=off"),
        env=(f"PATH={BIN}:/usr/bin:/bin", f"PGDATA={_PGDATA}", "TZ=UTC0"),
    ),
    "prometheus": ImageRecipe(
        packages=("prometheus",),
        exclude=("/usr/bin/promtool",),
        user="nobody",
        directories=("/prometheus",),
        volumes=("/prometheus",),
        entrypoint=("prometheus",),
        command=(),
    ),
    "python": ImageRecipe(
        packages=(
            *("python3-minimal", f"{_PYTHON}-minimal", f"lib{_PYTHON}-minimal", f"lib{_PYTHON}-stdlib"),
            *("python3-async-timeout", "python3-packaging", "python3-psycopg2", "python3-redis"),
        ),
        files=account_files("nobody", 65534),
        command=("python3",),
    ),
    "redis": ImageRecipe(
        packages=("redis-server", "redis-tools"),
        paths=("/usr/bin/setpriv",),
        files=(*account_files("redis", 999), ("/entrypoint.sh", _REDIS_ENTRYPOINT)),
        directories=("/data",),
        volumes=("/data",),
        entrypoint=("/entrypoint.sh",),
        command=("redis-server",),
    ),
    "redis-exporter": ImageRecipe(
        packages=("prometheus-redis-exporter",),
        user="exporter",
        entrypoint=("prometheus-redis-exporter",),
        command=(),
    ),
    "sqlite": ImageRecipe(packages=("sqlite3",)),
}
"""By repository name. Needs the install script's group `--projects`."""
