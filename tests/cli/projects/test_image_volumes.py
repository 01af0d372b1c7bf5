"""The `VOLUME`s of a project's images become named volumes, and external volumes are never removed."""

from pathlib import Path

from lib.volume_world import mounting

from pyswarm.cli.client.stack_volumes import StackVolume
from pyswarm.cli.projects.external_volumes import declared_names, with_volume_labels, without_external
from pyswarm.cli.projects.image_volumes import add_image_volumes
from pyswarm.cli.projects.loading import ProjectOptions, load_project, parse_project
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.spec import Mount, VolumeSpec, mounts_of
from pyswarm.proto.model.states import MountType

LOG = Mount(MountType.VOLUME, "shop_log", "/var/log/db/")
SPEC = mounting(LOG, name="shop_db", labels={STACK_LABEL: "shop"})
LABELLED = VolumeSpec(labels={STACK_LABEL: "shop"})


def test_an_uncovered_volume_gets_an_exclusive_mount_with_a_stable_name():
    spec = add_image_volumes(SPEC, {"db:1": ["/var/lib/db/", "/var/log/db", "/"]}, None)
    data = Mount(MountType.VOLUME, "shop_db-db-0c4dbcdb-{{.Task.Slot}}", "/var/lib/db", volume=LABELLED, exclusive=True)
    assert mounts_of(spec.task_template) == (LOG, data)


def test_a_service_whose_image_declares_no_volume_is_unchanged():
    assert add_image_volumes(SPEC, {"db:1": []}, None) == SPEC


def test_a_failed_lookup_keeps_the_deployed_volumes():
    deployed = add_image_volumes(SPEC, {"db:1": ["/var/lib/db"]}, None)
    assert add_image_volumes(SPEC, {}, deployed) == deployed != SPEC


def test_external_volumes_are_spared_although_they_have_the_stacks_prefix(tmp_path: Path):
    (tmp_path / "compose.yaml").write_text(
        "services: {db: {image: db, volumes: [data:/d, b:/b]}}\n"
        "volumes: {data: , shop_a: {external: true}, b: {external: true, name: shop_b}, c: {external: {name: shop_c}}}"
    )
    project = load_project(ProjectOptions(files=(str(tmp_path / "compose.yaml"),), name="shop"))
    volumes = [StackVolume(f"shop_{key}", "n1", "n1") for key in ("a", "b", "c", "data")]
    assert without_external(project, volumes) == volumes[-1:]
    assert declared_names(project) == {"shop_data"}
    (spec,) = parse_project(with_volume_labels(project)).services
    assert [mount.volume for mount in mounts_of(spec.task_template)] == [LABELLED, None]
