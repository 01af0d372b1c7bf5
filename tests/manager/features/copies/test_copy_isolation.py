"""A copy reaches nothing but its own services and storage, whichever write would change that."""

import pytest
from lib.managers.features import create_service, update_service
from lib.worlds.copy_world import CopyWorld, copy_of_shop, service, volume
from lib.worlds.release_world import with_container
from msgspec.structs import replace

from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.core.operations.stacks import remove_stack
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound, PermissionDenied
from pyswarm.proto.model.confinement import Confinement
from pyswarm.proto.model.copies import CopyRequest, StackCopy
from pyswarm.proto.model.networks import NetworkReference
from pyswarm.proto.model.routes import Route
from pyswarm.proto.model.spec import CronSchedule, EndpointSpec, LogDriver, Mount, ReplicatedJob, VolumeSpec
from pyswarm.proto.model.states import MountType
from pyswarm.proto.model.users import UserRole

NFS = VolumeSpec(options={"type": "nfs", "device": "nas:/shop"})
NIGHTLY = {"job": ReplicatedJob(), "schedule": CronSchedule("0 3 * * *")}


def bind(path: str, **fields) -> Mount:
    return Mount(MountType.BIND, path, "/mnt", **fields)


def routed(spec, *hosts):
    return replace(spec, endpoint_spec=EndpointSpec(routes=tuple(Route(host=host, target_port=80) for host in hosts)))


def with_template(spec, **fields):
    return replace(spec, task_template=replace(spec.task_template, **fields))


def network_names(world, name):
    return [each.network_name for each in world.service(name).spec.task_template.networks]


@pytest.fixture
def world():
    world = CopyWorld()
    world.create_network("backbone")
    world.up("shop", service("shop", "db", volume("shop_data"), volume("media", "/media"), bind("/srv/pg")))
    return world


@pytest.fixture
def copied(world):
    world.up("pr", service("pr", "db", volume("pr_data")), copy=copy_of_shop())
    return world


def test_external_volumes_are_copied_and_external_networks_replaced(world):
    db = service("pr", "db", volume("pr_data"), volume("media", "/media"), on=["pr_default", "backbone"])
    draft = world.up("pr", db, service("pr", "plain", on=[]), copy=copy_of_shop())

    assert world.snapshot.find(StackCopy, "pr").volumes == {"shop_data": "pr_data", "media": "pr_external-media"}
    assert world.mounts("pr_db") == ["pr_data", "pr_external-media"]
    assert world.nodes_of("pr_db") == world.nodes_of("shop_db")
    names = network_names(world, "pr_db") + network_names(world, "pr_plain")
    assert names == ["pr_default", "pr_external-backbone", "pr_bridge"]
    assert all(world.network(name).spec.internal for name in names)
    assert "nothing on the network backbone can be reached" in draft.warnings[0]


def test_a_volume_with_another_name_gets_the_data_of_the_same_mount(world):
    world.up("pr", service("pr", "db", volume("pr_pictures", "/media")), copy=copy_of_shop())
    assert world.snapshot.find(StackCopy, "pr").volumes == {"shop_data": "pr_data", "media": "pr_pictures"}


def test_each_replica_gets_the_volume_of_its_slot(world):
    world.up("shop", service("shop", "queue", volume("shop_q-{{.Task.Slot}}"), replicas=2))
    world.up("pr", service("pr", "queue", volume("pr_q-{{.Task.Slot}}"), replicas=2), copy=copy_of_shop())
    assert {"shop_q-1": "pr_q-1", "shop_q-2": "pr_q-2"}.items() <= world.snapshot.find(StackCopy, "pr").volumes.items()


def test_schedules_routes_backups_and_log_collectors_are_cut_off(world):
    world.create(routed(service("shop", "web"), "shop.example.com"))
    backed_up = volume("pr_data", volume=VolumeSpec(labels={"pyswarm.backup": "offsite"}))
    web = routed(service("pr", "web", backed_up), "shop.example.com", "pr.example.com")
    web = with_template(web, log_driver=LogDriver("gelf"))
    world.up("pr", web, service("pr", "mailer", **NIGHTLY), copy=copy_of_shop())

    web = world.service("pr_web").spec
    assert [route.host for route in web.endpoint_spec.routes] == ["pr.example.com"]
    assert (web.labels["com.pyswarm.backup"], web.task_template.log_driver.name) == ("off", "")
    assert "pyswarm.backup" not in web.task_template.container_spec.mounts[0].volume.labels
    assert world.service("pr_mailer").spec.schedule.suspended


@pytest.mark.parametrize(
    ("spec", "allow"),
    [
        (service("pr", "db", bind("/srv/uploads")), "shared-storage"),
        (service("pr", "db", bind("/srv/pg/sockets", read_only=True)), "shared-storage"),
        (service("pr", "db", bind("/mnt", read_only=True, read_only_non_recursive=True)), "shared-storage"),
        (service("pr", "db", volume("pr_nas", volume=NFS)), "shared-storage"),
        (service("pr", "db", volume("pr_disk", volume=VolumeSpec("ebs"))), "shared-storage"),
        (service("pr", "db", bind("/var/run/docker.sock", read_only=True)), "host"),
        (service("pr", "db", bind("/", read_only=True)), "host"),
        (service("pr", "db", on=["host"]), "host"),
        (service("pr", "db", container={"capability_add": ("CAP_NET_ADMIN",)}), "host"),
        (service("pr", "db", container={"confinement": Confinement(privileged=True)}), "host"),
    ],
)
def test_what_cannot_be_copied_or_cut_off_is_refused_unless_allowed(world, spec, allow):
    with pytest.raises(PermissionDenied, match="an isolated copy of stack shop may not") as refused:
        world.submit("pr", spec, copy=copy_of_shop())
    assert f"--allow {allow}" in refused.value.remedy
    assert world.snapshot.find(StackCopy, "pr") is None
    world.submit("pr", spec, copy=copy_of_shop(allow))


def test_other_storage_may_be_read_or_replaced(world):
    mounts = bind("/etc/localtime", read_only=True), volume("pr_nas", "/nas", volume=NFS)
    world.up("pr", service("pr", "db", *mounts), copy=copy_of_shop("empty-storage"))
    localtime, nas = world.service("pr_db").spec.task_template.container_spec.mounts
    assert (localtime, nas.source[:9], nas.volume.options) == (mounts[0], "pr_empty-", {})


def test_on_an_allowed_network_the_copy_takes_no_connections_from_the_source(world):
    world.up("pr", service("pr", "db", on=["backbone"]), copy=copy_of_shop("external-networks"))
    networks = world.service("pr_db").spec.task_template.networks
    assert {each.network_name: each.aliases for each in networks} == {"backbone": (), "pr_external-backbone": ("db",)}


@pytest.mark.parametrize(
    "change",
    [
        lambda spec: with_container(spec, mounts=(volume("shop_data"),)),
        lambda spec: with_container(spec, mounts=(bind("/srv/pg"),)),
        lambda spec: with_template(spec, networks=(NetworkReference(network_name="shop_default"),)),
        lambda spec: with_template(spec, networks=()),
        lambda spec: replace(spec, labels={**spec.labels, "com.pyswarm.backup": "on"}),
        lambda spec: replace(spec, labels={}),
    ],
)
def test_no_update_ends_the_isolation(copied, change):
    db = copied.service("pr_db")
    update_service(copied.snapshot, db.id, db.version, with_container(db.spec, env=("A=1",)))
    with pytest.raises(PermissionDenied):
        update_service(copied.snapshot, db.id, db.version, change(db.spec))


def test_no_other_stack_joins_a_copys_network(copied):
    with pytest.raises(PermissionDenied, match="belongs to the isolated copy pr"):
        create_service(copied.snapshot, service("shop", "mail", on=["pr_default"]), new_id=copied.new_id)


def test_a_plain_deploy_is_isolated_for_as_long_as_the_data_exists(copied):
    copied.apply(remove_stack(copied.snapshot, "pr")[0].changes)
    copied.lead_for(5)
    copied.up("pr", service("pr", "db", volume("pr_data"), on=["backbone"]))
    assert network_names(copied, "pr_db") == ["pr_external-backbone"]
    assert copied.deleted == []


def test_a_repeated_request_keeps_the_data_and_changes_nothing(copied):
    before = copied.snapshot.version
    copied.submit("pr", service("pr", "db", volume("pr_data")), copy=copy_of_shop())
    assert copied.snapshot.version == before
    with pytest.raises(FailedPrecondition, match="other exceptions"):
        copied.submit("pr", service("pr", "db"), copy=copy_of_shop("outbound"))


@pytest.mark.parametrize(
    ("stack", "request_", "error"),
    [
        ("shop", copy_of_shop(), InvalidArgument),
        ("shop_2", copy_of_shop(), InvalidArgument),
        ("pr", copy_of_shop("everything"), InvalidArgument),
        ("pr", CopyRequest("nothing"), NotFound),
        ("wiki", copy_of_shop(), AlreadyExists),
        ("old", copy_of_shop(), AlreadyExists),
    ],
)
def test_a_copy_replaces_no_stack_and_no_data(world, stack, request_, error):
    world.up("wiki", service("wiki", "web"))
    world.up("old", service("old", "db", volume("old_data")))
    world.apply(remove_stack(world.snapshot, "old")[0].changes)
    with pytest.raises(error):
        world.submit(stack, service(stack, "db"), copy=request_)


def test_a_copy_needs_rights_on_both_stacks_and_on_the_volumes(world):
    world.up("blog", service("blog", "db", volume("blog_data")))

    def submit(source, *stacks):
        rights = Rights(UserRole.OPERATOR, Scope(stacks))
        world.submit("pr", service("pr", "db", volume("pr_data")), copy=CopyRequest(source), rights=rights)

    for stacks in (["pr"], ["blog"]):
        with pytest.raises(PermissionDenied, match="not one of your stacks"):
            submit("blog", *stacks)
    with pytest.raises(PermissionDenied, match="elevated service"):
        submit("shop", "shop", "pr")
    submit("blog", "blog", "pr")
