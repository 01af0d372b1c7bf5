"""pyswarmd serves a CLI without root the state files that it needs, and no others."""

from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from pyswarm.common.daemon.supervisor_client import call_supervisor
from pyswarm.proto.errors import PermissionDenied
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.supervisor.membership import Membership
from pyswarm.worker.supervisor.server import SupervisorServer


async def test_the_root_certificate_is_served_but_not_the_key_beside_it() -> None:
    async def read(name: str) -> str | None:
        request = {"op": "read-file", "path": f"var/lib/pyswarm/{name}"}
        return (await call_supervisor(paths, request, timeout_seconds=10))["content"]

    with TemporaryDirectory() as root:
        paths = NodePaths(Path(root))
        paths.certificates.mkdir(parents=True)
        for name in ("root-ca.crt", "node.key"):
            (paths.certificates / name).write_text(name)
        server = SupervisorServer(paths, Membership(paths))
        await server.start()
        try:
            assert await read("certificates/root-ca.crt") == "root-ca.crt"
            assert await read("node.json") is None
            for name in ("certificates/node.key", "certificates/root-ca.crt/../node.key"):
                with pytest.raises(PermissionDenied):
                    await read(name)
        finally:
            await server.close()
