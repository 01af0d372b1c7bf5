"""The differences between two specs, in words."""

from typing import Any

import pytest
from msgspec.structs import replace

from pyswarm.cli.dashboard.pages.changes import in_words
from pyswarm.common.specs.compose_labels import CONFIG_HASH_LABEL
from pyswarm.common.specs.differences import differences
from pyswarm.proto.model.resources import ResourceRequirements, Resources
from pyswarm.proto.model.spec import ContainerSpec, Mount, ServiceSpec, TaskSpec
from pyswarm.proto.model.states import MountType

OLD, NEW = (f"sha256:{digit * 64}" for digit in "12")
CONTAINER = ContainerSpec(
    f"web:1@{OLD}",
    env=("PASSWORD=hunter2",),
    labels={CONFIG_HASH_LABEL: "1" * 64},
    mounts=(Mount(MountType.IMAGE, f"shop-files@{OLD}", "/app"),),
)


def spec(limits: Resources | None = None, force_update: int = 0, **fields: Any) -> ServiceSpec:
    resources = ResourceRequirements(limits=limits or Resources())
    task = TaskSpec(container_spec=replace(CONTAINER, **fields), resources=resources, force_update=force_update)
    return ServiceSpec("web", task_template=task)


@pytest.mark.parametrize(
    ("new", "words"),
    [
        (spec(image=f"web:1@{NEW}"), ["image: another build of web:1"]),
        (spec(image=f"web:2@{NEW}", labels={CONFIG_HASH_LABEL: "2" * 64}), ["image: web:1 → web:2"]),
        (spec(labels={CONFIG_HASH_LABEL: "2" * 64}), ["its settings in the Compose file changed"]),
        (spec(env=("PASSWORD=swordfish", "DEBUG=1")), ["variable DEBUG added", "variable PASSWORD changed"]),
        (spec(mounts=(Mount(MountType.IMAGE, f"shop-files@{NEW}", "/app"),)), ["the files at /app changed"]),
        (spec(mounts=()), ["mount /app removed (image shop-files)"]),
        (spec(Resources(nano_cpus=5 * 10**8)), ["CPU limit: none → 0.5 cores"]),
        (spec(Resources(memory_bytes=2**29)), ["memory limit: none → 512 MiB"]),
        (spec(force_update=1), ["its tasks are replaced"]),
        (spec(read_only=True), ["read only: false → true"]),
    ],
)
def test_a_change_is_told_without_digests_or_secret_values(new: ServiceSpec, words: list[str]) -> None:
    assert in_words(differences(spec(), new)) == words


def test_a_masked_value_is_only_said_to_have_changed() -> None:
    assert in_words(differences(spec(args=("run", "one")), spec(args=("run", "two")))) == ["args changed"]
