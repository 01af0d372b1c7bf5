"""The package refuses to be installed beside nodes that are too old for a rolling upgrade."""

import json
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from socketserver import StreamRequestHandler, UnixStreamServer

import pytest
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.deploy.package.shell_scripts import script


@pytest.mark.parametrize(
    ("nodes", "is_refused"),
    [
        pytest.param(["Ready 0.6.0.dev1+g1", "Ready 0.6.0.dev1+g1"], True, id="an old cluster runs"),
        pytest.param(["Ready 0.7.0", "Ready 0.3.0"], True, id="an old worker remains"),
        pytest.param(["Ready 0.7.0.dev1+g1", "Ready 0.10.0"], False, id="rolling"),
        pytest.param([], False, id="the managers are stopped"),
        pytest.param(["Ready 0.8.0", "Down 0.3.0"], False, id="a worker that missed the cold upgrade"),
        pytest.param(["Ready 0.3.0"], False, id="a single node"),
    ],
)
def test_the_first_script_asks_the_installed_release(nodes: list[str], is_refused: bool, tmp_path: Path) -> None:
    preinst = script("preinst", home=Path(sys.prefix)).replace("=/run/pyswarm/", f"={tmp_path}/")
    with docker_api(tmp_path / "docker.sock", nodes):
        done = subprocess.run(["sh", "-c", preinst, "preinst", "upgrade"], capture_output=True, text=True, check=False)
    assert (done.returncode != 0, "Upgrade cold: stop pyswarmd" in done.stderr) == (is_refused, is_refused)


def test_a_machine_whose_daemons_are_stopped_is_not_refused(tmp_path: Path) -> None:
    preinst = script("preinst", home=Path(sys.prefix)).replace("=/run/pyswarm/", f"={tmp_path}/")
    assert subprocess.check_output(["sh", "-c", preinst, "preinst", "upgrade"], stderr=subprocess.STDOUT) == b""


@contextmanager
def docker_api(socket: Path, nodes: list[str]) -> Iterator[None]:
    """Answer one request with these nodes; without any, with an error."""
    listing = [
        {"Status": {"State": state.lower()}, "Description": {"Engine": {"EngineVersion": version}}}
        for state, version in map(str.split, nodes)
    ]

    class Handler(StreamRequestHandler):
        def handle(self) -> None:
            while self.rfile.readline().strip():
                pass
            self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n" + json.dumps(listing or {"message": "no manager"}).encode())

    with UnixStreamServer(str(socket), Handler) as server, ThreadPoolExecutor() as pool:
        server.timeout = TIMEOUT_SECONDS
        pool.submit(server.handle_request)
        yield
