"""A user gains nothing through a sidecar or init container that the main container would not give."""

import pytest
from lib.managers.access_api import OPERATOR, SHOP_OPERATOR, AccessApi, in_stack, label_of
from lib.specs.builders import a_revision, a_service
from lib.specs.companion_specs import SIDECAR_IMAGE, a_sidecar, moved_to_sidecar, with_companions
from lib.specs.elevated import ELEVATED, Edit, container, template, volume
from msgspec import json

from pyswarm.manager.api.access.elevation import elevations
from pyswarm.manager.api.access.redaction import redact
from pyswarm.manager.api.public import public
from pyswarm.manager.core.ownership.volume_names import volumes_used
from pyswarm.proto.errors import PermissionDenied
from pyswarm.proto.model.spec import (
    ConfigReference,
    ConfigSpec,
    HealthConfig,
    Mount,
    SecretReference,
    SecretSpec,
    ServiceSpec,
    VolumeSpec,
)
from pyswarm.proto.model.states import MountType
from pyswarm.proto.model.users import UserRole

WEB = in_stack("shop_web")
KEY = SecretSpec("shop_key", label_of("shop"), b"content")
OF_CONTAINERS = {
    name: edit(WEB)
    for name, edit in ELEVATED.items()
    if edit(WEB).task_template.container_spec != WEB.task_template.container_spec
}


@pytest.mark.parametrize("setting", OF_CONTAINERS)
def test_what_needs_an_admin_in_the_main_container_needs_one_in_a_sidecar(setting: str) -> None:
    spec = OF_CONTAINERS[setting]
    expected = [
        (f"companions.shipper.{each.field}", f"in container shipper, {each.message}") for each in elevations(spec)
    ]
    assert expected
    assert [(each.field, each.message) for each in elevations(moved_to_sidecar(spec))] == expected


OUTSIDE: dict[str, Edit] = {
    "the container label": container(labels=label_of("blog")),
    "volume blog_data is outside": volume("blog_data"),
    "secrets: secret blog_key was not found": container(secrets=(SecretReference(secret_name="blog_key"),)),
    "secret blog_key was not found": container(secrets=(SecretReference(secret_name="blog_key", variable="KEY"),)),
    "config blog_conf was not found": container(configs=(ConfigReference(config_name="blog_conf"),)),
}


@pytest.mark.parametrize("expected", OUTSIDE)
async def test_a_sidecar_cannot_use_anything_outside_the_scope(expected: str) -> None:
    api = await AccessApi.start()
    of_blog = SecretSpec("blog_key", label_of("blog"), b"a"), ConfigSpec("blog_conf", label_of("blog"), b"a")
    await api.deploy("blog", in_stack("blog_web"), *of_blog)
    api.act_as(SHOP_OPERATOR)
    with pytest.raises(PermissionDenied, match=expected):
        await api.create(moved_to_sidecar(OUTSIDE[expected](WEB)))


async def test_a_task_volume_belongs_to_no_stack() -> None:
    api = await AccessApi.start()
    api.act_as(SHOP_OPERATOR)
    mounts = (Mount(MountType.TASK, "blog_data", "/data"),)
    await api.create(with_companions(a_sidecar(mounts=mounts), spec=container(mounts=mounts)(WEB)))
    assert list(volumes_used(api.service("shop_web").spec)) == []


async def test_an_operator_cannot_change_what_a_privileged_sidecar_reads() -> None:
    uses_both = volume("shop_data")(container(secrets=(SecretReference(secret_name="shop_key"),))(in_stack("shop_a")))
    api = await AccessApi.start()
    await api.deploy("shop", moved_to_sidecar(ELEVATED["Confinement.privileged"](uses_both)), KEY)
    api.act_as(OPERATOR)
    with pytest.raises(PermissionDenied, match="service shop_a uses it"):
        await api.rotate("shop_key")
    with pytest.raises(PermissionDenied, match="an elevated service uses the volume shop_data"):
        await api.create(moved_to_sidecar(volume("shop_data")(in_stack("shop_web", image="registry.lab:5000/web:2"))))
    with pytest.raises(PermissionDenied, match="in container shipper"):
        await api.remove("shop_a")


@pytest.mark.parametrize(
    ("shared", "wanted", "is_covered"),
    [
        (volume(subpath="a")(WEB), template(fs_group="7")(volume(subpath="a")(WEB)), False),
        (volume(read_only=True)(WEB), template(fs_group="7")(volume(read_only=True)(WEB)), False),
        (volume()(WEB), template(fs_group="7")(volume()(WEB)), True),
        (volume(subpath="{{.Service.Name}}")(WEB), volume(subpath="{{.Service.Name}}")(in_stack("shop_db")), False),
        (volume(subpath="{{.Service.Name}}")(WEB), volume(subpath="{{.Service.Name}}")(WEB), True),
    ],
)
def test_a_partly_shared_volume_is_not_widened(shared: ServiceSpec, wanted: ServiceSpec, is_covered: bool) -> None:
    assert next(volumes_used(shared)).covers(next(volumes_used(wanted))) is is_covered


def test_viewers_and_workers_read_no_value_of_any_container() -> None:
    probe = HealthConfig(("HTTP", "80/"), headers=("Authorization: hunter2",))
    share = Mount(MountType.VOLUME, "data", "/d", volume=VolumeSpec(options={"o": "password=hunter2"}))
    values = {"env": ("PASSWORD=hunter2",), "healthcheck": probe, "readiness": probe, "mounts": (share,)}
    service = a_service(spec=with_companions(a_sidecar(**values), spec=container(**values)(WEB)))
    for subject in (service, a_revision(service)):
        for_viewer = json.encode(redact(subject, UserRole.VIEWER, None)).decode()
        assert "hunter2" not in for_viewer + json.encode(public(subject)).decode()
        assert (for_viewer.count("Authorization: (hidden)"), SIDECAR_IMAGE in for_viewer) == (4, True)
