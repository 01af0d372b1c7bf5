"""The workload of the cloud machine tests: a web stack, and a newer package to upgrade to."""

import json
import re
import subprocess
import urllib.request
from contextlib import suppress
from pathlib import Path

from lib.cloud.fleet import Administrator, report_progress, until
from lib.installation.packages import BuiltPackages
from lib.runtime.own_node import IMAGE

PORT = 8080
_SERVE = "mkdir -p /www; echo $$NODE > /www/index.html; exec busybox httpd -f -p 80 -h /www"


def deploy_web(administrator: Administrator, manager: str, packages: BuiltPackages) -> None:
    """One task, on a worker. Its image comes from the manager: there is no registry."""
    web = {
        "image": IMAGE,
        "command": ["sh", "-c", _SERVE],
        "environment": {"NODE": "{{.Node.Hostname}}"},
        "ports": [f"{PORT}:80"],
        "stop_grace_period": "1s",
        "deploy": {"placement": {"constraints": ["node.role == worker"]}},
    }
    administrator.on(manager, "pyswarm", "image", "load", given=packages.image.read_bytes())
    administrator.on(manager, "pyswarm", "image", "push", "--cluster", IMAGE)
    stack = json.dumps({"services": {"web": web}}).encode()
    administrator.on(manager, "pyswarm", "stack", "deploy", "--detach", "-c", "-", "site", given=stack)


def answer(address: str, *, but: str = "") -> str:
    """Return the name of the node whose task answers at a machine's published port, once one does."""

    def probe() -> str:
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with suppress(OSError), direct.open(f"http://{address}:{PORT}/", timeout=10) as page:
            name = page.read().decode().strip()
            return "" if name == but else name
        return ""

    name = until(f"the stack answers at {address}", probe)
    report_progress(f"the stack answers at {address}, from {name}")
    return name


def later_deb(packages: BuiltPackages, folder: Path) -> tuple[Path, str]:
    """Return the same package as one of a later version, and that version."""
    root, version = folder / "deb", "99.0.0"
    subprocess.run(["dpkg-deb", "--raw-extract", packages.one("*.deb"), root], check=True)
    (version_file,) = root.glob("opt/pyswarm/lib/*/site-packages/pyswarm/proto/_version.py")
    version_file.write_text(f'BUILT = "{version}"\n')
    for compiled in version_file.parent.glob("__pycache__/_version.*"):
        compiled.unlink()
    control = root / "DEBIAN/control"
    control.write_text(re.sub("(?m)^Version: .*", f"Version: {version}", control.read_text()))
    file = folder / f"pyswarm_{version}.deb"
    subprocess.run(["dpkg-deb", "-Zzstd", "-z1", "--build", root, file], check=True, stdout=subprocess.DEVNULL)
    return file, version
