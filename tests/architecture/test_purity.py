"""Modules are as pure as their docstrings say. `make lint` runs this file too."""

from pathlib import Path

import pytest
from lib.source_checks.purity import Purity, declared_purity, violations
from lib.source_checks.source import modules

pytestmark = pytest.mark.long


def test_modules_are_as_pure_as_their_docstrings_say() -> None:
    errors = [error for module in modules() for error in violations(module)]
    assert not errors, "\n".join(["Move the I/O to the caller, or correct the docstring (CONTRIBUTING.md):", *errors])


@pytest.mark.parametrize("package", ["allocator", "operations", "orchestrator", "scheduler"])
def test_the_core_decisions_are_declared_pure(package: str) -> None:
    members = [module for module in modules() if module.startswith(f"pyswarm.manager.core.{package}.")]
    assert {declared_purity(module) for module in members} == {Purity.PURE}


@pytest.mark.parametrize(
    ("docstring", "code", "expected"),
    [
        ("Plan (pure).", "import os", "imports os"),
        ("Plan.\n\nPure: takes a snapshot.", "def plan():\n from time import time", "imports time"),
        ("Plan (pure).", "if TYPE_CHECKING:\n import grpc.aio", "imports grpc.aio"),
        ("Plan (pure).", "import pyswarm.manager.store.watch", "watch imports asyncio"),
        ("Plan (pure).", "datetime.now()", "calls datetime.now"),
        ("Plan (no I/O).", "from pyswarm.common import clock", "imports pyswarm.common.clock"),
        ("Plan (no I/O).", "import os\nos.path.exists(name)", "uses os.path.exists"),
        ("Plan (no I/O).", "import os as system", "uses os"),
        ("Plan. No I/O.", "from socket import socket", "uses socket.socket"),
        ("Plan. No I/O.", "open(name)", "calls open"),
        ("Plan (no I/O).", "import os, pyswarm.manager.store.watch\nos.O_RDWR", None),
        ("Run the pure deciders.\n\nplan.py decides (pure).", "import os", None),
    ],
)
def test_code_is_checked_against_its_docstring(
    docstring: str, code: str, expected: str | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "example.py"
    file.write_text(f'"""{docstring}"""\n{code}\n')
    monkeypatch.setitem(modules(), "pyswarm.example", file)
    errors = "\n".join(violations("pyswarm.example"))
    assert expected in errors if expected else not errors
