"""The package refuses to be installed beside nodes that are too old for a rolling upgrade."""

import os
import subprocess
from pathlib import Path

import pytest

from pyswarm.deploy.package.shell_scripts import script, write_program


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
    (tmp_path / "node.json").touch()
    listing = "".join(f"echo {node}\n" for node in nodes) or "exit 1\n"
    write_program(tmp_path / "pyswarm", f"#!/bin/sh\n{listing}")
    preinst = script("preinst").replace("state=/var/lib/pyswarm", f"state={tmp_path}")

    environment = {"PATH": f"{tmp_path}:{os.defpath}"}
    done = subprocess.run(
        ["sh", "-c", preinst, "preinst", "upgrade"], env=environment, capture_output=True, text=True, check=False
    )
    assert (done.returncode != 0, "Upgrade cold: stop pyswarmd" in done.stderr) == (is_refused, is_refused)
