"""Roles and scopes hold through Docker's API, because the engine calls the manager as the user."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from lib.docker_api.user_clients import TlsClient, WatchedNode, docker_certificates
from lib.managers.user_cluster import UserCluster
from lib.specs.elevated import ELEVATED

from pyswarm.common.docker_api.cluster.service_json import service_json
from pyswarm.common.rpc.tls import Certificates
from pyswarm.manager.api.access.elevation import elevations
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import ContainerSpec, ServiceSpec, TaskSpec
from pyswarm.proto.model.users import UserRole

pytestmark = pytest.mark.long

IMAGE = "localhost:1/web"
Clients = dict[str, TlsClient]

ELEVATED_IN_STACK_FILES = {
    "bind mount": {"volumes": ["/srv/db:/data"]},
    "volume options": {"volumes": ["bound:/data"]},
    "volume driver": {"volumes": ["plugged:/data"]},
    "capability": {"cap_add": ["SYS_ADMIN"]},
    "host network": {"networks": ["node"]},
    "log address": {"logging": {"driver": "syslog", "options": {"syslog-address": "unix:///run/example.sock"}}},
    "real-time limit": {"ulimits": {"rtprio": 99}},
    "a node's port": {"ports": ["22:80"]},
}


@pytest.fixture(scope="module")
def certificates(cluster: UserCluster) -> dict[str, Certificates]:
    return {
        "viewer": cluster.add_user("vera", UserRole.VIEWER).certificates,
        "operator": cluster.add_user("olga", UserRole.OPERATOR).certificates,
        "scoped": cluster.add_user("sam", UserRole.OPERATOR, stacks=("shop",)).certificates,
        "admin": cluster.add_user("ada", UserRole.ADMIN).certificates,
        "root": docker_certificates(cluster),
    }


@pytest.fixture
async def clients(port: int, certificates: dict[str, Certificates], tmp_path: Path) -> AsyncIterator[Clients]:
    async with AsyncExitStack() as stack:
        yield {
            name: await stack.enter_async_context(TlsClient(port, tmp_path / name, each))
            for name, each in certificates.items()
        }


async def deploy(client: TlsClient, name: str, **service: object) -> tuple[int, str]:
    stack = {
        "version": "3.9",
        "services": {"web": {"image": IMAGE, **service}},
        "networks": {"node": {"name": "host", "external": True}},
        "volumes": {
            "bound": {"driver_opts": {"type": "none", "o": "bind", "device": "/srv"}},
            "plugged": {"driver": "local-persist"},
        },
    }
    done = await client.docker("stack", "deploy", "--resolve-image", "never", "-c", "-", name, input=json.dumps(stack))
    return done.returncode, done.stderr


async def test_docker_stack_deploy_gives_an_operator_no_elevated_service(cluster: UserCluster, clients: Clients):
    async def refusals() -> dict[str, str]:
        results = {name: await deploy(clients["operator"], "up", **each) for name, each in cases.items()}
        return {name: error for name, (status, error) in results.items() if not (status and "needs an admin" in error)}

    cases = ELEVATED_IN_STACK_FILES
    assert await refusals() == {}
    assert cluster.snapshot.service_by_name("up_web") is None

    assert await deploy(clients["operator"], "up") == (0, "")
    plain = cluster.snapshot.service_by_name("up_web").spec
    assert await refusals() == {}
    assert cluster.snapshot.service_by_name("up_web").spec == plain

    mount = ("--mount-add", "type=bind,source=/srv/db,target=/data,readonly")
    assert (await clients["admin"].docker("service", "update", "--detach", *mount, "up_web")).stderr == ""
    scaled = await clients["operator"].docker("service", "scale", "--detach", "up_web=2")
    assert (scaled.returncode, scaled.stderr) == (0, "")
    update = ("service", "update", "--detach", "--no-resolve-image", "--image", "localhost:1/other", "up_web")
    assert "only an admin may change" in (await clients["operator"].docker(*update)).stderr


async def test_no_elevated_field_that_dockers_json_can_express_is_open_to_an_operator(
    cluster: UserCluster, clients: Clients
):
    """Root's identical request shows whether the JSON carries the field."""
    base = ServiceSpec(name="field", task_template=TaskSpec(container_spec=ContainerSpec(image=IMAGE)))
    statuses = {}
    for name, edit in ELEVATED.items():
        body = service_json(Service(id="new", spec=edit(base)), {})["Spec"]
        if (await clients["root"].ask("POST", "/services/create", body)).status == 201:
            stored = cluster.snapshot.service_by_name("field")
            await clients["root"].ask("DELETE", "/services/field")
            clients["root"].close()
            if elevations(stored.spec):
                statuses[name] = (await clients["operator"].ask("POST", "/services/create", body)).status
    assert {"Mount.type", "VolumeSpec.options", "ContainerSpec.capability_add", "LogDriver.options"} <= set(statuses)
    assert statuses == dict.fromkeys(statuses, 403)


async def test_concurrent_users_each_read_only_what_they_may(cluster: UserCluster, clients: Clients, node: WatchedNode):
    assert await deploy(clients["scoped"], "shop", environment={"PASSWORD": "shop-sesame"}) == (0, "")
    assert await deploy(clients["operator"], "payroll", environment={"PASSWORD": "payroll-sesame"}) == (0, "")
    label = ("--label", "com.docker.stack.namespace=payroll")
    await clients["operator"].docker("config", "create", *label, "payroll_site", "-", input="sesame")
    assert (await deploy(clients["scoped"], "payroll"))[0]
    assert "needs the role operator" in (await deploy(clients["viewer"], "shop"))[1]

    async def everything(client: TlsClient) -> str:
        texts = []
        for path in ("services", "services/shop_web", "tasks", "configs", "networks", "networks/shop_default", "swarm",
                     "info", "nodes", "events?since=1&until=4000000000"):  # fmt: skip
            response = await client.ask("GET", f"/{path}")
            assert response.status == 200, (path, response)
            texts.append(response.body or await client.until(b"\n\r\n"))
            client.close()
        return b"".join(texts).decode()

    viewer, scoped, operator = await asyncio.gather(*(everything(clients[n]) for n in ("viewer", "scoped", "operator")))
    assert node.local_uses == []
    planted = ("shop_web", "payroll", "shop-sesame", "payroll-sesame", "c2VzYW1l", "SWMTKN")
    assert [each for each in planted if each in operator] == list(planted[:-1])
    assert [each for each in planted if each in viewer] == ["shop_web", "payroll"]
    assert [each for each in planted if each in scoped] == ["shop_web", "shop-sesame"]
    assert (await clients["scoped"].ask("GET", "/services/payroll_web")).status == 404
    tokens = (await clients["admin"].ask("GET", "/swarm")).json["JoinTokens"]
    assert tokens["Worker"] == cluster.root_ca.join_tokens.worker


async def test_a_viewers_events_end_at_until(clients: Clients):
    filters = ("--filter", "type=container", "--filter", "container=shop_web.1")
    done = await clients["viewer"].docker("events", "--until", "-300ms", *filters)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
