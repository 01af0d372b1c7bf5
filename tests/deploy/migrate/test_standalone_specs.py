"""Docker's standalone containers become pyswarm's, in the groups that they use."""

from msgspec.structs import replace

from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.deploy.migrate.docker.guards import written_sources
from pyswarm.deploy.migrate.plan.compose_containers import GUARD_NETWORK, original_name
from pyswarm.deploy.migrate.plan.planning import make_plan
from pyswarm.deploy.migrate.plan.records import DockerService, DockerTask, Host, Inventory, Plan, Project, Swarm
from pyswarm.proto.model.standalone import PortBinding, StandaloneEndpoint, StandaloneRestartPolicy

ANONYMOUS = "a" * 64
SUBNET = {"Config": [{"Subnet": "172.20.0.0/16"}]}
NETWORKS = (
    JsonObject({"Id": "n1", "Name": "proxy", "Driver": "overlay", "Scope": "swarm", "Attachable": True}),
    JsonObject({"Id": "n2", "Name": "private", "Driver": "bridge", "Scope": "local", "IPAM": SUBNET}),
)


def container(name, *, running=True, networks=None, volumes=(), config=None, **host_config):
    return {
        "Id": name.encode().hex().ljust(64, "0"),
        "Name": f"/{name}",
        "Image": "sha256:1",
        "State": {"Status": "running" if running else "exited", "Running": running},
        "Mounts": [{"Type": "volume", "Name": volume, "Destination": "/data", "RW": False} for volume in volumes],
        "Config": {"Image": "registry.test/app:1", **(config or {})},
        "HostConfig": host_config,
        "NetworkSettings": {"Networks": {"bridge": {}} if networks is None else networks},
    }


def service(name, *, anonymous=None, networks=(), **container_spec):
    template = {"ContainerSpec": {"Image": "registry.test/app:1", **container_spec}, "Networks": list(networks)}
    spec = JsonObject({"Name": name, "Mode": {"Replicated": {"Replicas": 1}}, "TaskTemplate": template})
    return DockerService(id=name, spec=spec, tasks=(DockerTask(docker_node_id="d", anonymous_volumes=anonymous or {}),))


def plan_of(*containers, services=()) -> Plan:
    project = Project(machine="m1", name="", containers=(), image_configs={"sha256:1": JsonObject({})})
    projects = (
        replace(project, name=original_name(item["Name"][1:]), containers=(JsonObject(item),), is_standalone=True)
        for item in containers
    )
    host = Host(
        name="m1",
        info=JsonObject({"Name": "m1", "Swarm": {"NodeID": "d"}}),
        volumes=tuple(JsonObject({"Name": name, "Driver": "local"}) for name in ("data", ANONYMOUS)),
        networks=NETWORKS,
        projects=tuple(projects),
    )
    swarm = Swarm(nodes=(JsonObject({"ID": "d"}),), services=tuple(services), networks=NETWORKS[:1])
    return make_plan(Inventory(hosts=(host,), swarm=swarm))


def test_a_container_keeps_its_settings_also_after_it_was_stopped_and_guarded():
    networks = {"private": {"Aliases": ["db"]}, "proxy": {"IPAMConfig": {"IPv4Address": "10.0.1.5"}}}
    settings = {"NetworkMode": "private", "PortBindings": {"80/tcp": [{"HostPort": "81"}]}}
    settings |= {"config": {"Env": ["A={{.Name}}"]}, "volumes": ["data"]}
    running = container("wiki", networks=networks, RestartPolicy={"Name": "always"}, **settings)
    stopped = container("wiki", running=False, networks=networks | {GUARD_NETWORK: {}}, **settings)
    (group,) = plan_of(running).groups
    assert plan_of(stopped | {"Name": "/wiki.pyswarm-running-always-0"}).groups[0].containers == group.containers
    spec = group.containers[0].spec
    assert (spec.name, spec.restart) == ("wiki", StandaloneRestartPolicy("always"))
    assert (spec.container_spec.image, spec.container_spec.env) == ("registry.test/app:1", ("A={{.Name}}",))
    assert spec.endpoints == (StandaloneEndpoint("private", ("db",)), StandaloneEndpoint("proxy"))
    assert spec.ports == (PortBinding("tcp", 80, "", 81),)
    assert [(mount.source, mount.read_only) for mount in spec.container_spec.mounts] == [("data", True)]
    assert [n.name for n in (*group.containers[0].local_networks, *group.networks)] == ["private", "proxy"]


def test_a_bridge_network_with_a_fixed_address_keeps_its_subnet():
    fixed = {"private": {"IPAMConfig": {"IPv4Address": "172.20.0.9"}}}
    (group,) = plan_of(container("db", networks=fixed), container("web", networks={"private": {}})).groups
    (network,) = group.networks
    assert (network.driver, network.attachable, network.subnets[0].subnet) == ("overlay", True, "172.20.0.0/16")
    assert [(item.spec.endpoints[0].address, item.local_networks) for item in group.containers] == [
        ("172.20.0.9", ()),
        ("", ()),
    ]


def test_containers_move_with_what_they_use_but_the_default_bridge_connects_nothing():
    vpn = container("vpn")
    plan = plan_of(
        container("backup", volumes=["data"]),
        container("wiki", networks={"proxy": {}}),
        container("linked", Links=["/db.pyswarm-running-no-0:/linked/store"]),
        container("db"),
        vpn,
        container("client", networks={}, NetworkMode=f"container:{vpn['Id']}", config={"Hostname": "copied"}),
        container("traefik", networks={"host": {}}, NetworkMode="host", config={"Image": "registry.test/traefik:v3"}),
        container("site", config={"Labels": {"traefik.http.routers.a.rule": "Host(`a`)"}}),
        container("alone"),
        services=[
            service("shop", Mounts=[{"Type": "volume", "Source": "data", "Target": "/d"}]),
            service("edge", networks=[{"Target": "n1"}]),
        ],
    )
    assert [(group.name, group.blockers) for group in plan.groups] == [
        (name, ()) for name in ("alone", "backup, shop", "client, vpn", "db, linked", "edge, wiki", "site, traefik")
    ]
    endpoints = {item.spec.name: item.spec.endpoints for group in plan.groups for item in group.containers}
    assert endpoints["client"] == (StandaloneEndpoint("container:vpn"),)
    assert endpoints["linked"] == (StandaloneEndpoint("bridge", links=("db:store",)),)


def test_a_container_that_shares_a_services_anonymous_volume_gets_no_second_copy():
    shop = service("shop", anonymous={"/cache": ANONYMOUS})
    (group,) = plan_of(container("backup", volumes=[ANONYMOUS]), services=[shop]).groups
    assert [volume.name for volume in group.volumes] == ["shop_cache"]
    assert group.containers[0].spec.container_spec.mounts[0].source == "shop_cache"


def test_a_reader_that_cannot_move_blocks_the_group_only_while_it_runs():
    shop = service("shop", Mounts=[{"Type": "volume", "Source": "data", "Target": "/d"}])
    (group,) = plan_of(container("dump", volumes=["data"], AutoRemove=True), services=[shop]).groups
    assert (group.members, group.may_stay) == (("dump", "shop"), False)
    assert "container dump on m1 cannot move: it was started with --rm" in group.blockers[0]
    (group,) = plan_of(container("dump", running=False, volumes=["data"], Runtime="kata"), services=[shop]).groups
    assert (group.blockers, group.containers) == ((), ())


def test_a_missing_image_blocks_only_its_own_group_and_not_its_way_back():
    rebuilt = container("app") | {"Image": "sha256:2"}
    app, other = plan_of(rebuilt, container("other")).groups
    assert ("no longer has the image" in app.blockers[0], other.blockers) == (True, ())
    assert plan_of(rebuilt | {"Name": "/app.pyswarm-running-no-0"}).groups[0].blockers == ()


def test_the_data_that_docker_must_no_longer_write_is_what_the_group_writes():
    def binds(*sources, **fields):
        return [{"Type": "bind", "Source": source, "Target": source, **fields} for source in sources]

    volume = {"Type": "volume", "Source": "data", "Target": "/d"}
    shop = service("shop", Mounts=[volume, *binds("/srv/shop/", "/run/docker.sock"), *binds("/etc", ReadOnly=True)])
    backup = container("backup", volumes=["data"])
    backup["Mounts"] += [{"Type": "bind", "Source": "/srv/dumps", "Destination": "/dumps", "RW": True}]
    (group,) = plan_of(backup, services=[shop]).groups
    assert written_sources(group, "m1") == {"data", "/srv/shop", "/srv/dumps"}
    assert written_sources(group, "w1") == {"data", "/srv/shop"}


def test_a_proxy_is_recognised_by_its_images_title_under_any_name():
    site = container("site", config={"Labels": {"traefik.http.routers.a.rule": "Host(`a`)"}})
    edge = container("edge", config={"Labels": {"org.opencontainers.image.title": "Traefik"}})
    whoami = container("whoami", config={"Image": "registry.test/traefik/whoami"})
    assert [group.name for group in plan_of(site, edge, whoami).groups] == ["edge, site", "whoami"]
    proxy = replace(service("proxy"), tasks=(DockerTask(docker_node_id="d", image_title="Traefik"),))
    assert [group.name for group in plan_of(site, services=[proxy]).groups] == ["proxy, site"]
