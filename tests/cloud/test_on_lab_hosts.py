"""Real daemons on namespace hosts that act as cloud instances: scenarios that would take too long on real machines."""

import json
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

import pytest
from lib.labs.startup import new_lab
from lib.source_checks.source import ROOT
from lib.vm.vm_node import until

from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.machine import CommandFailed

pytestmark = [pytest.mark.cloud, pytest.mark.e2e, pytest.mark.timeout(900)]


@dataclass
class Cloud:
    lab: Lab
    folder: Path
    programs: ExitStack

    def start(self, *names: str) -> None:
        for name in names:
            host = self.lab.boot(name)
            role = "manager" if host.plan.is_manager else "worker"
            words = (str(ROOT / "tests/lib/cloud/cloud_on_files.py"), str(self.folder), name, role, host.address)
            # Its folder is not to hide modules of the standard library.
            self.programs.enter_context(host.popen(sys.executable, "-P", *words))

    def nodes(self) -> dict[str, str]:
        """Return what the ready nodes are, by name."""
        with suppress(CommandFailed):
            ready = (node for node in self.lab.nodes() if node["Status"] == "Ready")
            return {node["Hostname"]: "manager" if node["ManagerStatus"] else "worker" for node in ready}
        return {}

    def await_nodes(self, *names: str) -> None:
        wanted = {name: "manager" if name.startswith("m") else "worker" for name in names}
        addresses = {f"{self.lab.host(name).address}:2377" for name in names if name.startswith("m")}
        until(f"the nodes are {names}", lambda: self.nodes() == wanted)
        until(
            "the board lists the managers' addresses",
            lambda: (self.folder / "managers").exists() and self.addresses() == addresses,
        )

    def addresses(self) -> set[str]:
        return set(json.loads((self.folder / "managers").read_text())["addresses"])

    def give_notice(self, name: str) -> None:
        (self.folder / name / "notice").touch()
        until(f"{name} has let the cloud go on", (self.folder / name / "released").exists)
        assert not (self.lab.host(name).state / "var/lib/pyswarm/node.json").exists()
        self.lab.kill(name)


@pytest.fixture
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cloud]:
    folder = tmp_path_factory.mktemp("c")
    with ExitStack() as programs:
        try:
            with new_lab(managers=4, workers=1) as lab:
                lab.start_network()
                yield Cloud(lab, folder, programs)
        finally:
            print(*(log.read_text() for log in sorted(folder.glob("*/log"))), sep="\n")


def test_a_cluster_forms_itself_and_outlives_its_machines(cloud: Cloud) -> None:
    cloud.start("w1", "m1", "m2", "m3")
    cloud.await_nodes("m1", "m2", "m3", "w1")
    until(
        "the template has heard all", lambda: [s.read_text() for s in cloud.folder.glob("*/signal")] == ["success"] * 4
    )
    (worker,) = json.loads(cloud.lab.manager_command("node", "inspect", "w1"))
    assert worker["Description"]["Engine"]["Labels"] == {
        "machine": "i-w1",
        "zone": "a",
        "size": "small",
        "spot": "true",
    }

    # A manager dies and is replaced. The worker is removed while it is off.
    cloud.lab.kill("m1")
    cloud.lab.kill("w1")
    cloud.await_nodes("m2", "m3")
    cloud.lab.manager_command("node", "rm", "--force", "w1")
    cloud.start("m4")
    cloud.await_nodes("m2", "m3", "m4")
    until("m1 is removed", lambda: len(cloud.lab.nodes()) == 3)

    # Both come back after all, and join with tokens that were rotated meanwhile.
    cloud.lab.manager_command("join-token", "--rotate", "worker")
    cloud.start("w1", "m1")
    cloud.await_nodes("m1", "m2", "m3", "m4", "w1")

    leader = next(node["Hostname"] for node in cloud.lab.nodes() if node["ManagerStatus"] == "Leader")
    cloud.give_notice("w1")
    cloud.give_notice(leader)
    cloud.await_nodes(*{"m1", "m2", "m3", "m4"} - {leader})
    assert not any("SWMTKN" in log.read_text() for log in cloud.folder.glob("*/log"))
