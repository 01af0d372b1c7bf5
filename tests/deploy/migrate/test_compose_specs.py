"""Compose's containers become services that run the same thing, also after `switch` has stopped them."""

import pytest
from msgspec.structs import replace

from pyswarm.common.docker_api.container_networks_mounts import exposed_ports
from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.common.specs.compose_labels import task_labels
from pyswarm.common.specs.storage.replica_volumes import replica_volume_name
from pyswarm.common.values.container_name import COMPOSE_NAME_LABEL
from pyswarm.deploy.migrate.plan.compose_containers import service_containers, start_order
from pyswarm.deploy.migrate.plan.compose_specs import translate_project
from pyswarm.deploy.migrate.plan.records import Host, Project
from pyswarm.deploy.migrate.plan.stack_file import stack_of
from pyswarm.proto.model.spec import Dependency, PortConfig, VolumeSpec
from pyswarm.proto.model.states import PublishMode, RestartCondition, StartCondition

IMAGE = {"Entrypoint": ["init"], "Cmd": ["serve"], "Env": ["PATH=/bin"]}
A, B = "a" * 64, "b" * 64
NFS = {"type": "nfs", "o": "addr=192.0.2.1", "device": ":/export"}


def container(service, number=1, *, status="running", config=None, host=None, mounts=(), bound=None, **labels):
    labels = {"project": "shop", "service": service, "container-number": str(number), "oneoff": "False"} | labels
    return {
        "Id": (id := f"{service}{number}".ljust(64, "0")),
        "Name": f"/shop-{service}-{number}",
        "Image": "sha256:1",
        "State": {"Status": status, "Running": status != "exited"},
        "Mounts": list(mounts),
        "Config": IMAGE
        | {"Image": "registry.lab/app:1", "Hostname": id[:12]}
        | {"Labels": {f"com.docker.compose.{key}": value for key, value in labels.items()}}
        | (config or {}),
        "HostConfig": {"NetworkMode": "shop_default", "ShmSize": 64 << 20, "MaskedPaths": ["/proc/kcore"]}
        | (host or {}),
        "NetworkSettings": {"Ports": bound, "Networks": {"shop_default": {"Aliases": [service, id[:12]]}}},
    }


def volume(name, target="/data"):
    return {"Type": "volume", "Name": name, "Destination": target, "RW": True}


def translate(*containers, driver="bridge", **fields):
    images = {"sha256:1": JsonObject(IMAGE)}
    project = Project(machine="m", name="shop", containers=tuple(map(JsonObject, containers)), image_configs=images)
    volumes = [{"Name": name, "Driver": "local", "Options": NFS if name == "nfs" else None} for name in (A, B, "nfs")]
    network = JsonObject({"Name": "shop_default", "Driver": driver})
    host = Host(name="m", volumes=tuple(map(JsonObject, volumes)), networks=(network,), projects=(project,))
    return translate_project(replace(project, **fields), host, "m1")


def test_a_stopped_project_gives_the_specs_from_before_the_stop():
    running = container("db", host={"RestartPolicy": {"Name": "on-failure", "MaximumRetryCount": 3}})
    (record,) = service_containers([JsonObject(running)])
    stopped = container("db", status="exited") | {"Name": f"/{record.marked_name}"}
    (spec,) = translate(running).services
    assert translate(stopped).services == [spec]
    assert (spec.replicas_max, spec.task_template.placement.constraints) == (1, ("node.hostname==m1",))
    policy = spec.task_template.restart_policy
    assert (policy.condition, policy.max_attempts) == (RestartCondition.ON_FAILURE, 3)
    assert spec.task_template.container_spec.confinement is None


@pytest.mark.parametrize(
    ("config", "command", "args"),
    [
        ({}, (), ()),
        ({"Cmd": ["work"]}, (), ("work",)),
        ({"Entrypoint": ["other"]}, ("other",), ("serve",)),
        ({"Entrypoint": []}, ("serve",), ()),
        ({"Entrypoint": [""], "Cmd": ["work"]}, ("work",), ()),
    ],
)
def test_only_what_differs_from_the_image_is_set(config, command, args):
    (spec,) = translate(container("db", config=config | {"Env": ["A={{.Name}}", "UNSET", "PATH=/bin"]})).services
    result = spec.task_template.container_spec
    assert (result.command, result.args, result.env) == (command, args, ('A={{"{{"}}.Name}}',))
    assert result.labels == {"com.docker.stack.namespace": "shop", "com.pyswarm.compose.service": "db"}


@pytest.mark.parametrize("names", [["postgres"], ["shop-db-1"], ["shop-db-1", "shop-db-2"], ["shop_db_1", "shop_db_2"]])
def test_tasks_get_the_names_and_exposed_ports_of_the_containers(names):
    config = {"ExposedPorts": {"53/udp": {}, "8000/tcp": {}}}
    replicas = (container("db", n, config=config) | {"Name": f"/{name}"} for n, name in enumerate(names, start=1))
    labels = translate(*replicas).services[0].task_template.container_spec.labels
    tasks = [task_labels(labels, slot=slot + 1, published=()) for slot in range(len(names))]
    assert [task[COMPOSE_NAME_LABEL] for task in tasks] == names
    assert exposed_ports(tasks[0]) == ["53/udp", "8000/tcp"]


def test_running_replicas_get_the_first_slots_and_their_own_anonymous_volumes():
    result = translate(container("db", 1, status="exited", mounts=[volume(A)]), container("db", 2, mounts=[volume(B)]))
    name = replica_volume_name("shop_db", "", "/data", is_per_node=False)
    assert [mount.source for mount in result.services[0].task_template.container_spec.mounts] == [name]
    assert {item.name[-1]: item.docker.text("Name") for item in result.volumes} == {"1": B, "2": A}


def test_a_shared_anonymous_volume_stays_shared_and_an_nfs_volume_is_not_borrowed():
    result = translate(*(container(key, mounts=[volume(A), volume("nfs", "/nfs")]) for key in ("db", "backup")))
    for spec in result.services:
        mounts = spec.task_template.container_spec.mounts
        assert [(mount.source, mount.volume) for mount in mounts] == [(A, None), ("nfs", VolumeSpec(options=NFS))]
    assert [item.name for item in result.volumes] == [A]


def test_a_mount_of_volumes_from_keeps_its_mode():
    (spec,) = translate(container("db", mounts=[volume("nfs") | {"RW": False}])).services
    assert [mount.read_only for mount in spec.task_template.container_spec.mounts] == [True]


def test_no_service_waits_for_a_step_that_has_run_or_for_a_cycle():
    depends_on = "db:service_healthy:false,setup:service_completed_successfully:false,absent"
    result = translate(
        container("db", depends_on="web"),
        container("web", depends_on=depends_on),
        container("setup", status="exited"),
    )
    assert {spec.name: (spec.replicas_max, spec.depends_on) for spec in result.services} == {
        "shop_setup": (0, ()),
        "shop_db": (1, ()),
        "shop_web": (1, (Dependency("shop_db", StartCondition.HEALTHY),)),
    }


def test_services_of_compose_1_start_in_the_order_of_their_creation():
    containers = [container(key, version="1.29.2") | {"Created": at} for key, at in (("web", "2"), ("db", "1"))]
    batches = start_order(service_containers(map(JsonObject, containers)))
    assert [[item.service for item in batch] for batch in batches] == [["db"], ["web"]]
    assert translate(*containers).services[1].depends_on == (Dependency("shop_db", StartCondition.STARTED),)


def publishing(*bindings):
    return {"PortBindings": {"80/tcp": [{"HostIp": address, "HostPort": port} for address, port in bindings]}}


def test_ports_stay_on_the_machine_and_on_loopback():
    (spec,) = translate(container("web", host=publishing(("127.0.0.1", "81"), ("::1", "81"), ("::", "82")))).services
    assert spec.endpoint_spec.ports == (
        PortConfig("", "tcp", 80, 81, PublishMode.HOST, "127.0.0.1"),
        PortConfig("", "tcp", 80, 82, PublishMode.HOST),
    )
    (scaled,) = translate(*(container("web", n, host=publishing(("", "90-99"))) for n in (1, 2))).services
    assert [port.published_port for port in scaled.endpoint_spec.ports] == [90, 91]


BIND = {"Type": "bind", "Source": "/srv/key", "Destination": "/run/secrets/key"}
ID = container("db")["Id"]


@pytest.mark.parametrize(
    ("settings", "project", "problem"),
    [
        ({"status": "restarting"}, {}, "is restarting"),
        ({"host": {"NetworkMode": "container:abc"}}, {}, "shares a namespace"),
        ({"host": publishing(("192.0.2.7", "80"))}, {}, "192.0.2.7"),
        ({"host": publishing(("", "80")), "bound": {"80/tcp": [{"HostIp": "127.0.0.1"}]}}, {}, "limits its ports"),
        ({}, {"image_configs": {}}, "no longer has the image"),
        ({}, {"driver": "macvlan"}, "has the driver macvlan"),
        ({"mounts": [BIND]}, {"missing_paths": frozenset({"/srv/key"})}, "/srv/key, which no longer exists"),
        ({}, {"written_files": {ID: ("/run/secrets", "/run/secrets/key")}}, "stored in the container itself"),
        ({}, {"written_files": {ID: ("/etc/app.conf",)}, "has_inline_configs": True}, "in the container itself"),
        ({"oneoff": "True"}, {}, "one-off container shop-db-1 is running"),
    ],
)
def test_what_cannot_move_is_a_blocker(settings, project, problem):
    (blocker,) = translate(container("db", **settings), **project).blockers
    assert problem in blocker


def test_a_privilege_that_nodes_deny_by_default_is_reported():
    (difference,) = translate(container("db", host={"Privileged": True, "CapAdd": ["NET_ADMIN"]})).differences
    assert difference.endswith("must allow: privileged")


def test_files_in_the_container_are_reported_but_not_mount_points_or_temporary_files():
    paths = ("/run/secrets", "/run/secrets/key", "/tmp/a", "/srv", "/srv/app.db")
    result = translate(container("db", mounts=[BIND]), written_files={ID: paths})
    assert result.blockers == []
    assert result.differences[0].endswith("into its container: /srv/app.db")


def test_the_limit_of_the_writable_layer_is_kept():
    result = translate(container("db", host={"StorageOpt": {"size": "2G"}}))
    assert result.services[0].task_template.container_spec.layer_limit_bytes == 2 << 30
    assert stack_of("shop", result.services, result.networks)[1] == []
