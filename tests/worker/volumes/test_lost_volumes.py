"""A node does not replace a vanished volume with an empty one, unless a user has asked for that."""

from pathlib import Path

import pytest
from lib.fakes.agent_on_fakes import assigned, running_agent
from lib.util.timeouts import eventually

from pyswarm.agent_runtime.container.inventory import Inventory
from pyswarm.agent_runtime.node_volumes import NodeVolumes
from pyswarm.agent_runtime.volume.plugins import Plugins
from pyswarm.agent_runtime.volume.volumes import Volumes
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.node import required_volumes
from pyswarm.common.node.required_volumes import RequiredVolumes
from pyswarm.common.values.required_volume import RequiredVolume
from pyswarm.proto.errors import FailedPrecondition, NotFound
from pyswarm.proto.model.spec import Mount
from pyswarm.proto.model.states import MountType, TaskState
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.agent.tasks import resources, wait_reporter
from pyswarm.worker.volumes.kept import KeptVolumes

pytestmark = pytest.mark.long

OWN, INHERITED = RequiredVolume("db"), RequiredVolume("db", is_inherited=True)


class Disk:
    def __init__(self, root: Path) -> None:
        self.paths = NodePaths(root)
        self.paths.worker.mkdir(parents=True)
        self.required = RequiredVolumes(self.paths)
        self.kept = KeptVolumes(self.paths.kept_volumes_file, self.required)
        self.volumes = Volumes(self.paths.volumes, SYSTEM_CLOCK.now, required=self.required)
        self.volumes.prepare()
        self.commands = NodeVolumes(self.volumes, Plugins(""), Inventory(SYSTEM_CLOCK), None)


@pytest.fixture
def disk(tmp_path: Path) -> Disk:
    return Disk(tmp_path)


async def test_no_container_gets_a_removed_volume_of_a_service_until_it_is_created_on_purpose(disk: Disk):
    disk.volumes.create("pg", {})
    disk.kept.take({"pg": OWN, "other": "web"})
    await disk.commands.remove("pg")
    disk.volumes.check_mountable("other", must_exist=False)
    with pytest.raises(FailedPrecondition, match="had data of service db"):
        disk.volumes.check_mountable("pg", must_exist=False)
    disk.volumes.create("pg", {})
    disk.volumes.check_mountable("pg", must_exist=False)


async def test_a_new_service_starts_afresh_only_if_the_volume_was_removed_on_request(disk: Disk):
    disk.kept.take({"pg": INHERITED})
    assert disk.required.affected_service("pg") == "db"
    with pytest.raises(NotFound):
        await disk.commands.remove("pg")
    assert not disk.required.affected_service("pg")


@pytest.mark.parametrize("is_restored", [False, True])
async def test_a_removal_does_not_count_for_a_later_volume_of_the_name(disk: Disk, is_restored: bool):
    disk.volumes.create("pg", {})
    await disk.commands.remove("pg")
    if is_restored:
        (copy := disk.paths.runtime / "copy").mkdir()
        disk.volumes.move_in(copy, "pg")
    else:
        disk.volumes.create("pg", {})
    disk.volumes.unlink("pg")
    disk.kept.take({"pg": INHERITED})
    assert disk.required.affected_service("pg") == "db"


def test_a_restarted_agent_keeps_the_requirements_that_it_is_not_sent_again(disk: Disk):
    disk.kept.take({"pg": OWN, "wal": OWN})
    KeptVolumes(disk.paths.kept_volumes_file, disk.required).forget(["wal"])
    assert disk.required.read() == {"pg": OWN}


def test_the_removals_are_bounded(disk: Disk, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(required_volumes, "REMOVALS_MAX", 2)
    for number in range(20):
        disk.required.record_removal(f"v{number}")
    assert 2 <= len(list((disk.paths.runtime / "removed-volumes").iterdir())) <= 4


async def test_a_task_waits_until_its_volume_is_back_or_it_is_stopped(disk: Disk, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(wait_reporter, "FIRST_REPORT_SECONDS", 0.01)
    monkeypatch.setattr(resources, "LOST_VOLUME_POLL_SECONDS", 0.01)
    disk.kept.take({"pg": OWN})
    mounts = (Mount(MountType.VOLUME, "pg", "/data"),)
    async with running_agent(disk.paths.root, affected_service=disk.required.affected_service) as node:
        for id in ("stopped", "patient"):
            node.agent.assign(assigned(id, mounts=mounts))
        await eventually(lambda: sum("lost volume pg" in each.message for each in node.agent.statuses().values()) == 2)
        node.agent.assign(assigned("stopped", TaskState.SHUTDOWN, mounts=mounts))
        await node.until("stopped", TaskState.SHUTDOWN)
        assert node.agent.statuses()["patient"].state is TaskState.PREPARING
        disk.volumes.create("pg", {})
        await node.until("patient", TaskState.RUNNING)
