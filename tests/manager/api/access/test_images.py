"""Which cluster images an operator may write, remove and use."""

import pytest
from lib.managers.access_api import OPERATOR, in_stack
from lib.specs.builders import a_cluster, a_service, a_service_spec
from msgspec.structs import replace

from pyswarm.manager.api.access.checks import authorize
from pyswarm.manager.api.access.images import is_foreign, owner_of
from pyswarm.manager.api.access.rights import UNRESTRICTED, Rights, rights_of
from pyswarm.manager.api.access.view import view_of
from pyswarm.manager.api.relay.images import _check_may_write
from pyswarm.manager.store.changes import Create, Delete
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import PermissionDenied
from pyswarm.proto.model.objects import ClusterImage
from pyswarm.proto.model.releases import Stack
from pyswarm.proto.model.spec import ContainerSpec
from pyswarm.proto.model.users import User, UserRole, UserSpec

ALICE = User("alice", spec=UserSpec("alice", UserRole.OPERATOR, ("shop", "review-*")))
SCOPED, UNSCOPED = rights_of(ALICE), rights_of(User("olga", spec=OPERATOR))


def an_image(name: str, stack: str, digit: str) -> ClusterImage:
    digest = f"sha256:{digit * 64}"
    return ClusterImage(f"{name}@{digest}", version=1, name=name, digest=digest, stack=stack)


OWN, FOREIGN = an_image("shop_web:latest", "shop", "1"), an_image("bank_web:latest", "bank", "2")
SHARED, ADMINS_IN_SHOP = an_image("common_base:1", "", "3"), an_image("shop_base:1", "", "4")
ELEVATED = ContainerSpec(image="shop_agent", labels={"pyswarm.elevated": "yes"})
SNAPSHOT = Snapshot.of(
    a_cluster(),
    ALICE,
    *(OWN, FOREIGN, SHARED, ADMINS_IN_SHOP),
    a_service("s1", spec=in_stack("shop_web", image=OWN.id)),
    a_service("s2", spec=in_stack("bank_web", image=FOREIGN.id)),
    a_service("s3", spec=a_service_spec("tool", image="shop_tool")),
    a_service("s4", spec=in_stack("shop_agent", container=ELEVATED)),
)


def store(rights: Rights, name: str, stack: str = "") -> None:
    image = an_image(name, owner_of(rights, SNAPSHOT, name, stack), "9")
    authorize(rights, SNAPSHOT, [Create(replace(image, version=0))])


@pytest.mark.parametrize("name", ["shop_web:latest", "shop_new:2", "review-12_web:latest"])
@pytest.mark.parametrize("rights", [SCOPED, UNSCOPED])
def test_an_operator_stores_the_names_of_its_stacks(rights: Rights, name: str) -> None:
    store(rights, name)


@pytest.mark.parametrize(
    ("name", "cause"),
    [
        ("postgres:16", "only images named STACK_NAME"),
        ("registry.invalid/shop_web:1", "only images named STACK_NAME"),
        ("shop_team/web:1", "only images named STACK_NAME"),
        ("shop_base:1", "only images named STACK_NAME"),
        ("shop_tool:latest", "a service outside stack shop"),
        ("shop_agent:latest", "only an admin may change"),
    ],
)
@pytest.mark.parametrize("rights", [SCOPED, UNSCOPED])
def test_an_operator_cannot_shadow_an_image_that_others_use(rights: Rights, name: str, cause: str) -> None:
    with pytest.raises(PermissionDenied, match=cause):
        store(rights, name)


@pytest.mark.parametrize(
    ("rights", "name", "stack", "cause"),
    [
        (SCOPED, "bank_web:latest", "", "one of your stacks"),
        (SCOPED, "bank_web:latest", "shop", "one of your stacks"),
        (SCOPED, "bank_new:latest", "bank", "one of your stacks"),
        (SCOPED, "shop_base:1", "shop", "an admin or another stack has stored"),
        (UNSCOPED, "shop_x_web:latest", "shop_x", "overlap"),
        (Rights(UserRole.VIEWER), "shop_web:latest", "shop", "a viewer may not"),
    ],
)
def test_naming_a_stack_grants_nothing(rights: Rights, name: str, stack: str, cause: str) -> None:
    with pytest.raises(PermissionDenied, match=cause):
        store(rights, name, stack)


def test_a_stored_name_that_another_stack_uses_can_be_rebuilt_only_with_rights_on_that_stack() -> None:
    snapshot = Snapshot.of(a_cluster(), OWN, a_service("s1", spec=in_stack("bank_copy", image=OWN.id)))
    rebuilt = [Create(replace(an_image(OWN.name, "shop", "9"), version=0))]
    authorize(UNSCOPED, snapshot, rebuilt)
    with pytest.raises(PermissionDenied, match="a service outside stack shop"):
        authorize(SCOPED, snapshot, rebuilt)


@pytest.mark.parametrize(("name", "owner"), [("shop_new:1", "shop"), ("my_base:1", ""), ("postgres:16", "")])
def test_an_admins_image_is_shared_unless_a_stack_has_its_name(name: str, owner: str) -> None:
    assert owner_of(UNRESTRICTED, SNAPSHOT, name, "") == owner


def test_an_operator_removes_only_images_that_its_stacks_own() -> None:
    authorize(SCOPED, SNAPSHOT, [Delete("image", OWN.id, 1)])
    for rights, image in ((SCOPED, FOREIGN), (SCOPED, ADMINS_IN_SHOP), (UNSCOPED, SHARED)):
        with pytest.raises(PermissionDenied, match="has stored this image"):
            authorize(rights, SNAPSHOT, [Delete("image", image.id, 1)])


@pytest.mark.parametrize(
    "reference",
    [
        *("bank_web", "docker.io/library/bank_web:latest", FOREIGN.id),
        *(f"shop_web@{FOREIGN.digest}", f"registry.invalid/any@{FOREIGN.digest}"),
    ],
)
def test_a_scoped_operator_cannot_run_another_stacks_image(reference: str) -> None:
    service = a_service("new", spec=in_stack("shop_new", image=reference), version=0)
    with pytest.raises(PermissionDenied, match="not found in your stacks"):
        authorize(SCOPED, SNAPSHOT, [Create(service)])
    assert not is_foreign(UNSCOPED, SNAPSHOT, reference)


@pytest.mark.parametrize(
    "reference", [OWN.id, "common_base:1", f"review-1_web@sha256:{'0' * 64}", "postgres:16", "team/bank_web"]
)
def test_a_scoped_operator_may_use_own_shared_and_registry_images(reference: str) -> None:
    assert not is_foreign(SCOPED, SNAPSHOT, reference)


def test_a_scoped_user_lists_its_images_without_a_service() -> None:
    assert list(view_of(Snapshot.of(a_cluster(), OWN, FOREIGN, SHARED), SCOPED).all(ClusterImage)) == [OWN]


@pytest.mark.parametrize("reference", ["my_app:1", "bank_tool", "bank_web:old", "cafe", f"sha256:{'a' * 64}"])
def test_a_scoped_operator_still_deploys_the_images_that_root_has_built_on_a_node(reference: str) -> None:
    authorize(SCOPED, SNAPSHOT, [Create(a_service("new", spec=in_stack("shop_new", image=reference), version=0))])


def test_loading_a_copy_of_a_registrys_image_does_not_restrict_the_services_that_run_it() -> None:
    reference = f"registry.invalid/postgres:16@{FOREIGN.digest}"
    database = a_service("s1", spec=in_stack("shop_db", image=reference))
    assert not is_foreign(SCOPED, Snapshot.of(a_cluster(), FOREIGN, database), reference)
    assert is_foreign(SCOPED, Snapshot.of(a_cluster(), replace(FOREIGN, built_on="n1"), database), reference)


@pytest.mark.parametrize(
    ("rights", "name", "requested", "owner"),
    [
        (UNRESTRICTED, "postgres:16", "shop", ""),
        (UNRESTRICTED, "shop_base:1", "shop", "shop"),
        (SCOPED, "bank_new:1", "", ""),
        (SCOPED, "review-1_web:1", "", "review-1"),
    ],
)
def test_a_stack_owns_only_a_name_that_starts_with_it(rights: Rights, name: str, requested: str, owner: str) -> None:
    assert owner_of(rights, SNAPSHOT, name, requested) == owner


def test_a_build_is_checked_before_it_starts() -> None:
    _check_may_write(UNRESTRICTED, SNAPSHOT, {"postgres:16": ""})
    _check_may_write(SCOPED, SNAPSHOT, {"shop_tool:2": "shop"})
    with pytest.raises(PermissionDenied, match="only images named STACK_NAME"):
        _check_may_write(SCOPED, SNAPSHOT, {"postgres:16": "shop"})
    with pytest.raises(PermissionDenied, match="needs the role operator"):
        _check_may_write(Rights(UserRole.VIEWER), SNAPSHOT, {})


def test_a_stack_that_existed_before_an_overlapping_scope_can_still_store_images() -> None:
    _check_may_write(UNSCOPED, Snapshot.of(ALICE, Stack("shop_x")), {"shop_x_web:latest": "shop_x"})


def test_a_loaded_image_with_another_stacks_name_stays_foreign_although_a_service_runs_it() -> None:
    assert is_foreign(
        SCOPED,
        Snapshot.of(FOREIGN, a_service(spec=in_stack("bank_db", image=f"bank_db@{FOREIGN.digest}"))),
        f"bank_db@{FOREIGN.digest}",
    )


def test_a_name_that_only_its_own_stack_uses_can_be_stored() -> None:
    _check_may_write(
        SCOPED, Snapshot.of(a_service(spec=in_stack("shop_web", image="shop_web"))), {"shop_web:latest": "shop"}
    )
