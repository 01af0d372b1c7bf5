"""`pyswarm-agent` from the built archive, under Wine, with Debian's dockerd behind a named pipe.

The tests share one lab and one Wine prefix, and run in order. Wine keeps no ACLs and ignores a service's recovery
actions, so neither is tested.
"""

import asyncio
import json
import tempfile
from collections.abc import Iterator
from pathlib import Path
from zipfile import ZipFile

import pytest
from lib.docker_api.docker_hosts import IMAGE, SOCKET, WORK
from lib.fakes.docker_engine import fake_engine
from lib.windows.engine_node_scenario import SECRET, WORKER, Scenario, cluster_with_dockerd
from lib.windows.wine import PROGRAM_DIRECTORY, PYTHON, Wine
from lib.windows.wine_node import Result, WineNode

from pyswarm.proto.version import VERSION

pytestmark = pytest.mark.platform

DATA = r"C:\ProgramData\pyswarm"


@pytest.fixture(scope="module")
def scenario(windows_archive: Path) -> Iterator[Scenario]:
    """The node is in no cluster, and has no Engine."""
    with tempfile.TemporaryDirectory(prefix="wine-") as directory, cluster_with_dockerd() as cluster:
        node = WineNode(cluster.lab, Wine(cluster.lab.host(WORKER), Path(directory)))
        node.wine.start()
        node.wine.install(windows_archive)
        scenario = Scenario(cluster, node)
        # Under Wine a killed agent takes longer to start than the managers wait for it by default.
        scenario.pyswarm("update", "--dispatcher-heartbeat", "5s")
        scenario.start_foreign_container()
        yield scenario


@pytest.fixture(scope="module")
def node(scenario: Scenario) -> WineNode:
    return scenario.node


def check_nothing_is_left(node: WineNode) -> None:
    assert node.service_state() is None
    assert not node.agent_pid()
    assert not node.paths.root.exists()


def test_the_archive_has_licences_and_neither_other_components_nor_the_shim_for_wine(windows_archive: Path):
    with ZipFile(windows_archive) as archive:
        names = archive.namelist()
    licensed = {name.split("/")[2] for name in names if name.startswith("pyswarm-agent/licenses/")}
    libraries = {name.split("/")[4].partition("-")[0] for name in names if ".dist-info/" in name}
    assert licensed >= {"python", "openssl", "vc14_runtime", "pywin32", "grpcio", *libraries}
    components = {name.split("/")[5] for name in names if "/site-packages/pyswarm/" in name}
    assert components == {"common", "proto", "worker"}
    assert not [name for name in names if "bcryptprimitives" in name or name.endswith(".so")]


class TestRefusals:
    @staticmethod
    def join(scenario: Scenario, *options: str) -> Result:
        return scenario.node.join(scenario.token("worker"), scenario.address, *options)

    @staticmethod
    def check(scenario: Scenario, result: Result, cause: str, remedy: str) -> None:
        scenario.check_refused(result, cause)
        assert remedy in result.stderr
        assert "Traceback" not in result.stderr
        check_nothing_is_left(scenario.node)

    def test_commands_outside_a_cluster(self, scenario: Scenario, node: WineNode):
        assert node.agent("--version").stdout == f"pyswarm-agent {VERSION}\n"
        status = node.agent("status")
        assert (status.returncode, status.stdout) == (1, "This node is not part of a cluster.\n")
        self.check(scenario, node.leave(), "not part of a cluster", "nothing to leave")
        self.check(scenario, self.join(scenario, "--docker-socket", "tcp://m2:2376"), "named pipe", "NAME")

    def test_a_user_who_is_no_administrator(self, scenario: Scenario, node: WineNode):
        join = ("join", "--token", scenario.token("worker"), scenario.address)
        result = node.helper("run_without_administrator_rights", *join, check=False)
        self.check(scenario, result, "needs administrator rights", "Run as administrator")

    def test_a_program_that_users_can_change(self, scenario: Scenario, node: WineNode):
        launcher = node.wine.path(PROGRAM_DIRECTORY / "pyswarm-agent.cmd")
        launcher.chmod(0o666)  # Wine derives the ACL from the mode
        result = self.join(scenario)
        launcher.chmod(0o644)
        self.check(scenario, result, "Everyone can change", "Unpack the archive again")

        elsewhere = PROGRAM_DIRECTORY.parents[1] / "unpacked"
        node.wine.path(PROGRAM_DIRECTORY).rename(node.wine.path(elsewhere))
        result = node.agent("join", "--token", scenario.token("worker"), scenario.address, directory=elsewhere)
        node.wine.path(elsewhere).rename(node.wine.path(PROGRAM_DIRECTORY))
        self.check(scenario, result, r"cannot install a service from C:\unpacked", r"C:\Program Files")

    def test_a_data_directory_with_a_file_that_users_can_change(self, scenario: Scenario, node: WineNode):
        node.paths.root.mkdir()
        (planted := node.paths.root / "planted").touch()
        planted.chmod(0o666)
        result = self.join(scenario)
        planted.unlink()
        node.paths.root.rmdir()
        self.check(scenario, result, r"Everyone can change C:\ProgramData\pyswarm\planted", "delete it")

    def test_leave_with_a_damaged_identity(self, node: WineNode):
        node.certificates.mkdir(parents=True)
        node.paths.node_file.write_text("{")
        left = node.leave()
        assert left.returncode == 0
        assert "containers were not removed" in left.stderr
        check_nothing_is_left(node)

    def test_no_engine(self, scenario: Scenario):
        self.check(scenario, self.join(scenario), "cannot connect to Docker Engine", "Install and start")

    async def test_an_engine_that_is_in_a_swarm_or_too_old(self, scenario: Scenario, node: WineNode):
        pipe = r"\\.\pipe\other_engine"
        async with fake_engine(node.wine.directory / "engine.sock") as engine:
            with node.engine_pipe(engine.socket, pipe=pipe):
                engine.info["Swarm"] = {"LocalNodeState": "active"}
                result = await asyncio.to_thread(self.join, scenario, "--docker-socket", pipe)
                self.check(scenario, result, "part of a Docker swarm", "docker swarm leave")
                engine.version["ApiVersion"] = "1.40"
                result = await asyncio.to_thread(self.join, scenario, "--docker-socket", pipe)
                self.check(scenario, result, "too old", "Upgrade it")

    def test_a_manager_token_or_a_wrong_one(self, scenario: Scenario, node: WineNode):
        with node.engine_pipe(SOCKET):
            scenario.refuse_tokens()
        check_nothing_is_left(node)

    def test_a_join_whose_service_does_not_connect_is_undone(self, scenario: Scenario, node: WineNode):
        join = ("join", "--token", scenario.token("worker"), scenario.address)
        with node.engine_pipe(SOCKET):
            result = node.helper("run_with_no_time_to_connect", *join, check=False)
        scenario.remove_node()
        self.check(scenario, result, "has not opened a session", "log")


class TestLinuxEngine:
    """The scenario that a Linux node with Docker Engine also passes."""

    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def joined(cls, scenario: Scenario, node: WineNode) -> Iterator[None]:
        with node.engine_pipe(SOCKET, is_linux=True), node.linux_secrets_target():
            scenario.join()
            yield

    def test_a_replicated_service_runs_through_an_update(self, scenario: Scenario):
        scenario.run_replicated_service()

    def test_a_global_service_follows_a_drain(self, scenario: Scenario):
        scenario.run_global_service_and_drain()

    def test_jobs_complete_or_fail(self, scenario: Scenario):
        scenario.run_jobs()

    def test_tasks_outlive_a_killed_and_a_restarted_service(self, scenario: Scenario):
        # Wine has taken over 10 s to start the agent again, after which the managers rightly replace the task.
        scenario.pyswarm("update", "--dispatcher-heartbeat", "40s")
        scenario.kill_and_restart_agent()
        scenario.pyswarm("update", "--dispatcher-heartbeat", "5s")

    def test_the_node_recovers_from_a_restart_of_the_engine(self, scenario: Scenario):
        scenario.restart_dockerd()

    def test_the_certificate_is_renewed(self, scenario: Scenario):
        scenario.renew_certificate()

    def test_leave_removes_only_what_is_the_nodes_own(self, scenario: Scenario, node: WineNode):
        scenario.leave()
        scenario.check_foreign_container()
        check_nothing_is_left(node)


class TestWindowsEngine:
    """A proxy in front of dockerd reports Windows, and rejects what Docker rejects there."""

    PROXY = WORK / "windows.sock"
    SCRIPT = "trap 'echo terminated > /data/stop; exit 0' TERM; httpd -f -p 80 -h /www & wait"

    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def proxy(cls, node: WineNode) -> Iterator[None]:
        python = ("env", f"--chdir={Path(__file__).parents[2]}", "python", "-m", "lib.fakes.windows_engine")
        with node.serving(*python, str(SOCKET), str(cls.PROXY), str(node.wine.path("C:\\"))):
            yield

    def test_join_installs_the_service_and_keeps_prepared_settings(self, scenario: Scenario, node: WineNode):
        node.paths.config_file.parent.mkdir(parents=True)
        node.paths.config_file.write_text('labels = ["zone=a"]\n')
        node.wine.path(r"C:\token").write_text(scenario.token("worker") + "\r\n", encoding="utf-16")
        with node.engine_pipe(self.PROXY):
            joined = node.agent("join", "--token-file", r"C:\token", "--label", "rack=1", scenario.manager.address)
            assert (joined.returncode, joined.stderr) == (0, "")
            status = node.agent("status")
            assert status.returncode == 0, status.stdout
            assert "windows/x86_64" in status.stdout
            again = node.join(scenario.token("worker"), scenario.address)
            assert (again.returncode, node.service_state()) == (1, "RUNNING")
            assert "already part of a cluster" in again.stderr

        description = json.loads(scenario.pyswarm("node", "inspect", WORKER))[0]["Description"]
        assert description["Platform"]["OS"] == "windows"
        assert description["Engine"]["Labels"] == {"zone": "a", "rack": "1", "windows.build": "20348"}
        assert json.loads(node.helper("print_configuration").stdout) == {
            "starts_at_boot": True,
            "command_line": f'"{PYTHON}" -X utf8 -m pyswarm.worker.docker.windows run-service {DATA}',
            "dependencies": [],
            "account": "LocalSystem",
            "accepts_preshutdown": True,
            "preshutdown_ms": 120_000,
        }

    def test_the_service_starts_before_the_engine(self, scenario: Scenario, node: WineNode):
        node.stop_service()
        stopped = node.agent("status")
        assert stopped.returncode == 1
        assert "Start-Service pyswarm-agent" in stopped.stdout
        logged = len(node.log())
        node.start_service()
        scenario.until(lambda: "cannot connect to Docker Engine" in node.log()[logged:], "the agent to wait")
        with node.engine_pipe(self.PROXY):
            scenario.until(lambda: node.agent("status").returncode == 0, "the agent to connect")

    def test_a_windows_service_runs_until_the_machine_shuts_down(self, scenario: Scenario, node: WineNode):
        scenario.manager.run("pyswarm", "secret", "create", "password", "-", input=SECRET)
        scenario.manager.run("pyswarm", "config", "create", "page", "-", input="welcome")
        options = (
            "--no-resolve-image", "--constraint", "node.platform.os==windows", "--isolation", "process",
            "--workdir", r"C:\www", "--mount", r"src=site,dst=C:\data", "--publish", "8083:80", "--secret", "password",
            "--config", r"source=page,target=C:\www\index.html", "--health-cmd", "test -e index.html",
            "--health-interval", "1s",
        )  # fmt: skip
        with node.engine_pipe(self.PROXY):
            node.helper("enable_shutdown_control")
            node.restart_agent()
            scenario.create("site", *options, script=self.SCRIPT)
            (task,) = scenario.until_running("site", 1)
            assert scenario.docker("exec", task.id, "cat", "/ProgramData/Docker/secrets/password") == SECRET
            scenario.until(lambda: scenario.fetch(scenario.host, 8083) == "welcome", "the config to be served")
            assert SECRET not in node.log()

            node.helper("send_shutdown_control")
            node.wait_for_state("STOPPED")
            assert not scenario.containers()
            assert scenario.docker("run", "--rm", "-v", "site:/data", IMAGE, "cat", "/data/stop") == "terminated\n"

    def test_leave_with_a_stopped_service_keeps_only_the_settings(self, scenario: Scenario, node: WineNode):
        with node.engine_pipe(self.PROXY):
            left = node.leave()
        assert (left.returncode, left.stderr) == (0, "")
        assert not scenario.containers("--all")
        assert node.service_state() is None
        assert [path for path in node.paths.root.rglob("*") if path.is_file()] == [node.paths.config_file]
