"""The lab's image registry: CNCF Distribution, on the lab's gateway address."""

import shutil
import subprocess
from pathlib import Path

from pyswarm.common.interpreter import python_command
from pyswarm.common.values.system_packages import install_advice
from pyswarm.deploy.lab.process import ProcessHandle, killed_on_failure, start_daemon
from pyswarm.deploy.lab.startup_wait import wait_for_start
from pyswarm.deploy.lab.switch import Switch
from pyswarm.deploy.lab.topology import REGISTRY_PORT

_CONFIG = """\
version: 0.1
log: {{level: warn}}
storage:
  filesystem: {{rootdirectory: {storage}}}
  delete: {{enabled: true}}
http:
  addr: {address}:{port}
"""


def start_registry(directory: Path, switch: Switch, address: str = "0.0.0.0") -> ProcessHandle:
    """Start a registry that keeps its images in `directory` and return it once it answers.

    Raises RuntimeError naming the package to install, or the log to read.
    """
    binary = registry_program()
    storage = directory / "storage"
    storage.mkdir(parents=True, exist_ok=True)
    config = directory / "config.yml"
    config.write_text(_CONFIG.format(storage=storage, address=address, port=REGISTRY_PORT))
    log = directory / "registry.log"
    with log.open("ab") as output:
        process = start_daemon(switch.command(binary, "serve", str(config)), stdout=output, stderr=output)

    def find_problem() -> str:
        if process.poll() is not None:
            raise RuntimeError(f"the lab's registry did not start; see {log}")
        return "" if _is_listening(switch) else f"the lab's registry does not listen; see {log}"

    with killed_on_failure(process):
        wait_for_start(find_problem, [process.pid])
        return ProcessHandle.of(process.pid)


def registry_program() -> str:
    """Only Debian and its derivatives rename the program. Raises RuntimeError naming the package."""
    program = shutil.which("docker-registry") or shutil.which("registry")
    if program is None:
        raise RuntimeError(f"docker-registry is not installed; run {install_advice('docker-registry')}")
    return program


def _is_listening(switch: Switch) -> bool:
    probe = f"import socket; socket.create_connection(('127.0.0.1', {REGISTRY_PORT}), 1)"
    command = switch.command(*python_command("-S", "-c", probe))
    return subprocess.run(command, capture_output=True, check=False).returncode == 0
