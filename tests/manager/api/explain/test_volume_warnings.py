"""A spec whose tasks could write one volume together gets a warning with the volume, the risk and the remedy."""

import pytest
from lib.worlds.volume_world import BIND, LOCAL, NFS, PLUGIN, START_FIRST, VolumeWorld, exclusive, mounting, read_only
from msgspec.structs import replace

from pyswarm.proto.model.spec import CronSchedule, Mount, MoveConfig, ReplicatedJob, ServiceSpec
from pyswarm.proto.model.states import Concurrency, MountType, UpdateOrder

CRON = replace(mounting(LOCAL, job=ReplicatedJob()), schedule=CronSchedule("* * * * *", concurrency=Concurrency.ALLOW))


@pytest.mark.parametrize(
    ("spec", "words"),
    [
        (mounting(LOCAL, update=START_FIRST), "start-first update the old and the new task both write volume pg"),
        (mounting(BIND, update=START_FIRST), "both write host path /srv/pg"),
        (mounting(LOCAL, update=START_FIRST, is_global=True), "start-first update"),
        (replace(mounting(LOCAL), rollback_config=START_FIRST), "start-first rollback"),
        (mounting(LOCAL, move=MoveConfig(order=UpdateOrder.START_FIRST)), "start-first move"),
        (CRON, "runs that overlap both write volume pg"),
        (mounting(LOCAL, replicas=2), "its tasks that share a node write volume pg"),
        (mounting(LOCAL, job=ReplicatedJob(0, 2)), "its tasks that share a node write volume pg"),
        (mounting(NFS, replicas=2, max_replicas=1), "its tasks on all nodes write volume pg"),
        (mounting(PLUGIN, is_global=True), "its tasks on all nodes write volume pg"),
    ],
)
def test_possible_overlaps_are_named(spec: ServiceSpec, words: str):
    (warning,) = VolumeWorld().warnings(spec)
    assert warning.startswith("service db: ")
    assert words in warning
    assert "corrupts data" in warning
    assert "add `exclusive` to the mount" in warning


@pytest.mark.parametrize(
    "spec",
    [
        mounting(LOCAL),
        mounting(LOCAL, is_global=True),
        mounting(LOCAL, replicas=3, max_replicas=1),
        mounting(LOCAL, replicas=0, update=START_FIRST),
        mounting(LOCAL, job=ReplicatedJob(1, 5)),
        mounting(exclusive(LOCAL), update=START_FIRST),
        mounting(NFS),
        mounting(exclusive(NFS)),
        mounting(read_only(NFS), replicas=3, update=START_FIRST),
        mounting(replace(LOCAL, source=""), job=ReplicatedJob()),
        mounting(read_only(replace(LOCAL, source=""))),
        mounting(replace(NFS, source="")),
        mounting(replace(LOCAL, source="pg-{{.Task.Slot}}"), replicas=3),
        mounting(replace(LOCAL, source="pg-{{.Task.ID}}"), replicas=3, update=START_FIRST),
        mounting(replace(BIND, source="/var/run/docker.sock"), replicas=3, update=START_FIRST),
    ],
)
def test_safe_specs_get_no_warning_when_created_or_deployed_again(spec: ServiceSpec):
    world = VolumeWorld()
    assert world.warnings(spec) == []
    world.run(spec)
    assert world.warnings(spec) == []


@pytest.mark.parametrize(("mount", "limit"), [(LOCAL, "on each node"), (NFS, "in the whole cluster")])
def test_replicas_of_an_exclusive_mount_get_a_warning_that_they_wait(mount: Mount, limit: str):
    (warning,) = VolumeWorld().warnings(mounting(exclusive(mount), replicas=2))
    assert f"only one task runs {limit}" in warning


def test_other_writers_are_named_whether_they_exist_or_are_deployed_too():
    world, backup = VolumeWorld(), mounting(LOCAL, name="backup", job=ReplicatedJob())
    assert [warning.partition(".")[0] for warning in world.warnings(mounting(LOCAL), backup)] == [
        "service db: volume pg is also written by service backup",
    ]
    world.run(mounting(exclusive(LOCAL)))
    (warning,) = world.warnings(backup)
    assert "also written by service db, and is exclusive: a task waits" in warning
    assert world.warnings(mounting(read_only(LOCAL)), backup) == []


def test_many_writers_of_a_volume_get_one_warning_for_each_volume():
    specs = [mounting(replace(LOCAL, source=f"v{number % 2}"), name=f"web{number}") for number in range(120)]
    first, second = VolumeWorld().warnings(*specs)
    assert first.startswith("service web0: volume v0 is also written by service web10 and ")
    assert second.startswith("service web1: volume v1 ")


def test_the_advice_to_start_without_the_data_also_suits_a_compose_file():
    world = VolumeWorld()
    world.run(mounting(LOCAL, on="n1"))
    world.remove("db")
    world.remove_node("n1")
    (warning,) = world.warnings(mounting(LOCAL, name="backup", job=ReplicatedJob()))
    assert "set `deploy.failover: always` in its Compose or stack file" in warning


def test_only_interchangeable_replicas_get_a_warning_about_anonymous_volumes():
    mounts = [replace(LOCAL, source="", target=path) for path in ("/data", "/log")]
    world = VolumeWorld()
    assert world.warnings(mounting(*mounts)) == []

    (warning,) = world.warnings(mounting(*mounts, replicas=2))
    assert "anonymous volumes at /data, /log" in warning
    assert "deploy.persistent: true" in warning


@pytest.mark.parametrize(
    "fields", [{"type": MountType.IMAGE}, {"merge_image": "shop_files"}], ids=["shipped", "merged"]
)
def test_an_anonymous_volume_that_uncovers_dependencies_in_a_projects_code_gets_no_warning(fields):
    code = replace(LOCAL, source="shop_files", target="/app", **fields)
    volumes = (replace(LOCAL, source="", target=path) for path in ("/app/vendor", "/opt/node_modules", "/data"))
    spec = mounting(code, *volumes, replicas=2)
    (warning,) = (text for text in VolumeWorld().warnings(spec) if "anonymous" in text)
    assert "anonymous volume at /data is" in warning
