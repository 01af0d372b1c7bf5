"""A release removes the uploaded first content of a volume once nothing needs it."""

import pytest
from lib.managers.features import released_stack
from lib.specs.builders import a_revision, a_service, a_service_spec, a_task
from lib.specs.elevated import volume
from msgspec.structs import replace

from pyswarm.manager.core.releases.seeds import drop_used_seeds
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import STACK_LABEL, ClusterImage, TaskStatus
from pyswarm.proto.model.releases import Release
from pyswarm.proto.model.spec import mounts_of

DIGEST = f"sha256:{1:064}"
SEED = f"shop_seed:latest@{DIGEST}"


@pytest.mark.parametrize(
    ("running_at", "is_global", "volumes", "is_dropped"),
    [
        (1.0, False, {"shop_data"}, True),
        (0.0, False, {"shop_data"}, False),
        (1.0, True, {"shop_data"}, False),
        (1.0, False, {"shop_other"}, False),
    ],
    ids=["filled", "never mounted", "each node fills its own", "not of a local path"],
)
def test_a_seed_is_dropped_only_after_a_task_has_run_with_its_volume(running_at, is_global, volumes, is_dropped):
    spec = volume("shop_data", seed_image=SEED)(
        a_service_spec("shop_db", labels={STACK_LABEL: "shop"}, is_global=is_global)
    )
    service = a_service("shop_db", spec=spec)
    task = replace(a_task(service=service), status=TaskStatus(running_at=running_at))
    image = ClusterImage(SEED, name="shop_seed:latest", digest=DIGEST, stack="shop")
    before = Snapshot.of(service, a_revision(service), task, image, *released_stack("shop", [spec]))

    after = before.with_changes(drop_used_seeds(before, "shop", volumes), version=before.version + 1)

    specs = (after.service(service.id).spec, *after.find(Release, "shop/1").services)
    assert {mount.seed_image for each in specs for mount in mounts_of(each.task_template)} == {
        "" if is_dropped else SEED
    }
    assert (after.find(ClusterImage, SEED) is None) == is_dropped
