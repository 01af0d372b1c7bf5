"""Which services restart after a failed deploy, so that a shared folder has its earlier files again."""

import pytest
from lib.specs.builders import a_revision, a_service, a_service_spec, a_task
from lib.specs.elevated import volume

from pyswarm.manager.core.releases.folders import FolderAction, FolderAnswer, FolderRequest, repair_folders
from pyswarm.manager.store.snapshot import Snapshot

READ = FolderRequest(FolderAction.READ, "shop_dir")


@pytest.mark.parametrize(
    ("images", "merged", "restarted"),
    [
        ({"web": "v2", "worker": "v2"}, "v2", set()),
        ({"web": "v2", "worker": "v2"}, "v3", {"web", "worker"}),
        ({"web": "v2", "worker": "v1"}, "v2", set()),
        ({"web": "v2", "worker": "v1"}, "v1", {"web"}),
    ],
    ids=["unchanged", "merged by a removed step", "worker was left out", "worker was rolled back"],
)
def test_the_folder_returns_to_the_files_that_it_had_before(images, merged, restarted):
    specs = [volume("shop_dir", merge_image=image)(a_service_spec(name)) for name, image in images.items()]
    services = [a_service(spec.name, spec=spec) for spec in specs]
    tasks = [a_task(service.id, service=service) for service in services]
    snapshot = Snapshot.of(*services, *map(a_revision, services), *tasks)
    with_last_files = [service for service in services if images[service.spec.name] == "v2"]

    assert repair_folders(snapshot, with_last_files, (), {}) == ([READ], [])
    requests, stale = repair_folders(snapshot, with_last_files, (), {READ: FolderAnswer({"": frozenset({merged})})})

    assert {service.spec.name for service in stale} == restarted
    assert (FolderRequest(FolderAction.FORGET_ORDER, "shop_dir") in requests) == bool(restarted)
