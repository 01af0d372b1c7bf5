"""`scripts/registries.sh` on a throw-away machine. It only edits files, and contacts no registry."""

import json
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest
from lib.installation.bare_machine import BareMachine, bare_machine
from lib.source_checks.source import ROOT

from pyswarm.deploy.boot import settings
from pyswarm.deploy.machines.shells import CommandResult, run_script
from pyswarm.proto.paths import NodePaths

pytestmark = [pytest.mark.kernel, pytest.mark.long]

HOST = "images.azurecr.io"
SETTINGS = {"provider": "azure", "cluster": "shop", "role": "worker", "artefact": "a", "sha256": "a" * 64}


@dataclass
class MachineShell:
    machine: BareMachine

    def run(self, *arguments: str, **_: object) -> CommandResult:
        result = self.machine.run(*arguments)
        return CommandResult(result.status, result.output, result.errors)


def test_sets_and_clears_the_registries(tmp_path: Path) -> None:
    with bare_machine(None, at=tmp_path, shown=ROOT) as machine:

        def install(python_command: str) -> None:
            machine.shell(f"""mkdir -p /opt/pyswarm/bin; cd /opt/pyswarm/bin; rm -f python3
                printf '#!/bin/sh\\nexec {python_command} "$@"\\n' > python3; chmod +x python3""")

        def set_registries(*hosts: str) -> CommandResult:
            return run_script(MachineShell(machine), "registries", *hosts)  # type: ignore[arg-type]

        def identities() -> object:
            return json.loads(machine.check("cat", str(NodePaths(Path("/")).registry_logins)))["machineIdentity"]

        text = json.dumps({**SETTINGS, "cloud": {"client_id": "c1"}})
        machine.shell(f"mkdir /etc/pyswarm; echo '{text}' > {settings.FILE}")
        install(sys.executable)
        assert set_registries(HOST) == CommandResult(0, "", "")
        assert identities() == {HOST: {"clientId": "c1"}}
        assert "'two words; $HOME'" in set_registries("two words; $HOME").errors
        assert set_registries() == CommandResult(0, "", "")
        assert identities() == {}
