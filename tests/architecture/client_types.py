"""Type-check the CLI, and all that it imports, for macOS and Windows, and the agent's core for Windows.

`make lint` runs it.

python tests/architecture/client_types.py
"""

import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

NODE_ONLY = (
    "cli.client.builds.ssh_agent",
    "cli.client.tasks.terminal",
    "cli.commands.containers.stats",
    "cli.doctor.*",
    "cli.library.images.build_output",
    "common.bytecode_owner",
    "common.clients.container_lookup",
    "common.daemon.*",
    "common.libc",
    "common.node.addresses",
    "common.node.probes.capacity",
    "common.node.probes.full_disk",
    "common.node.lock_file",
    "common.node.probes.resource_probes",
    "common.procfs",
    "deploy.lab.*",
    "proto.v1.*",
    "worker.kernel.*",
)
"""Modules whose Linux-only functions are called only on a native Linux node, and generated code."""

PYWIN32_MODULES = "pywintypes,servicemanager,win32api,win32file,win32security,win32service,winerror"


def main() -> int:
    # Not strict: the run for Linux checks the rest, and this one looks for names that a platform lacks.
    settings = "[mypy]\nmypy_path = build/tree\nexplicit_package_bases = True\npython_version = 3.11\n"
    settings += f"[mypy-{PYWIN32_MODULES}]\nignore_missing_imports = True\n"
    with tempfile.NamedTemporaryFile("w", suffix=".ini") as config:
        config.write(settings + "".join(f"[mypy-pyswarm.{module}]\nignore_errors = True\n" for module in NODE_ONLY))
        config.flush()
        command = [sys.executable, "-m", "mypy", "--config-file", config.name, "--package", "pyswarm.cli"]
        runs = [
            subprocess.Popen([*command, *more, "--platform", name, "--cache-dir", f".mypy_cache/{name}"], cwd=ROOT)
            for name, more in (("darwin", []), ("win32", [f"--package={each}" for each in _agent_core()]))
        ]
        return max(abs(run.wait()) for run in runs)


def _agent_core() -> list[str]:
    contracts = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
    core = next(each["source_modules"] for each in contracts if each["name"].startswith("The agent's core"))
    return [*core, "pyswarm.worker.docker.windows"]


if __name__ == "__main__":
    sys.exit(main())
