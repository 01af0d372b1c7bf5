"""A renamed service must not start beside the service that it replaces."""

import pytest
from lib.specs.builders import a_service_spec
from msgspec.structs import replace

from pyswarm.cli.library.projects.volumes.takeover import check_renamed
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.spec import ContainerSpec, Mount, PortConfig, ServiceSpec
from pyswarm.proto.model.states import MountType


def service(name: str, *args: str, image: str = "postgres:16", volume: str = "shop_data", port: int = 0) -> ServiceSpec:
    container = ContainerSpec(f"registry.lab/{image}", args=args, mounts=(Mount(MountType.VOLUME, volume, "/data"),))
    return a_service_spec(name, container=container, ports=(PortConfig(target_port=80, published_port=port),))


@pytest.mark.parametrize(
    ("new", "problem"),
    [
        (service("shop_pg", image="postgres:17"), "would run the same program on its data in shop_data"),
        (service("shop_pg", volume="shop_other", port=8001), "still publishes port 8001/tcp, which shop_pg needs"),
    ],
)
def test_a_conflict_with_an_orphan_is_refused(new: ServiceSpec, problem: str) -> None:
    with pytest.raises(FailedPrecondition, match=problem) as caught:
        check_renamed([new], [service("shop_db", port=8001)])
    assert "--remove-orphans" in caught.value.remedy


def test_other_programs_may_share_the_data_of_an_orphan() -> None:
    others = [service("shop_a", image="restic:1"), service("shop_b", "pg_dump"), service("shop_c", volume="shop_c")]
    check_renamed(others, [service("shop_db")])


def test_a_built_image_is_the_same_program_although_it_is_named_after_its_service() -> None:
    def built(name: str) -> ServiceSpec:
        container = ContainerSpec(f"{name}:latest", mounts=(Mount(MountType.VOLUME, "shop_data", "/data"),))
        return replace(a_service_spec(name, container=container), labels={STACK_LABEL: "shop"})

    with pytest.raises(FailedPrecondition, match="would run the same program on its data in shop_data"):
        check_renamed([built("shop_pg")], [built("shop_db")])
