"""From a Compose file to what Docker's API shows of its tasks: names, labels and exposed ports."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from pyswarm.cli.compose.conventions.networking import with_compose_networking
from pyswarm.cli.library.projects.container_labels import ContainerLabels
from pyswarm.cli.library.projects.loading import ProjectOptions, load_project, parse_project
from pyswarm.common.docker_api.container_list import filter_containers
from pyswarm.common.docker_api.container_networks_mounts import all_exposed_ports
from pyswarm.common.docker_api.container_state import ContainerView
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.rules.names.container_references import container_candidate
from pyswarm.common.rules.names.reference_resolution import resolve
from pyswarm.engine.docker_json.compose_lists import for_compose
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.model.objects import NodeDescription, Task
from pyswarm.proto.model.spec import OneOff, ServiceSpec
from pyswarm.proto.v1 import local_pb2
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.agent.tasks.container_config import compose_labels, container_config
from pyswarm.worker.agent.tasks.journal import AcceptedTask
from pyswarm.worker.agent.tasks.members import members_of
from pyswarm.worker.network.port import JoinedNetwork

DB = "db: {image: db, container_name: postgres, expose: [5432, 53/UDP, 7000-7001]}"


def plan(folder: Path, *services: str, deployed=(), is_scoped=False, name=""):
    """Return the labels of a project, and its specs as they are parsed."""
    (folder / "compose.yaml").write_text("\n  ".join(("name: shop\nservices:", *services)))
    project = load_project(ProjectOptions(files=(str(folder / "compose.yaml"),), name=name))
    labels = ContainerLabels(project, {spec.name: spec for spec in deployed}, is_scoped=is_scoped)
    return labels, list(parse_project(with_compose_networking(project)).services)


def deploy(folder: Path, *services: str, **options) -> list[ServiceSpec]:
    labels, specs = plan(folder, *services, **options)
    return labels.add_to(specs)


def containers(spec: ServiceSpec, id="t1", *, slot=1, state=pb.CONTAINER_RUNNING, at=0) -> list[ContainerView]:
    """Return the containers of one task, the main one last."""
    task = AcceptedTask(Task(id, slot=slot), spec.task_template, spec.endpoint_spec.ports, spec.name)
    views = []
    for member in members_of(task):
        config = container_config(task, node_id="n", node=NodeDescription(), joined=JoinedNetwork(""), member=member)
        config.labels.update(compose_labels(task, member))
        views.append(ContainerView(pb.Container(id=member.id, config=config, state=state, created_at=at)))
    return views


def standalone(name: str, labels=None) -> ContainerView:
    config = pb.ContainerConfig(name=name, restartable=True, labels=labels)
    record = local_pb2.StandaloneContainer(spec=local_pb2.StandaloneSpec(name=name))
    return ContainerView(pb.Container(id="a" * 64, config=config, state=pb.CONTAINER_RUNNING), record)


def find(name: str, *views: ContainerView) -> str:
    return resolve(name, [container_candidate(view.container) for view in views]).id


def test_a_task_shows_composes_name_labels_and_ports(tmp_path: Path) -> None:
    db, web = deploy(tmp_path, DB, "web.app: {image: web, ports: ['8080:80'], scale: 2}")
    (first,), (second,) = containers(db), containers(web, slot=2)
    assert (first.name, second.name) == ("postgres", "shop-web.app-2")
    assert all_exposed_ports(first, ["9/tcp"]) == ["53/udp", "5432/tcp", "7000/tcp", "7001/tcp", "9/tcp"]
    assert all_exposed_ports(second, ()) == ["80/tcp"]
    keys = ("project", "service", "container-number", "oneoff")
    assert [second.container.config.labels[f"com.docker.compose.{k}"] for k in keys] == [
        "shop",
        "web.app",
        "2",
        "False",
    ]
    for name in ("^/postgres$", "shop_db", "shop_db.1"):
        assert filter_containers([first, second], {}, Filters({"name": (name,)}), include_all=False) == [first]


@pytest.mark.parametrize("waits", ["", ", depends_on: {vpn: {condition: service_healthy}}"])
def test_services_that_share_a_network_keep_their_own_names_and_labels(tmp_path: Path, waits: str) -> None:
    vpn = "vpn: {image: vpn, labels: [vpn], healthcheck: {test: 'true'}}"
    (spec,) = deploy(tmp_path, vpn, f"app: {{image: app, labels: [app], network_mode: 'service:vpn'{waits}}}")
    shown = {view.name: {"vpn", "app"} & set(view.container.config.labels) for view in containers(spec)}
    assert shown == {"shop-vpn-1": {"vpn"}, "shop-app-1": {"app"}}


def test_other_sidecars_and_one_off_commands_do_not_get_the_name(tmp_path: Path) -> None:
    (spec,) = deploy(tmp_path, "db: {image: db, container_name: postgres, sidecars: {log: {image: log}}}")
    assert [view.name for view in containers(spec)] == ["shop_db.1.t1-log", "postgres"]
    job = replace(spec, task_template=replace(spec.task_template, one_off=OneOff("db")))
    assert containers(job)[-1].name == "shop_db.1.t1"


def test_a_name_means_a_standalone_container_or_else_the_current_task_of_one_stack(tmp_path: Path) -> None:
    (db,) = deploy(tmp_path, DB)
    tasks = [*containers(db, "old"), *containers(db, "failed", state=pb.STOPPED, at=2), *containers(db, "new", at=1)]
    assert find("/postgres", *tasks) == find("shop_db.1", *tasks) == "new"
    assert find("postgres", *tasks, standalone("postgres")) == "a" * 64
    (other,) = containers(db, "other", state=pb.STOPPED)
    other.container.config.labels["com.docker.stack.namespace"] = "blog"
    with pytest.raises(InvalidArgument):
        find("postgres", *tasks, other)


def test_a_scoped_user_or_a_preview_gets_no_name_outside_its_stack(tmp_path: Path) -> None:
    labels, specs = plan(tmp_path, DB, "web: {image: web, container_name: shop-front}", is_scoped=True)
    assert [containers(spec)[0].name for spec in labels.add_to(specs)] == ["shop-db-1", "shop-front"]
    assert ["services.db.container_name is only a DNS name" in line for line in labels.warnings(())] == [True]
    assert containers(*deploy(tmp_path, DB, name="pr"))[0].name == "pr-db-1"
    by_admin = deploy(tmp_path, DB)
    assert deploy(tmp_path, DB, deployed=by_admin, is_scoped=True) == by_admin


def test_a_service_of_an_earlier_release_gets_the_labels_with_its_next_change(tmp_path: Path) -> None:
    _, earlier = plan(tmp_path, DB)
    labels, specs = plan(tmp_path, DB, deployed=earlier)
    assert labels.add_late(labels.add_to(specs), ()) == earlier
    assert "--force-recreate" in labels.warnings(["shop_db"])[0]
    assert labels.add_late(specs, ["shop_db"]) == deploy(tmp_path, DB) != earlier


def test_bad_and_endless_exposed_ports_do_no_harm(tmp_path: Path) -> None:
    labels, specs = plan(tmp_path, "db: {image: db, expose: ['80:80', 0-99999]}")
    assert "services.db.expose has an entry" in labels.warnings(())[0]
    assert len(all_exposed_ports(containers(*labels.add_to(specs))[0], ())) == 1024


def test_docker_compose_may_look_at_tasks_but_not_replace_them(tmp_path: Path) -> None:
    filters = Filters({"label": ("com.docker.compose.project=shop", "com.docker.compose.config-hash")})
    (task,) = containers(*deploy(tmp_path, DB))
    (impostor,) = containers(*plan(tmp_path, DB)[1], "t2")
    assert for_compose([impostor, task], filters, include_all=False) == [task]
    with pytest.raises(FailedPrecondition, match="project shop runs as a stack"):
        for_compose([task], filters, include_all=True)
    own = standalone("shop-db-1")
    assert for_compose([task, own], filters, include_all=True) == [own]
    assert for_compose([task], Filters({"label": ("com.docker.compose.project=shop",)}), include_all=True) == [task]
