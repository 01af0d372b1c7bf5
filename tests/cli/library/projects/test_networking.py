"""A project's DNS names, networks, network modes and ports mean what they do under Compose."""

from pathlib import Path

import pytest

from pyswarm.cli.compose import StackFile
from pyswarm.cli.compose.conventions.networking import ContainerPlace, sidecar_places, with_compose_networking
from pyswarm.cli.library.projects.loading import ProjectOptions, load_project, parse_project
from pyswarm.cli.view.services.ports import ports_text
from pyswarm.proto.errors import InvalidStackFile
from pyswarm.proto.model.spec import Dependency, PortConfig, ServiceSpec
from pyswarm.proto.model.states import PublishMode, StartCondition, UpdateOrder


def load(folder: Path, text: str):
    (folder / "compose.yaml").write_text(f"name: shop\n{text}")
    return load_project(ProjectOptions(files=(str(folder / "compose.yaml"),)))


def parse(folder: Path, text: str) -> tuple[dict[str, ServiceSpec], StackFile]:
    stack = parse_project(with_compose_networking(load(folder, text)))
    return {spec.name.removeprefix("shop_"): spec for spec in stack.services}, stack


def aliases(spec: ServiceSpec) -> dict[str, set[str]]:
    return {use.network_name: {*use.aliases, *use.task_aliases} for use in spec.task_template.networks}


def test_composes_names_resolve_on_each_network(tmp_path: Path) -> None:
    specs, stack = parse(
        tmp_path,
        """
services:
  db: {image: db, container_name: postgres, networks: [back, default]}
  web: {image: web, links: ["db:database"], scale: 2}
networks:
  back: {driver: bridge, internal: true, driver_opts: {com.docker.network.bridge.name: br0}}
""",
    )
    names = {"db", "postgres", "shop-db-1"}
    assert aliases(specs["db"]) == {"shop_back": names, "shop_default": {*names, "database"}}
    assert aliases(specs["web"]) == {"shop_default": {"web", "shop-web-{{.Task.Slot}}"}}
    assert specs["web"].depends_on == (Dependency("shop_db", StartCondition.STARTED),)
    assert [(network.driver, network.internal) for network in stack.networks] == [("overlay", True), ("overlay", False)]
    assert stack.warnings == ()


def test_aliases_do_not_make_the_default_network_a_declared_one(tmp_path: Path) -> None:
    _, stack = parse(tmp_path, "services: {web: {image: web, container_name: site}}")
    assert (stack.implies_networks, stack.on_default_network) == (True, {"shop_web"})


def test_a_fixed_address_is_reserved_for_the_service(tmp_path: Path) -> None:
    _, stack = parse(
        tmp_path,
        """
services:
  dns: {image: dns, networks: {lan: {ipv4_address: 172.20.0.2}}}
  web: {image: web, networks: {lan: {ipv4_address: 172.20.0.3}}}
networks:
  lan: {ipam: {config: [{subnet: 172.20.0.0/24}]}}
""",
    )
    reserved = {"service:shop_dns": "172.20.0.2", "service:shop_web": "172.20.0.3"}
    assert stack.networks[0].subnets[0].aux_addresses == reserved
    assert stack.warnings == ()


STATELESS = """
services:
  dns: {image: dns, networks: {%s}}
networks:
  lan: {ipam: {config: [{subnet: 172.20.0.0/24}]}}
"""
FIXED = STATELESS % "lan: {ipv4_address: 172.20.0.2}"


def test_a_service_that_was_deployed_start_first_with_a_fixed_address_stays_unchanged(tmp_path: Path) -> None:
    released = parse(tmp_path, STATELESS % "lan: {}")[0]["dns"]  # up to 0.6.0, the address did not affect the spec
    assert released.update_config.order is UpdateOrder.START_FIRST

    stack = parse_project(with_compose_networking(load(tmp_path, FIXED)), {released.name: released})

    assert stack.services == (released,)


@pytest.mark.parametrize("earlier", [FIXED, STATELESS % "default: {}"], ids=["unchanged", "on another network"])
def test_a_service_that_can_get_its_fixed_address_updates_stop_first(tmp_path: Path, earlier: str) -> None:
    deployed = parse(tmp_path, earlier)[0]["dns"]

    (spec,) = parse_project(with_compose_networking(load(tmp_path, FIXED)), {deployed.name: deployed}).services

    assert spec.update_config.order is spec.rollback_config.order is UpdateOrder.STOP_FIRST


@pytest.mark.parametrize(("mode", "networks"), [("host", ["host"]), ("none", ["none"])])
def test_ports_are_discarded_without_a_network_of_ones_own(tmp_path: Path, mode: str, networks: list[str]) -> None:
    specs, _ = parse(tmp_path, f"services: {{web: {{image: web, network_mode: {mode}, ports: ['8080:80']}}}}")
    assert (list(aliases(specs["web"])), specs["web"].endpoint_spec.ports) == (networks, ())


def test_links_work_between_services_on_the_default_bridge(tmp_path: Path) -> None:
    text = "services: {db: {image: db, network_mode: bridge}, web: {image: web, network_mode: bridge, links: [db]}}"
    specs, _ = parse(tmp_path, text)
    assert "db" in aliases(specs["db"])["shop_default"]
    assert list(aliases(specs["web"])) == ["shop_default"]


@pytest.mark.parametrize(
    ("ports", "expected", "warnings"),
    [
        ("'127.0.0.1:8080:80', '9000:90'", "127.0.0.1:8080->80/tcp, *:9000->90/tcp", 0),
        ("'127.0.0.9:53-54:53-54/udp'", "127.0.0.9:53->53/udp, 127.0.0.9:54->54/udp", 0),
        ("'127.0.0.1:8080:80', '[::1]:8080:80'", "127.0.0.1:8080->80/tcp", 0),
        ("'[::1]:8080:80'", "127.0.0.1:8080->80/tcp", 1),
        ("{target: 80, published: 81, host_ip: 127.0.0.1}", "127.0.0.1:81->80/tcp", 0),
        ("'0.0.0.0:8080:80'", "*:8080->80/tcp", 0),
    ],
)
def test_a_loopback_address_is_kept(tmp_path: Path, ports: str, expected: str, warnings: int) -> None:
    specs, stack = parse(tmp_path, f"services: {{web: {{image: web, ports: [{ports}]}}}}")
    assert ports_text(specs["web"].endpoint_spec.ports) == expected
    assert len(stack.warnings) == warnings


def test_a_loopback_port_may_lack_a_number_or_be_in_host_mode(tmp_path: Path) -> None:
    ports = "['127.0.0.1::80', {target: 90, published: 90, host_ip: 127.0.0.1, mode: host}]"
    specs, _ = parse(tmp_path, f"services: {{web: {{image: web, ports: {ports}}}}}")
    assert specs["web"].endpoint_spec.ports == (
        PortConfig(target_port=80, host_ip="127.0.0.1"),
        PortConfig(target_port=90, published_port=90, publish_mode=PublishMode.HOST, host_ip="127.0.0.1"),
    )


SHARED = """
services:
  vpn:
    image: vpn
    container_name: tunnel
    cap_add: [NET_ADMIN]
    ports: ["8080:8080"]
    deploy: {resources: {limits: {memory: 100M}}}
  app:
    image: app
    network_mode: container:tunnel
    environment: {MODE: fast}
    volumes: ["data:/data"]
    healthcheck: {test: [CMD, "true"]}
    depends_on: {db: {condition: service_healthy}, vpn: {condition: %s}}
    deploy: {resources: {limits: {memory: 200M}}}
    restart: always
  helper.v2: {image: helper, network_mode: "service:app", container_name: aide}
  db: {image: db}
  web: {image: web, depends_on: [app], links: ["app:backend"]}
volumes: {data: {}}
"""


def test_services_in_anothers_network_become_its_sidecars(tmp_path: Path) -> None:
    text = SHARED % "service_started"
    places = {"app": ContainerPlace("vpn", "app"), "helper.v2": ContainerPlace("vpn", "helper_v2")}
    assert sidecar_places(load(tmp_path, text)) == places
    specs, stack = parse(tmp_path, text)
    task = specs["vpn"].task_template
    app, helper = task.companions
    assert (list(specs), task.main_container, app.name, helper.name) == (
        ["vpn", "db", "web"],
        "vpn",
        "app",
        "helper_v2",
    )
    assert (app.container_spec.env, app.container_spec.mounts[0].source) == (("MODE=fast",), "shop_data")
    assert (app.container_spec.healthcheck.test, app.resources.limits.memory_bytes) == (("CMD", "true"), 200 * 2**20)
    assert aliases(specs["vpn"])["shop_default"] >= {"vpn", "tunnel", "app", "aide", "helper.v2", "backend"}
    assert specs["vpn"].depends_on == (Dependency("shop_db", StartCondition.HEALTHY),)
    assert specs["web"].depends_on == (Dependency("shop_vpn", StartCondition.STARTED),)
    assert stack.warnings == ()


@pytest.mark.parametrize("condition", ["service_started", "service_healthy"])
def test_the_owners_user_namespace_is_the_tasks(tmp_path: Path, condition: str) -> None:
    specs, _ = parse(tmp_path, (SHARED % condition).replace("cap_add: [NET_ADMIN]", "userns_mode: auto"))
    assert specs["vpn"].task_template.container_spec.user_namespace == "auto"


def test_an_owner_that_must_be_healthy_first_blocks_the_start_of_the_others(tmp_path: Path) -> None:
    specs, stack = parse(tmp_path, SHARED % "service_healthy")
    task = specs["vpn"].task_template
    vpn, helper = task.companions
    assert (task.main_container, task.container_spec.image, task.container_spec.capability_add) == ("app", "app", ())
    assert (vpn.name, vpn.blocks_start, vpn.container_spec.capability_add) == ("vpn", True, ("NET_ADMIN",))
    assert (vpn.container_spec.env, vpn.container_spec.mounts, helper.blocks_start) == ((), (), False)
    assert [item.limits.memory_bytes >> 20 for item in (vpn.resources, task.resources)] == [100, 200]
    assert (len(specs["vpn"].endpoint_spec.ports), stack.warnings) == (1, ())


@pytest.mark.parametrize(
    ("first", "second", "message"),
    [
        ("ports: ['192.168.1.5:80:80']", "", "cannot be published only on 192.168.1.5"),
        ("ports: [{target: 80, host_ip: localhost}]", "", "is not an IP address"),
        ("ports: ['127.0.0.1:80:80', '80:81']", "", "published twice"),
        ("network_mode: 'service:b'", "network_mode: 'service:a'", "a joins b joins a"),
        ("network_mode: 'service:c'", "", "no such service"),
        ("network_mode: 'container:c'", "", "outside this project"),
        ("network_mode: 'service:b', scale: 2", "", "runs once in each task"),
        ("network_mode: 'service:b', networks: [default]", "", "cannot be combined"),
        ("network_mode: 'service:b'", "depends_on: {a: {condition: service_completed_successfully}}", "to complete"),
        ("pid: 'service:b'", "", "cannot see the processes"),
        ("ipc: 'service:b'", "", "cannot share memory"),
    ],
)
def test_what_cannot_work_is_refused_with_its_position(tmp_path: Path, first: str, second: str, message: str) -> None:
    with pytest.raises(InvalidStackFile, match=rf"compose.yaml:\d+:\d+: .*{message}") as raised:
        parse(tmp_path, f"services:\n  a: {{image: a, {first}}}\n  b: {{image: b, {second}}}")
    assert raised.value.remedy
