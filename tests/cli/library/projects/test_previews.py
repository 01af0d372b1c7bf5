"""Previews and scoped users keep to their own volumes, networks, secrets, ports and hosts."""

from pathlib import Path

import pytest
from lib.specs.builders import a_service
from lib.worlds.volume_world import BIND, LOCAL, mounting, read_only
from msgspec.structs import replace

from pyswarm.cli.compose.conventions.copies import as_preview, within_scope
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.conventions.networking import with_compose_networking
from pyswarm.cli.library.projects.loading import ProjectOptions, load_project, parse_project
from pyswarm.cli.library.projects.previews import assign_ports, check_hosts, check_leaves_data
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, InvalidStackFile, ResourceExhausted
from pyswarm.proto.model.objects import STACK_LABEL, Service
from pyswarm.proto.model.routes import Route
from pyswarm.proto.model.spec import EndpointSpec, Mount, PortConfig, ServiceSpec
from pyswarm.proto.model.users import PortRange, UserSpec

NAMED = """
name: shop
services:
  web:
    image: web
    container_name: site
    volumes: ["data:/a", "same:/b", "plain:/c", "alias:/d", "shared:/e"]
    networks: [lan, proxy]
    secrets: [key]
volumes:
  data: {name: production}
  same: {name: production}
  plain: {}
  alias: {name: shop_plain}
  shared: {external: true}
networks:
  lan: {name: lan, ipam: {config: [{subnet: 172.20.0.0/24}]}}
  proxy: {external: true}
secrets:
  key: {name: api-key, content: x}
"""
RANGE = (PortRange(8000, 8002),)


def load(folder: Path, text: str, name: str = "") -> Project:
    (folder / "compose.yaml").write_text(text)
    return load_project(ProjectOptions(files=(str(folder / "compose.yaml"),), name=name))


def volumes(project: Project) -> list[str]:
    return [mount.source for mount in parse_project(project).services[0].task_template.container_spec.mounts]


def test_the_main_project_is_unchanged(tmp_path: Path) -> None:
    project = load(tmp_path, NAMED, "shop")
    assert as_preview(project) is project


def test_a_preview_has_its_own_objects_and_is_warned_of_external_ones(tmp_path: Path) -> None:
    project = with_compose_networking(as_preview(load(tmp_path, NAMED, "pr")))
    stack = parse_project(project)
    assert volumes(project) == ["pr_data", "pr_data", "pr_plain", "pr_plain", "shared"]
    assert [(network.name, network.subnets) for network in stack.networks] == [("pr_lan", ())]
    assert [secret.name for secret in stack.secrets] == ["pr_key"]
    assert {use.network_name: "site" in use.aliases for use in stack.services[0].task_template.networks} == {
        "pr_lan": True,
        "proxy": False,
    }
    warning, of_subnet = stack.warnings
    assert "networks.lan.ipam is ignored: the main project has that subnet" in of_subnet
    assert "external volume shared is shared with shop" in warning
    assert "external network proxy" in warning


def test_a_stack_keeps_the_named_volume_that_it_already_uses(tmp_path: Path) -> None:
    assert volumes(as_preview(load(tmp_path, NAMED, "live"), {("volumes", "production")}))[0] == "production"


@pytest.mark.parametrize(("device", "is_refused"), [(":/prod", True), (":/${COMPOSE_PROJECT_NAME}/db", False)])
def test_a_preview_does_not_write_to_the_main_projects_share(tmp_path: Path, device: str, is_refused: bool) -> None:
    text = "name: shop\nservices: {web: {image: web, volumes: ['db:/db']}}\nvolumes:\n  db:\n"
    project = load(tmp_path, f"{text}    driver_opts: {{type: nfs, o: addr=nas, device: '{device}'}}", "pr")
    if is_refused:
        with pytest.raises(InvalidStackFile, match="would write to :/prod"):
            as_preview(project)
    else:
        assert volumes(as_preview(project)) == ["pr_db"]


def test_a_scoped_user_gets_the_stacks_names_and_an_admin_then_keeps_them(tmp_path: Path) -> None:
    project = load(tmp_path, NAMED)
    scoped = within_scope(project, UserSpec(stacks=("shop",), networks=("LAN",)), ())
    assert volumes(scoped) == ["shop_data", "shop_data", "shop_plain", "shop_plain", "shared"]
    assert list(parse_project(scoped).external_networks) == ["lan", "proxy"]
    assert "volume production is named shop_data" in scoped.warnings[0]
    assert volumes(within_scope(project, None, ()))[0] == "production"
    assert volumes(within_scope(project, None, {("volumes", "shop_data")}))[:2] == ["shop_data"] * 2


def test_a_fixed_address_is_dropped_with_its_subnet_unless_a_service_needs_it(tmp_path: Path) -> None:
    text = """
services:
  dns: {image: dns, networks: {default: {ipv4_address: 172.20.0.2}}}
  web: {image: web, environment: {UPSTREAM: "%s:53"}}
networks: {default: {ipam: {config: [{subnet: 172.20.0.0/24}]}}}
"""
    user = UserSpec(stacks=("shop",))
    stack = parse_project(within_scope(load(tmp_path, text % "172.20.0.25"), user, ()))
    subnet_warning, address_warning = stack.warnings
    assert stack.networks[0].subnets == ()
    assert "networks.default.ipam is ignored: your user" in subnet_warning
    assert "compose.yaml:3:42: services.dns.networks.default.ipv4_address is ignored: your user" in address_warning
    project = load(tmp_path, text % "172.20.0.2")
    with pytest.raises(InvalidStackFile, match=r"compose\.yaml:4:.*172\.20\.0\.2 is used here"):
        within_scope(project, user, ())
    assert parse_project(within_scope(project, user, {("subnets", "172.20.0.0/24")})).networks[0].subnets


def spec_of(stack: str, *published: int, host: str = "") -> ServiceSpec:
    ports = tuple(PortConfig(target_port=80, published_port=number) for number in published)
    endpoint = EndpointSpec(ports=ports, routes=(Route(host, target_port=80),) if host else ())
    return ServiceSpec(name=f"{stack}_web", labels={STACK_LABEL: stack}, endpoint_spec=endpoint)


def deployed(spec: ServiceSpec) -> Service:
    return replace(a_service(spec.name), spec=spec, ports=spec.endpoint_spec.ports)


def assign(spec: ServiceSpec, *others: ServiceSpec, may_move: bool = True, allowed=RANGE) -> ServiceSpec:
    stack = spec.labels[STACK_LABEL]
    return assign_ports([spec], list(map(deployed, others)), stack=stack, allowed=allowed, may_move=may_move)[0]


def numbers(spec: ServiceSpec) -> list[int]:
    return [port.published_port for port in spec.endpoint_spec.ports]


def test_a_taken_port_is_replaced_by_one_that_the_preview_keeps() -> None:
    main, preview = spec_of("shop", 8000), spec_of("pr", 8000)
    other = assign(spec_of("other", 8000), main)
    first = assign(preview, main, other)
    assert (numbers(other), numbers(first)) == ([8001], [8002])
    assert assign(preview, main, first) == assign(preview, first) == first
    assert numbers(assign(spec_of("pr", 8001), main, first)) == [8001]
    assert numbers(assign(preview, main, allowed=())) == [30000]
    with pytest.raises(ResourceExhausted, match="no port in 8000-8002 is free"):
        assign(spec_of("third", 8000), main, other, first)


def test_ports_without_a_number_get_one_in_the_users_range() -> None:
    spec = spec_of("shop", 0, 0, 8000)
    first = assign(spec, may_move=False)
    assert numbers(first) == [8001, 8002, 8000]
    assert assign(spec, first, may_move=False) == first
    assert assign(spec, may_move=False, allowed=()) == spec


def test_a_taken_host_is_refused() -> None:
    main = deployed(spec_of("shop", host="shop.test"))
    check_hosts([spec_of("pr", host="pr.shop.test")], [main], "pr")
    with pytest.raises(AlreadyExists, match="service shop_web has it") as raised:
        check_hosts([spec_of("pr", host="shop.test")], [main], "pr")
    assert "${COMPOSE_PROJECT_NAME}.shop.test" in raised.value.remedy


@pytest.mark.parametrize("mount", [BIND, LOCAL])
def test_a_preview_does_not_begin_to_write_the_main_projects_data(mount: Mount) -> None:
    def writer(stack: str, mount: Mount = mount) -> Service:
        return a_service(stack, spec=mounting(mount, name=f"{stack}_db", labels={STACK_LABEL: stack}))

    def check(preview: Service, *deployed: Service) -> None:
        check_leaves_data([preview.spec], deployed, preview="pr", main="shop")

    with pytest.raises(FailedPrecondition, match="preview pr would write the data of project shop"):
        check(writer("pr"), writer("shop"))
    check(writer("pr"))
    check(writer("pr", read_only(mount)), writer("shop"))
    check(writer("pr"), writer("shop"), writer("pr"))
