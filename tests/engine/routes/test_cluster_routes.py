"""The cluster's routes in front of a whole manager in memory."""

import base64
import json
import tempfile
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
from lib.docker_api.client import EngineClient, EngineResponse, running_engine
from lib.fakes.live_manager import LiveManager, live_manager
from lib.managers.features import create_service
from lib.specs.builders import a_network, a_node, a_service_spec, with_overlay
from msgspec.structs import replace

from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.common.node.addresses import InterfaceAddress
from pyswarm.common.node.node_record import NodeRecord, Role, to_json
from pyswarm.common.values.logins import password_login
from pyswarm.engine.routes.cluster.addresses import parse_addresses
from pyswarm.manager.store.changes import Create, Update
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.objects import STACK_LABEL, Scale, Service, UpdateStatus
from pyswarm.proto.model.spec import Autoscale, ContainerSpec, HealthConfig, ReplicatedMode, ServiceMode
from pyswarm.proto.model.states import JobState, UpdateState
from pyswarm.proto.paths import NodePaths

Json = dict[str, Any]


def a_body(name: str = "web", **template: Any) -> Json:
    return {"Name": name, "TaskTemplate": {"ContainerSpec": {"Image": "web:1"}, **template}}


def write_role(paths: NodePaths, role: Role) -> None:
    paths.node_file.write_text(json.dumps(to_json(NodeRecord(node_id="n1", cluster_id="c", role=role))))


@dataclass
class Cluster:
    engine: EngineClient
    manager: LiveManager

    async def create(self, body: Json, kind: str = "services") -> str:
        made = await self.engine.ask("POST", f"/{kind}/create", body)
        assert made.status == 201, made.body
        return str(made.json["ID"])

    async def get(self, path: str, filters: Json | None = None) -> Any:
        heard = await self.engine.ask("GET", f"{path}?filters={quote(json.dumps(filters))}" if filters else path)
        assert heard.status == 200, heard.body
        return heard.json

    async def update(
        self, path: str, body: Json, more: str = "", headers: dict[str, str] | None = None
    ) -> EngineResponse:
        """The leader's loops may change the object between the two requests."""
        while True:
            version = (await self.get(path))["Version"]["Index"]
            heard = await self.engine.ask("POST", f"{path}/update?version={version}{more}", body, headers or {})
            if b"update out of sequence" not in heard.body:
                return heard

    def runs(self, name: str, count: int = 1) -> Service:
        self.manager.until(lambda: len(self.manager.running(name)) == count)
        service = self.manager.snapshot.service_by_name(name)
        assert service is not None
        return service


@pytest.fixture
def paths() -> Iterator[NodePaths]:
    # Not pytest's directory: a unix socket's path has at most 107 characters.
    with tempfile.TemporaryDirectory(prefix="pyswarm-") as root:
        paths = NodePaths(Path(root))
        for folder in (paths.run, paths.certificates):
            folder.mkdir(parents=True)
        for name in ("root-ca.crt", "node.crt", "node.key"):
            (paths.certificates / name).write_text(name)
        yield paths


@pytest.fixture
async def cluster(paths: NodePaths) -> AsyncIterator[Cluster]:
    write_role(paths, "manager")
    with live_manager(paths.manager_socket) as manager:
        manager.add(with_overlay(a_node("n1")), with_overlay(a_node("n2"), 2))
        async with running_engine(paths) as engine:
            yield Cluster(engine, manager)


@pytest.mark.long
async def test_dockers_clients_see_an_autoscaled_count_and_cannot_change_or_drop_it(cluster: Cluster) -> None:
    autoscale = Autoscale(2, 20, nano_cpus=10**8)
    spec = replace(a_service_spec(replicas=3), autoscale=autoscale)
    cluster.manager.write(*create_service(cluster.manager.snapshot, spec, new_id=lambda: "s1").changes)
    cluster.manager.write(Update(replace(cluster.manager.snapshot.find(Scale, "s1"), replicas=6)))
    shown = (await cluster.get("/services/web"))["Spec"]
    assert shown["Mode"] == (await cluster.get("/services"))[0]["Spec"]["Mode"] == {"Replicated": {"Replicas": 6}}

    def with_count(replicas: int, **more: Any) -> Json:
        return {**shown, "Mode": {"Replicated": {"Replicas": replicas}}, **more}

    scaled = await cluster.update("/services/web", with_count(9))
    assert (scaled.status, b"--no-autoscale" in scaled.body) == (400, True)
    redeployed = await cluster.update("/services/web", with_count(3))
    assert redeployed.json["Warnings"] == ["the replica count 3 is ignored: web is autoscaled, and has 6 now"]
    assert (await cluster.update("/services/web", with_count(6, Labels={"a": "1"}))).json == {"Warnings": None}
    assert (await cluster.update("/services/web", with_count(5, Labels={"a": "2"}))).status == 200
    assert cluster.runs("web", 6).spec == replace(spec, labels={"a": "2"})
    assert (await cluster.get("/services/web"))["Spec"]["Mode"] == {"Replicated": {"Replicas": 6}}


@pytest.mark.long
@pytest.mark.parametrize("template", [{}, {"Networks": [{"Target": "net", "Aliases": ["w"]}]}])
async def test_an_identical_update_is_shown_as_in_docker_and_restarts_nothing(cluster: Cluster, template: Json) -> None:
    cluster.manager.write(Create(replace(a_network(), version=0)))
    await cluster.create(body := a_body(**template))
    stored, tasks = cluster.runs("web"), cluster.manager.running("web")
    for _ in range(2):
        before = await cluster.get("/services/web")
        assert (await cluster.update("/services/web", body)).json == {"Warnings": None}
        after = await cluster.get("/services/web")
        assert after["PreviousSpec"] == after["Spec"] == before["Spec"]
        assert after["Version"]["Index"] > before["Version"]["Index"]
    assert "UpdateConfig" not in after["Spec"]
    assert (cluster.runs("web").spec_version, cluster.manager.running("web")) == (stored.spec_version, tasks)


def images_in(service: Json) -> list[str]:
    return [service[name]["TaskTemplate"]["ContainerSpec"]["Image"] for name in ("PreviousSpec", "Spec")]


async def updated_to_second_image(cluster: Cluster) -> Json:
    await cluster.create(a_body())
    cluster.runs("web")
    await cluster.update("/services/web", body := a_body(ContainerSpec={"Image": "web:2"}))
    cluster.manager.write(Update(replace(cluster.runs("web"), update_status=UpdateStatus(UpdateState.COMPLETED))))
    return body


@pytest.mark.long
async def test_a_rollback_undoes_an_identical_update_first_and_says_so(cluster: Cluster) -> None:
    """Shepherd and CI scripts roll back whatever they last sent. That must not bring back an older version."""
    await cluster.update("/services/web", await updated_to_second_image(cluster))
    shown = await cluster.get("/services/web")
    assert (images_in(shown), "UpdateStatus" in shown) == (["web:2", "web:2"], False)
    (warning,) = (await cluster.update("/services/web", {}, "&rollback=previous")).json["Warnings"]
    assert "Roll back again" in warning
    assert images_in(await cluster.get("/services/web")) == ["web:1", "web:2"]
    assert (await cluster.update("/services/web", {}, "&rollback=previous")).json == {"Warnings": None}
    assert images_in(await cluster.get("/services/web")) == ["web:2", "web:1"]


@pytest.mark.long
async def test_a_real_update_after_an_identical_one_shows_its_previous_spec(cluster: Cluster) -> None:
    await cluster.update("/services/web", await updated_to_second_image(cluster))
    await cluster.update("/services/web", a_body(ContainerSpec={"Image": "web:3"}))
    assert images_in(await cluster.get("/services/web")) == ["web:2", "web:3"]


@pytest.mark.long
async def test_an_identical_update_during_a_rollout_leaves_the_rollback_in_reach(cluster: Cluster) -> None:
    await cluster.create(a_body())
    cluster.runs("web")
    cluster.manager.stuck.add("web:2")
    await cluster.update("/services/web", body := a_body(ContainerSpec={"Image": "web:2"}))
    service = cluster.manager.snapshot.service_by_name("web")
    assert service is not None
    cluster.manager.until(
        lambda: cluster.manager.snapshot.find(Service, service.id).update_status.state is UpdateState.UPDATING
    )
    await cluster.update("/services/web", body)
    assert images_in(await cluster.get("/services/web")) == ["web:1", "web:2"]


@pytest.mark.long
async def test_a_stopped_service_that_is_sent_back_as_shown_stays_stopped_with_its_count(cluster: Cluster) -> None:
    await cluster.create(body := a_body() | {"Mode": {"Replicated": {"Replicas": 2}}})
    cluster.manager.write(Update(replace(cluster.runs("web", 2), is_stopped=True)))
    await cluster.update("/services/web", (await cluster.get("/services/web"))["Spec"])
    stopped = cluster.runs("web", 0)
    assert (stopped.is_stopped, stopped.spec.mode) == (True, ServiceMode(ReplicatedMode(2)))
    assert "PreviousSpec" in await cluster.get("/services/web")
    await cluster.update("/services/web", body)
    assert not cluster.runs("web", 2).is_stopped


@pytest.mark.long
async def test_docker_cli_scales_a_pyswarm_service_without_replacing_its_task(cluster: Cluster) -> None:
    spec = a_service_spec(container=ContainerSpec(readiness=HealthConfig(("TCP", "80")), oom_score_adj=3), priority=4)
    cluster.manager.write(*create_service(cluster.manager.snapshot, spec, new_id=lambda: "s" * 25).changes)
    cluster.runs("web")
    (first,) = cluster.manager.running("web")
    done = await cluster.engine.docker("service", "scale", "--detach", "web=2")
    assert done.returncode == 0, done.stderr
    assert cluster.runs("web", 2).spec == replace(spec, mode=ServiceMode(ReplicatedMode(2)))
    assert first in cluster.manager.running("web")


@pytest.mark.long
async def test_an_update_needs_the_present_version_and_can_be_rolled_back(cluster: Cluster) -> None:
    await cluster.create(body := a_body())
    for query, status in (("", 400), ("?version=0", 500), ("?version=1", 500)):
        assert (await cluster.engine.ask("POST", f"/services/web/update{query}", body)).status == status
    cluster.manager.stuck.add("web:2")
    await cluster.update("/services/web", a_body(ContainerSpec={"Image": "web:2"}))
    assert (await cluster.update("/services/web", {}, "&rollback=previous")).status == 200
    assert (await cluster.get("/services/web"))["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"] == "web:1"


async def test_a_template_can_read_the_limits_of_a_task_without_any(cluster: Cluster) -> None:
    await cluster.create(a_body(Resources={"Limits": {}, "Reservations": {}}, Placement={}))
    cluster.runs("web")
    (task,) = await cluster.get("/tasks")
    assert task["Spec"]["Resources"] == {"Limits": {}, "Reservations": {}}
    assert (task["Spec"]["Placement"], task["Spec"]["ContainerSpec"]["DNSConfig"]) == ({}, {})


async def test_tasks_that_no_update_will_replace_are_up_to_date(cluster: Cluster) -> None:
    await cluster.create(a_body())
    cluster.runs("web")
    await cluster.update("/services/web", a_body(Placement={"Constraints": ["node.id!=other"]}))
    assert cluster.runs("web").spec_version == 2
    assert len(await cluster.get("/tasks", {"service": ["web"], "_up-to-date": ["true"]})) == 1


@pytest.mark.long
async def test_lists_are_filtered_and_include_addresses(cluster: Cluster) -> None:
    cluster.manager.write(Create(replace(a_network(), version=0)))
    await cluster.create(a_body("db", Networks=[{"Target": "net"}]) | {"Labels": {STACK_LABEL: "s"}})
    id = await cluster.create(a_body() | {"Mode": {"Global": {}}})
    cluster.runs("db")
    cluster.runs("web", 2)
    (task,) = await cluster.get("/tasks", {"label": [f"{STACK_LABEL}=s"], "desired-state": ["running"]})
    assert task["NetworksAttachments"][0]["Addresses"][0].endswith("/20")
    assert (await cluster.get(f"/tasks/{task['ID'][:12]}")) == task
    assert [each["NodeID"] for each in await cluster.get("/tasks", {"service": ["web", id], "node": ["n2"]})] == ["n2"]
    assert await cluster.get("/tasks", {"name": ["other"]}) == []
    assert [each["ID"] for each in await cluster.get("/services", {"mode": ["global"]})] == [id]
    db, web = await cluster.get("/services?status=true")
    assert db["Endpoint"]["VirtualIPs"][0]["Addr"].endswith("/20")
    assert web["ServiceStatus"] == {"RunningTasks": 2, "DesiredTasks": 2, "CompletedTasks": 0}


async def test_unsupported_settings_cause_a_warning(cluster: Cluster) -> None:
    made = await cluster.engine.ask("POST", "/services/create", a_body("") | {"Schedule": {"Cron": "*"}})
    (schedule,) = made.json["Warnings"]
    assert schedule.startswith("Schedule is ignored")


def registry_auth(password: str) -> dict[str, str]:
    return {"X-Registry-Auth": base64.b64encode(json.dumps({"username": "u", "password": password}).encode()).decode()}


@pytest.mark.long
async def test_a_registry_login_is_stored_kept_and_replaced_without_a_restart(cluster: Cluster) -> None:
    made = await cluster.engine.ask("POST", "/services/create", a_body(), registry_auth("old"))
    assert "Warnings" not in made.json
    body = a_body(ForceUpdate=1)
    assert b"previous spec" in (await cluster.update("/services/web", body, "&registryAuthFrom=previous-spec")).body
    assert b"unsupported" in (await cluster.update("/services/web", body, "&registryAuthFrom=other")).body
    assert (await cluster.update("/services/web", body, "&registryAuthFrom=spec")).status == 200
    before = cluster.runs("web")
    assert [stored.login for stored in before.logins] == [password_login("u", "old")]

    assert (await cluster.update("/services/web", body, headers=registry_auth("new"))).status == 200
    after = cluster.manager.snapshot.service_by_name("web")
    assert after is not None
    assert [stored.login for stored in after.logins] == [password_login("u", "new")]
    assert (after.spec_version, after.previous_spec) == (before.spec_version, before.previous_spec)
    assert password_login("u", "new").password not in json.dumps(await cluster.get("/services/web"))


@pytest.mark.long
@pytest.mark.parametrize("kind", ["secret", "config"])
async def test_only_labels_of_a_secret_or_config_can_change(cluster: Cluster, kind: str) -> None:
    body = {"Name": "key", "Data": "YWJj"}
    id, path = await cluster.create(body, f"{kind}s"), f"/{kind}s/key"
    before = await cluster.get(path)
    assert ("Data" in before["Spec"]) is (kind == "config")
    assert (await cluster.update(path, body)).status == 200
    assert await cluster.get(path) == before
    assert "only updates to Labels" in (await cluster.update(path, body | {"Data": "eHl6"})).message
    await cluster.update(path, body | {"Labels": {"a": "b"}})
    assert len(await cluster.get(f"/{kind}s", {"label": ["a=b"], "names": ["key"]})) == 1
    assert [len(await cluster.get(f"/{kind}s", {key: ["x", "ke"]})) for key in ("name", "names")] == [1, 0]
    assert (await cluster.engine.ask("POST", f"/{kind}s/create", body)).status == 409
    await cluster.create(a_body(ContainerSpec={"Image": "web:1", f"{kind}s": [{f"{kind}ID": id}]}))
    assert f"{kind} 'key' is in use by the following service: web" in (await cluster.engine.ask("DELETE", path)).message


async def test_nodes_and_the_swarm_are_updated(cluster: Cluster) -> None:
    await cluster.update("/nodes/n2", {"Availability": "pause", "Role": "worker", "Labels": {"a": "b"}})
    (node,) = await cluster.get("/nodes", {"node.label": ["a"]})
    assert node["Spec"] == {"Availability": "pause", "Role": "worker", "Labels": {"a": "b"}}
    assert {"Type": "Network", "Name": "overlay"} in node["Description"]["Engine"]["Plugins"]
    assert (await cluster.update("/swarm", {}, "&rotateManagerUnlockKey=1")).status == 200
    assert await cluster.get("/swarm/unlockkey") == {"UnlockKey": ""}
    assert (await cluster.update("/swarm", {"EncryptionConfig": {"AutoLockManagers": True}})).status == 200
    assert (await cluster.get("/swarm/unlockkey"))["UnlockKey"].startswith("SWMKEY-1-")


async def test_missing_objects_get_dockers_messages(cluster: Cluster) -> None:
    for kind in ("service", "task", "node", "secret", "config"):
        heard = await cluster.engine.ask("GET", f"/{kind}s/nothing")
        assert (heard.status, heard.message) == (404, f"{kind} nothing not found")


FOR_MANAGERS = (
    *("GET /swarm", "GET /swarm/unlockkey", "POST /swarm/update", "GET /secrets", "GET /configs/x"),
    *("GET /services/x/logs", "GET /tasks/x/logs", "POST /services/create", "POST /services/x/update"),
    *("DELETE /services/x", "POST /nodes/x/update", "DELETE /nodes/x", "POST /secrets/create", "DELETE /configs/x"),
)


async def test_only_a_manager_writes_and_returns_secret_fields(paths: NodePaths) -> None:
    async with running_engine(paths) as engine:
        for asked in (*FOR_MANAGERS, "GET /services", "GET /tasks", "GET /nodes"):
            heard = await engine.ask(*asked.split())
            assert (heard.status, 'Use "docker swarm init"' in heard.message) == (503, True), asked
        write_role(paths, "worker")
        for asked in FOR_MANAGERS:
            heard = await engine.ask(*asked.split())
            assert (heard.status, "Worker nodes can't be used" in heard.message) == (503, True), asked


LOOPBACK, ETH0 = InterfaceAddress("lo", "127.0.0.1"), InterfaceAddress("eth0", "10.0.0.1")


@pytest.mark.parametrize(
    ("listen", "advertise", "addresses", "expected"),
    [
        ("", "", [LOOPBACK], ("127.0.0.1", "0.0.0.0", 2377)),
        ("0.0.0.0:2377", "", [LOOPBACK, ETH0], ("10.0.0.1", "0.0.0.0", 2377)),
        ("127.0.0.1:4000", "", [LOOPBACK, ETH0], ("127.0.0.1", "127.0.0.1", 4000)),
        (":4000", "eth0", [LOOPBACK, ETH0], ("10.0.0.1", "0.0.0.0", 4000)),
        ("[::]:4000", "[::1]:4000", [], ("::1", "::", 4000)),
    ],
)
def test_listen_and_advertise_addresses_are_resolved_as_in_docker(
    listen: str, advertise: str, addresses: list[InterfaceAddress], expected: tuple[str, str, int]
) -> None:
    options = parse_addresses(JsonObject({"ListenAddr": listen, "AdvertiseAddr": advertise}), addresses)
    assert (options["advertise_addr"], options["listen_addr"], options["port"]) == expected


@pytest.mark.parametrize("advertise", ["", "0.0.0.0", "eth0:4000", "no thing", "10.0.0.1:x"])
def test_an_ambiguous_or_unusable_advertise_address_is_rejected(advertise: str) -> None:
    with pytest.raises(SwarmError):
        parse_addresses(JsonObject({"AdvertiseAddr": advertise}), [ETH0, InterfaceAddress("eth1", "10.0.1.1")])


@pytest.mark.long
async def test_a_version_outlasts_a_jobs_progress_but_not_an_update(cluster: Cluster) -> None:
    body = {**a_body("job"), "Mode": {"ReplicatedJob": {}}}
    manager = cluster.manager
    manager.stuck.add("web:1")
    job_id = await cluster.create(body)
    inspected = manager.snapshot.service(job_id)
    manager.stuck.clear()
    manager.add(a_node("n3"))  # wakes the agents
    manager.until(lambda: manager.snapshot.service(job_id).job_status.state is JobState.COMPLETE)
    assert manager.snapshot.service(job_id).version > inspected.version

    async def update(version: int, force_update: int) -> bool:
        sent = {**body, **a_body("job", ForceUpdate=force_update)}
        response = await cluster.engine.ask("POST", f"/services/job/update?version={version}", sent)
        assert response.status == 200 or "update out of sequence" in response.message
        return response.status == 200

    assert not await update(1, 1), "the service never had this version"
    assert not await update(inspected.version + 1000, 1)
    assert await update(inspected.version, 1)
    assert not await update(inspected.version, 2)
    assert not await update(inspected.version, 1), "an identical spec is checked too"
