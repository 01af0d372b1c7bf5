"""A machine with Docker Engine joins a real CA over TLS, or is refused without a trace, and can always leave."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from lib.fakes.docker_engine import error, fake_engine
from lib.pki.ca_manager import CAManager

from pyswarm.common.node.node_record import NodeRecord, read_node_record
from pyswarm.proto.errors import FailedPrecondition, JoinTokenInvalid, SwarmError, Unavailable
from pyswarm.proto.paths import NodePaths
from pyswarm.worker import node_file
from pyswarm.worker.docker import membership
from pyswarm.worker.docker.engine.inspection import ID_LABEL, NODE_LABEL
from pyswarm.worker.docker.engine.windows_files import WindowsFiles
from pyswarm.worker.docker.status_file import FileListener
from pyswarm.worker.secrets.files import SecretFiles


class Machine:
    """Its Engine only describes itself."""

    def __init__(self, root: Path, manager: CAManager) -> None:
        self.paths, self.manager = NodePaths(root / "node"), manager
        self.socket = root / "docker.sock"
        self.version: dict[str, Any] = {"Version": "24.0.7", "ApiVersion": "1.43"}
        self.info: dict[str, Any] = {
            "ServerVersion": "24.0.7",
            "OSType": "windows",
            "Architecture": "x86_64",
            "Name": "win-1",
        }
        self.engine = web.ServerRunner(web.Server(self._respond))

    async def _respond(self, request: web.BaseRequest) -> web.Response:
        return web.json_response(self.version if request.path == "/version" else self.info)

    async def join(self, token: str = "") -> NodeRecord:
        return await membership.join(
            self.paths,
            token=token or self.manager.ca.root.join_tokens.worker,
            remote=self.manager.remote,
            engine_address=f"unix://{self.socket}",
            labels={"zone": "a"},
        )

    async def check_refused(self, error: type[SwarmError], reason: str, token: str = "") -> None:
        with pytest.raises(error, match=reason) as refusal:
            await self.join(token)
        assert refusal.value.remedy
        assert list(self.manager.store.view.nodes()) == []
        assert list(self.paths.state.iterdir()) == []


@pytest.fixture
async def machine(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Machine]:
    # This manager serves only the bootstrap port of its address.
    monkeypatch.setattr("pyswarm.worker.agent.enroll._check_api_reachable", lambda *_: None)
    root = tmp_path_factory.mktemp("m")
    async with CAManager(root).serving() as manager:
        machine = Machine(root, manager)
        await machine.engine.setup()
        await web.UnixSite(machine.engine, str(machine.socket)).start()
        yield machine
        await machine.engine.cleanup()


async def test_a_node_joins_once_with_the_engines_name_and_reports_its_status(machine: Machine):
    assert await membership.status(machine.paths) is None
    node = await machine.join()
    assert read_node_record(machine.paths.node_file) == node
    assert (node.engine_address, node.labels) == (f"unix://{machine.socket}", (("zone", "a"),))
    assert machine.manager.store.view.node(node.node_id).description.hostname == "win-1"
    with pytest.raises(FailedPrecondition, match="already part of a cluster"):
        await machine.join()

    listener = FileListener(machine.paths, node)
    await listener.problem_changed(Unavailable("no manager answers", remedy="Open the port."))
    with pytest.raises(Unavailable, match="no manager answers"):
        await membership.wait_for_session(machine.paths, seconds=0)
    await listener.problem_changed(None)
    await listener.first_session_opened()
    status = await membership.status(machine.paths)
    assert (status.has_session, status.engine) == (True, "Docker Engine 24.0.7, windows/x86_64")


async def test_a_manager_token_and_a_wrong_token_are_refused(machine: Machine):
    tokens = machine.manager.ca.root.join_tokens
    await machine.check_refused(FailedPrecondition, "can only be a worker", tokens.manager)
    await machine.check_refused(JoinTokenInvalid, "token", tokens.worker[:-1] + "ab"[tokens.worker.endswith("a")])


async def test_an_engine_that_cannot_be_used_is_refused(machine: Machine):
    machine.info["Swarm"] = {"LocalNodeState": "active"}
    await machine.check_refused(FailedPrecondition, "part of a Docker swarm")
    machine.version["ApiVersion"] = "1.40"
    await machine.check_refused(FailedPrecondition, "too old")
    machine.socket.unlink()
    await machine.check_refused(Unavailable, "cannot connect to Docker Engine")


async def test_secrets_are_removed_even_if_the_node_record_is_damaged(tmp_path: Path):
    paths, secrets = NodePaths(tmp_path), tmp_path / "secrets"
    paths.state.mkdir(parents=True)
    paths.node_file.write_text("{")
    (secrets / "task1").mkdir(parents=True)
    with pytest.raises(FailedPrecondition, match="damaged"):
        await membership.remove_tasks(paths, files=WindowsFiles(secrets, lambda _: None), has_agent_left=True)
    assert not secrets.exists()


async def test_a_node_leaves_while_its_engine_is_down(machine: Machine, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(membership, "LEAVE_SESSION_SECONDS", 0)
    monkeypatch.setattr("pyswarm.common.node.settings_file.configure", lambda **_: None)
    node = await machine.join()
    machine.socket.unlink()
    (warning,) = await membership.leave(machine.paths, files=SecretFiles(machine.paths.run / "secrets"))
    assert f"--filter label=pyswarm.node={node.node_id}" in warning
    assert not machine.paths.certificates.exists()
    assert await membership.status(machine.paths) is None


@pytest.mark.parametrize("fault", ["the first removal fails", "the journal cannot be opened"])
async def test_leave_removes_every_container_that_it_can(
    tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch, fault: str
):
    monkeypatch.setattr("pyswarm.common.node.settings_file.configure", lambda **_: None)
    root = tmp_path_factory.mktemp("m")
    paths, is_stuck = NodePaths(root / "node"), fault == "the first removal fails"
    async with fake_engine(root / "docker.sock") as engine:
        record = NodeRecord(node_id="n1", cluster_id="c1", role="worker", engine_address=engine.address)
        node_file.write(paths.node_file, record)
        for name in ("first", "second"):
            engine.add(name, {"Labels": {NODE_LABEL: "n1", ID_LABEL: name}})["Id"] = name

        async def before(line: str, _request: web.Request) -> web.Response | None:
            return error(500, "device or resource busy") if line == "DELETE /containers/first" else None

        if is_stuck:
            engine.before = before
        else:
            paths.worker.touch()  # where its directory belongs
        files = SecretFiles(paths.run / "secrets")
        (warning,) = await membership.remove_tasks(paths, files=files, has_agent_left=is_stuck)
    assert list(engine.containers) == (["first"] if is_stuck else [])
    assert ("busy" if is_stuck else "not stopped gracefully") in warning
