"""The awkward application: a site that behaves as real ones do, for tests that a polite program would pass too easily.

Its `web` has no health check, and no published port behind its nginx `proxy`. It needs ten seconds to start, exits if
`db` is unreachable then, starts as root and drops privileges, and writes a SQLite database beside its settings. Its
table is created by the step `migrate`, and `nightly` is a scheduled job. All services run one image, `IMAGE`.
As under Compose, a folder that is mounted at `SETTINGS` must be writable for the user `USER_ID` of debian_image.py.
"""

from dataclasses import replace
from pathlib import Path
from typing import Any

from lib.applications.postgres import DATA, POSTGRES
from lib.routes.route_lab import ECHO

PORT = 8000
SETTINGS = "/etc/shop"
PROGRAM = (ECHO.command[0], "-S", "/shop.py")

_PROXY_SCRIPT = f"""#!/bin/sh
cat > /tmp/nginx.conf <<END
pid /tmp/nginx.pid;
${{WORKER_USER:+user $WORKER_USER;}}
events {{}}
http {{
    access_log off;
    resolver 127.0.0.11 valid=1s ipv6=off;
    proxy_connect_timeout 2s;
    server {{
        listen $LISTEN;
        set \\$web web;
        location / {{ proxy_pass http://\\$web:{PORT}; }}
    }}
}}
END
exec /usr/sbin/nginx -e stderr -c /tmp/nginx.conf -g 'daemon off;'
"""

IMAGE = replace(
    POSTGRES,
    packages=(*POSTGRES.packages, *ECHO.packages, ECHO.packages[1].replace("minimal", "stdlib"), "nginx"),
    exclude=(*POSTGRES.exclude, *ECHO.exclude),
    files=(
        *POSTGRES.files,
        (PROGRAM[-1], Path(__file__).with_name("awkward_program.py").read_text()),
        ("/proxy.sh", _PROXY_SCRIPT),
        (f"{SETTINGS}/settings.ini", "[shop]\n"),
    ),
    directories=(*POSTGRES.directories, "/var/lib/nginx", SETTINGS),
)


def awkward_stack(image: str, *, key_file: Path, ports: list[Any], version: str = "v1") -> dict[str, Any]:
    """Return a Compose file for `up` or `stack deploy`, to change as needed. `ports` are those of the proxy."""
    services = {
        "db": {"image": image, "volumes": [f"data:{DATA}"]},
        "migrate": {"image": image, "entrypoint": [*PROGRAM, "migrate"], "depends_on": ["db"]},
        "web": {
            "image": image,
            "entrypoint": [*PROGRAM, "web"],
            "user": "0",
            "environment": {"VERSION": version},
            "secrets": ["key"],
            "depends_on": {"migrate": {"condition": "service_completed_successfully"}},
        },
        "proxy": {"image": image, "entrypoint": ["/proxy.sh"], "environment": {"LISTEN": str(PORT)}, "ports": ports},
        "nightly": {
            "image": image,
            "entrypoint": [*PROGRAM, "nightly"],
            "deploy": {"mode": "replicated-job", "schedule": {"cron": "30 3 * * *"}},
        },
    }
    return {"services": services, "volumes": {"data": {}}, "secrets": {"key": {"file": str(key_file)}}}
