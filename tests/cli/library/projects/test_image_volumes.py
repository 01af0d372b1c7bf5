"""The `VOLUME`s of a project's images become named volumes, and external volumes are never removed."""

from pathlib import Path

import pytest
from lib.worlds.volume_world import mounting

from pyswarm.cli.client.storage.stack_volumes import StackVolume
from pyswarm.cli.library.projects.loading import ProjectOptions, load_project, parse_project
from pyswarm.cli.library.projects.mounts import DeployedMounts
from pyswarm.cli.library.projects.pipeline import translate_project
from pyswarm.cli.library.projects.volumes.external_volumes import (
    cluster_volumes,
    declared_names,
    deletable_volumes,
    unlisted_volumes,
    with_volume_labels,
)
from pyswarm.cli.library.projects.volumes.image_volumes import Origins, add_image_volumes, container_origins
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.spec import Mount, VolumeSpec, containers_of, mounts_of
from pyswarm.proto.model.states import MountType

LOG = Mount(MountType.VOLUME, "shop_log", "/var/log/db/")
SPEC = mounting(LOG, name="shop_db", labels={STACK_LABEL: "shop"})
LABELLED = VolumeSpec(labels={STACK_LABEL: "shop"})


def test_an_uncovered_volume_gets_an_exclusive_mount_with_a_stable_name():
    spec = add_image_volumes(SPEC, {"db:1": ["/var/lib/db/", "/var/log/db", "/"]}, None, Origins())
    data = Mount(MountType.VOLUME, "shop_db-db-0c4dbcdb-{{.Task.Slot}}", "/var/lib/db", volume=LABELLED, exclusive=True)
    assert mounts_of(spec.task_template) == (LOG, data)


def test_a_service_whose_image_declares_no_volume_is_unchanged():
    assert add_image_volumes(SPEC, {"db:1": []}, None, Origins()) == SPEC


def test_a_failed_lookup_keeps_the_deployed_volumes():
    deployed = add_image_volumes(SPEC, {"db:1": ["/var/lib/db"]}, None, Origins())
    assert add_image_volumes(SPEC, {}, deployed, Origins()) == deployed != SPEC


def image_volumes(folder: Path, **services: str) -> dict[str, str]:
    """Return the volume of each image, in a project whose services are named like their images."""
    entries = ", ".join(f"{key}: {{image: {key}, {keys}}}" for key, keys in services.items())
    (folder / "compose.yaml").write_text(f"name: shop\nservices: {{{entries}}}")
    project = load_project(ProjectOptions(files=(str(folder / "compose.yaml"),)))
    declared, origins = {key: ["/data"] for key in services}, container_origins(project)
    specs = translate_project(project, DeployedMounts()).stack.services
    templates = (add_image_volumes(spec, declared, None, origins).task_template for spec in specs)
    return {c.image: mount.source for template in templates for c in containers_of(template) for mount in c.mounts}


GUEST = "network_mode: 'service:db'"
WAITING_GUEST = f"{GUEST}, depends_on: {{db: {{condition: service_healthy}}}}"


@pytest.mark.parametrize("guest", [GUEST, WAITING_GUEST])
def test_a_container_keeps_its_volume_when_it_joins_the_network_of_another(tmp_path: Path, guest: str):
    apart = image_volumes(tmp_path, db="", app="")
    assert image_volumes(tmp_path, db="", app=guest) == apart
    opt_out = "x-keep-image-volumes: false"
    assert image_volumes(tmp_path, db=opt_out, app=guest) == {"app": apart["app"]}
    assert image_volumes(tmp_path, db="", app=f"{guest}, {opt_out}") == {"db": apart["db"]}


def test_down_spares_each_replicas_volume_of_a_remaining_service():
    spec = add_image_volumes(SPEC, {"db:1": ["/var/lib/db"]}, None, Origins())
    volumes = [StackVolume("shop_db-db-0c4dbcdb-1", "n1", "n1")]
    assert deletable_volumes(volumes, None, removed=[], remaining=[spec]) == []
    assert deletable_volumes(volumes, None, removed=[spec], remaining=[]) == volumes


def test_down_names_the_own_volumes_that_it_cannot_delete():
    mounts = [Mount(MountType.VOLUME, name, f"/{name}", volume=LABELLED) for name in ("pgdata", "shop_data")]
    assert unlisted_volumes("shop", [mounting(*mounts, Mount(MountType.VOLUME, "external", "/e"))]) == ["pgdata"]


def test_down_names_the_stacks_cluster_volumes():
    mounts = [Mount(MountType.VOLUME, name, f"/{name}", volume=VolumeSpec("cluster")) for name in ("shop_db", "other")]
    local = Mount(MountType.VOLUME, "shop_data", "/data", volume=LABELLED)
    assert cluster_volumes("shop", [mounting(*mounts, local)]) == ["shop_db"]


def test_external_volumes_are_spared_although_they_have_the_stacks_prefix(tmp_path: Path):
    (tmp_path / "compose.yaml").write_text(
        "services: {db: {image: db, volumes: [data:/d, b:/b]}}\n"
        "volumes: {data: , shop_a: {external: true}, b: {external: true, name: shop_b}, c: {external: {name: shop_c}}}"
    )
    project = load_project(ProjectOptions(files=(str(tmp_path / "compose.yaml"),), name="shop"))
    volumes = [StackVolume(f"shop_{key}", "n1", "n1") for key in ("a", "b", "c", "data")]
    assert deletable_volumes(volumes, project, removed=(), remaining=()) == volumes[-1:]
    assert declared_names(project) == {"shop_data"}
    (spec,) = parse_project(with_volume_labels(project)).services
    assert [mount.volume for mount in mounts_of(spec.task_template)] == [LABELLED, None]
