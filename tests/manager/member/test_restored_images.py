"""After a restore, a service whose images were not saved can be rolled back to a version whose images were."""

from pathlib import Path
from typing import Any

import msgspec
import pytest
from lib.images.oci_images import digest_of
from lib.managers.backups import CLOCK, a_backup
from lib.specs.builders import a_cluster, a_revision, a_service, a_service_spec
from lib.util.entropy import SeededEntropy
from msgspec.structs import replace

from pyswarm.cli.view.cluster.after_restore import missing_images_step
from pyswarm.common.backup.missing_images import SavedImages, ServiceWithoutImages
from pyswarm.manager.core.operations.cluster_images import reconcile_images
from pyswarm.manager.member import restore
from pyswarm.manager.member.restored_images import prepare_rollbacks
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import ClusterImage, Service
from pyswarm.proto.model.routes import PROXY_NAME
from pyswarm.proto.model.spec import (
    Companion,
    ContainerSpec,
    Mount,
    ReplicatedJob,
    SecretReference,
    ServiceSpec,
    images_of,
)
from pyswarm.proto.model.states import MountType
from pyswarm.proto.paths import NodePaths


def built(name: str, version: int) -> ClusterImage:
    digest = digest_of(f"{name} {version}".encode())
    return ClusterImage(f"{name}:1@{digest}", 1, name=f"{name}:1", digest=digest, stack="shop", holders=("lost",))


V1, V2, V3 = (built("web", version) for version in (1, 2, 3))


def spec_of(image: ClusterImage, **options: Any) -> ServiceSpec:
    return a_service_spec(image=image.id, **options)


def updated(spec: ServiceSpec, previous: ServiceSpec | None = None) -> Service:
    return replace(a_service(spec=spec, spec_version=3), previous_spec=previous)


def prepared(restored: list, *, saved: list[ClusterImage], whole: tuple = ()) -> tuple[Snapshot, list]:
    snapshot = Snapshot.of(a_cluster(), *restored)
    digests = {image.digest for image in saved}
    changes, reports = prepare_rollbacks(snapshot, whole=Snapshot.of(*whole), saved_digests=digests, now=100.0)
    return snapshot.with_changes(changes, version=snapshot.version + 1), reports


def test_a_service_whose_image_is_saved_or_in_a_registry_is_left_alone():
    pushed = replace(V3, stack="")
    assert prepared([updated(spec_of(V3), spec_of(V2)), V2, V3], saved=[V3])[1] == []
    assert prepared([updated(spec_of(pushed)), pushed], saved=[])[1] == []
    assert prepared([a_service()], saved=[])[1] == []


@pytest.mark.parametrize("previous", [spec_of(V2, replicas=2), a_service_spec(image=f"nginx:1@{digest_of(b'nginx')}")])
def test_a_previous_spec_that_can_run_stays(previous: ServiceSpec):
    service = updated(spec_of(V3), previous)
    snapshot, reports = prepared([service, V2, V3], saved=[V2])
    assert reports == [ServiceWithoutImages("web", (V3.id,), can_roll_back=True)]
    assert snapshot.service("web") == service


@pytest.mark.parametrize(
    "previous",
    [spec_of(V2, replicas=0), spec_of(V2, container=ContainerSpec(secrets=(SecretReference(secret_id="removed"),)))],
    ids=["no replicas", "a removed secret"],
)
def test_a_previous_spec_that_cannot_run_lends_only_its_image(previous: ServiceSpec):
    snapshot, _ = prepared([updated(spec_of(V3, replicas=4), previous), V2, V3], saved=[V2])
    assert snapshot.service("web").previous_spec == spec_of(V2, replicas=4)


def test_an_image_that_only_the_whole_backup_names_gets_a_record_that_does_not_expire():
    service = updated(spec_of(V3, replicas=4), spec_of(V2))
    snapshot, _ = prepared([service, V2, V3], saved=[V1], whole=(a_service(image=V1.id), V1))
    assert snapshot.service("web").spec == service.spec
    assert snapshot.service("web").previous_spec == spec_of(V1, replicas=4)

    later = snapshot.with_changes(reconcile_images(snapshot, (), now=1e9).changes, version=snapshot.version + 1)
    record = later.find(ClusterImage, V1.id)
    assert (record.stack, record.holders, record.former_since) == ("shop", (), 100.0)


def test_an_image_gets_its_own_record_although_another_name_has_its_digest():
    twin = replace(V1, id=f"api:1@{V1.digest}", name="api:1")
    snapshot, _ = prepared([updated(spec_of(V3)), V3, twin], saved=[V1], whole=(a_service(image=V1.id), V1))
    assert snapshot.find(ClusterImage, V1.id) is not None, "nodes would ask a registry for it"


def test_a_saved_version_since_the_whole_backup_is_preferred():
    revision = a_revision(a_service(image=V2.id, spec_version=2))
    restored = [updated(spec_of(V3)), revision, V2, V3]
    snapshot, _ = prepared(restored, saved=[V1, V2], whole=(a_service(image=V1.id), V1))
    assert snapshot.service("web").previous_spec == spec_of(V2)


def test_sidecars_and_shipped_files_get_their_earlier_images_and_saved_ones_stay():
    def spec_and_images(version: int) -> tuple[ServiceSpec, list[ClusterImage]]:
        main, sidecar, files, folder = images = [built(name, version) for name in ("web", "log", "files", "folder")]
        mounts = (Mount(MountType.IMAGE, files.id, "/a"), Mount(MountType.VOLUME, "b", "/b", merge_image=folder.id))
        spec = spec_of(main, container=ContainerSpec(mounts=mounts))
        companion = Companion(name="log", container_spec=ContainerSpec(image=sidecar.id))
        return replace(spec, task_template=replace(spec.task_template, companions=(companion,))), images

    (old, old_images), (new, new_images) = spec_and_images(1), spec_and_images(3)
    snapshot, _ = prepared([updated(new), *new_images], saved=[*old_images, V3], whole=(updated(old), *old_images))
    expected = [V3.id, *(image.id for image in old_images[1:])]
    assert list(images_of(snapshot.service("web").previous_spec.task_template)) == expected
    assert all(snapshot.find(ClusterImage, id) for id in expected)


@pytest.mark.parametrize(
    "service",
    [
        updated(spec_of(V3)),
        updated(spec_of(V3), spec_of(V1)),
        updated(spec_of(V3, job=ReplicatedJob()), spec_of(V2, job=ReplicatedJob())),
        updated(spec_of(V3, container=ContainerSpec(mounts=(Mount(MountType.IMAGE, V3.id, "/new"),))), spec_of(V1)),
    ],
    ids=["a first version", "an image without a record", "a job, which would run again", "a new mount"],
)
def test_no_rollback_is_offered_that_would_fail_or_do_harm(service: Service):
    snapshot, reports = prepared([service, V2, V3], saved=[V2])
    assert snapshot.service("web") == service
    assert "web lacks web:1, and has no saved version" in missing_images_step(reports)
    assert "`" not in missing_images_step(reports)


def test_the_proxy_gets_the_command_that_replaces_its_image():
    proxy = ServiceWithoutImages(PROXY_NAME, ("registry.lab:5000/proxy:1",), can_roll_back=False)
    assert "`pyswarm proxy update --image IMAGE`" in missing_images_step([proxy])


async def test_a_damaged_whole_backup_does_not_stop_the_restore(tmp_path: Path):
    options, _ = await a_backup(tmp_path)
    (tmp_path / "whole").write_text("damaged")
    (tmp_path / "saved").write_bytes(msgspec.json.encode(SavedImages(frozenset(), str(tmp_path / "whole"))))
    options["saved_images_file"] = str(tmp_path / "saved")
    result = restore.restore(NodePaths(tmp_path / "new"), options, CLOCK, SeededEntropy(4))
    assert result["services_without_images"] == []
