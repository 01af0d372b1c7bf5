"""The full scenario for `pyswarm join --runtime docker` on Debian's dockerd. The tests share one lab, in order."""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.docker_api.docker_hosts import IMAGE, boot_dockerd, inside
from lib.labs.cluster import Cluster
from lib.windows.engine_node_scenario import SECRET, WORKER, LinuxNode, Scenario, cluster_with_dockerd

from pyswarm.deploy.lab.topology import cgroup_parent, config_toml

pytestmark = pytest.mark.platform


@pytest.fixture(scope="module")
def lab() -> Iterator[Cluster]:
    with cluster_with_dockerd() as cluster:
        yield cluster


@pytest.fixture(scope="module")
def node(lab: Cluster) -> LinuxNode:
    """As pyswarm is installed by default, with its own Docker API."""
    node = LinuxNode(lab.lab.host(WORKER))
    node.paths.config_file.write_text(config_toml(node.host.lab, node.host.plan))
    node.restart_agent()
    lab.until(lambda: bool(lab.info(WORKER)["DockerAPI"]), "pyswarm's own Docker API")
    return node


@pytest.fixture(scope="module")
def scenario(lab: Cluster, node: LinuxNode) -> Scenario:
    scenario = Scenario(lab, node)
    scenario.start_foreign_container()
    return scenario


def traces_of_pyswarm(node: LinuxNode) -> list[str]:
    """Return the native node's processes, links, firewall tables, sockets and cgroups."""
    host = node.host
    processes = host.run("ps", "-e", "-o", "args=").stdout.splitlines()
    kernel = host.run("sh", "-c", "ip -o link; nft list tables; iptables-save").stdout.splitlines()
    allowed = ("lab/init.py", "pyswarm.worker.node", "pyswarm.worker.docker.main")
    sockets = {path.name for path in inside(host, node.paths.run).glob("*.sock")} - {"pyswarmd.sock"}
    cgroup = cgroup_parent(host.lab.name, host.name)
    return [
        *(line for line in processes if "python" in line and not any(name in line for name in allowed)),
        *(line for line in kernel if "pyswarm" in line.lower() and line != "table inet pyswarm_metadata"),
        *sockets,
        *(str(path) for pattern in (cgroup, f"*/{cgroup}") for path in Path("/sys/fs/cgroup").glob(pattern)),
    ]


def files_with_secret(node: LinuxNode) -> str:
    return node.host.run("grep", "-rl", SECRET, str(node.paths.run), str(node.paths.state), check=False).stdout


def test_a_join_that_cannot_work_says_why_and_leaves_nothing(scenario: Scenario, node: LinuxNode):
    scenario.refuse_tokens()
    token = scenario.token("worker")
    for socket, reason in (
        (node.paths.root / "nothing.sock", "cannot connect to Docker Engine"),
        (node.paths.docker_socket, "pyswarm's own Docker API"),
    ):
        scenario.check_refused(node.join(token, scenario.address, "--docker-socket", str(socket)), reason)

    node.host.run("pyswarm", "run", "-d", "--name", "own", IMAGE, "sleep", "600")
    scenario.check_refused(node.join(token, scenario.address), "standalone containers")
    node.host.run("pyswarm", "rm", "--force", "own")
    assert any("pyswarm0" in trace for trace in traces_of_pyswarm(node))


def test_after_the_join_only_the_agent_runs(scenario: Scenario, node: LinuxNode):
    scenario.join()
    assert traces_of_pyswarm(node) == []
    scenario.check_foreign_container()


def test_local_commands_work_or_point_to_docker(scenario: Scenario, node: LinuxNode):
    info = scenario.cluster.info(WORKER)
    assert (info["Runtime"], info["Role"], info["DockerAPI"]) == ("docker", "worker", [])
    findings = [json.loads(line) for line in node.pyswarm("doctor", "--format", "json").stdout.splitlines()]
    assert [finding for finding in findings if finding["Level"] == "error"] == []
    assert any("uses Docker Engine" in finding["Message"] for finding in findings)

    token = scenario.token("worker")
    assert "already a worker" in node.join(token, scenario.address, "--if-needed").stdout
    native = node.pyswarm("join", "--if-needed", "--runtime", "native", "--token", token, scenario.address)
    assert "--runtime docker instead of native" in native.stderr
    for command in ("ps", "images", f"run {IMAGE}", f"pull {IMAGE}", "volume ls", "network ls", "logs foreign"):
        refused = node.pyswarm(*command.split())
        assert refused.returncode != 0, command
        assert "Use `docker`" in refused.stderr, command


@pytest.mark.parametrize(
    "step",
    [
        Scenario.run_replicated_service,
        Scenario.run_global_service_and_drain,
        Scenario.run_jobs,
        Scenario.run_postgres,
        Scenario.kill_and_restart_agent,
        Scenario.restart_dockerd,
        Scenario.renew_certificate,
    ],
    ids=lambda step: step.__name__,
)
def test_step(scenario: Scenario, node: LinuxNode, step):
    step(scenario)
    scenario.check_foreign_container()
    assert traces_of_pyswarm(node) == []


def test_the_rule_against_the_metadata_service_names_only_tasks(scenario: Scenario, node: LinuxNode):
    """It only reads the rule, and sends nothing to a metadata address."""
    with scenario.service("guarded"):
        (task,) = scenario.until_running("guarded", 1)
        hardware_address = scenario.docker("exec", task.id, "cat", "/sys/class/net/eth0/address").strip()
        blocked = node.host.run("nft", "list", "set", "inet", "pyswarm_metadata", "blocked").stdout
        assert f"elements = {{ {hardware_address} }}" in blocked
    scenario.until(lambda: "pyswarm" not in node.host.run("nft", "list", "tables").stdout, "the table to go")


def test_a_secret_is_replaced_in_place(scenario: Scenario):
    scenario.manager.run("pyswarm", "secret", "create", "key", "-", input="first")
    script = "trap 'cat /run/secrets/key; echo' HUP; trap exit TERM; echo started; while :; do sleep 0.1; done"
    with scenario.service("reloads", "--secret", "source=key,propagation=in-place,signal=SIGHUP", script=script):
        (task,) = scenario.until_running("reloads", 1)
        scenario.until(lambda: "started" in scenario.docker("logs", task.id), "the signal handler")
        scenario.manager.run("pyswarm", "secret", "rotate", "-q", "key", "-", input="second")
        scenario.until(lambda: "second" in scenario.docker("logs", task.id), "the task to read the new version")


def test_a_shutdown_stops_tasks_gracefully_and_the_agent_then_waits_for_the_engine(scenario: Scenario, node: LinuxNode):
    with scenario.service("steady", "--mount", "src=steady,dst=/data"):
        scenario.until_running("steady", 1)
        node.host.run("pyswarm-runtime", "--end-containers", "20")
        assert scenario.containers() == set()
        assert scenario.docker("run", "--rm", "-v", "steady:/data", IMAGE, "cat", "/data/stops") == "terminated\n"
        scenario.check_foreign_container()

        scenario.stop_dockerd()
        node.restart_agent()
        scenario.until(lambda: "Docker Engine" in scenario.cluster.info(WORKER).get("Error", ""), "`info` to say why")
        scenario.start_dockerd()
        scenario.until_running("steady", 1)
        assert "Error" not in scenario.cluster.info(WORKER)
    assert traces_of_pyswarm(node) == []


def test_leave_removes_the_tasks_and_the_secrets(scenario: Scenario, node: LinuxNode):
    scenario.leave()
    scenario.check_foreign_container()
    assert files_with_secret(node) == ""


def test_the_machine_joins_again_with_either_runtime(scenario: Scenario, node: LinuxNode):
    node.host.run("pyswarm", "join", "--token", scenario.token("worker"), scenario.address)
    with scenario.service("native"):
        scenario.until_running("native", 1)
        assert scenario.containers() == set()
    node.host.run("pyswarm", "leave")
    scenario.remove_node()

    scenario.join()
    assert traces_of_pyswarm(node) == []
    scenario.create("moving")
    scenario.until_running("moving", 1)
    scenario.pyswarm("service", "update", "-d", "--constraint-rm", f"node.hostname=={WORKER}", "moving")
    left = node.pyswarm("leave", "--drain")
    assert (left.returncode, "WARNING" in left.stderr.upper()) == (0, False), left.stderr
    assert [task.host for task in scenario.until_running("moving", 1)] == ["m1"]
    scenario.pyswarm("service", "rm", "moving")
    scenario.remove_node()
    scenario.check_foreign_container()


def test_a_hung_engine_keeps_its_tasks_and_a_long_outage_moves_them(scenario: Scenario, node: LinuxNode):
    scenario.join()
    scenario.create("moving")
    (task,) = scenario.until_running("moving", 1)
    scenario.pyswarm("service", "update", "-d", "--constraint-rm", f"node.hostname=={WORKER}", "moving")
    scenario.signal_dockerd("STOP")
    scenario.until(lambda: "does not respond" in scenario.conditions(), "the node's condition")
    doctor = node.pyswarm("doctor")
    scenario.signal_dockerd("CONT")
    assert (doctor.returncode, "Docker Engine at" in doctor.stdout) == (1, True)
    assert [each.id for each in scenario.cluster.running("moving")] == [task.id]

    scenario.stop_dockerd("KILL")  # it sends no event about its containers
    scenario.until(lambda: [each.host for each in scenario.cluster.running("moving")] == ["m1"], "the task to move")
    assert not scenario.is_ready()
    scenario.start_dockerd()
    with scenario.service("back"):
        scenario.until_running("back", 1)
    assert scenario.containers() == set()
    scenario.pyswarm("service", "rm", "moving")


def test_a_node_leaves_while_its_engine_is_down(scenario: Scenario, node: LinuxNode):
    scenario.manager.run("pyswarm", "secret", "create", "stranded", "-", input=SECRET)
    scenario.create("stranded", "--secret", "stranded")
    (task,) = scenario.until_running("stranded", 1)
    scenario.stop_dockerd()
    left = node.leave()
    assert left.returncode == 0, left.stderr
    assert not node.certificates.exists()
    assert files_with_secret(node) == ""
    scenario.pyswarm("service", "rm", "stranded")
    scenario.remove_node()

    scenario.start_dockerd()
    listing = left.stderr.split("`")[1].split()
    assert task.id in scenario.docker(*listing[1:])
    scenario.docker("rm", "--force", *scenario.docker(*listing[1:], "--quiet").split())
    assert scenario.containers("--all") == set()


def test_a_node_leaves_gracefully_even_if_its_agent_has_just_died(scenario: Scenario, node: LinuxNode):
    scenario.join()
    scenario.create("orphan", "--mount", "src=orphan,dst=/data")
    scenario.until_running("orphan", 1)
    node.kill_agent()
    assert node.leave().returncode == 0
    assert scenario.containers("--all") == set()
    assert scenario.docker("run", "--rm", "-v", "orphan:/data", IMAGE, "cat", "/data/stops") == "terminated\n"
    scenario.pyswarm("service", "rm", "orphan")
    scenario.remove_node()


def test_the_node_comes_back_after_a_power_cut(scenario: Scenario, node: LinuxNode):
    scenario.join()
    scenario.manager.run("pyswarm", "secret", "create", "kept", "-", input=SECRET)
    with scenario.service("kept", "--secret", "kept"):
        (old,) = scenario.until_running("kept", 1)
        scenario.cluster.lab.kill(WORKER)
        shutil.rmtree(node.host.state / "certificates")  # dockerd's, which each boot creates
        boot_dockerd(scenario.cluster.lab, WORKER)
        scenario.until(lambda: [each.id != old.id for each in scenario.cluster.running("kept")] == [True], "a new task")
        (container,) = scenario.containers()
        assert scenario.docker("exec", container, "cat", "/run/secrets/kept") == SECRET
        assert traces_of_pyswarm(node) == []
    assert node.leave().returncode == 0
    scenario.remove_node()


def test_an_engine_in_a_docker_swarm_is_refused(scenario: Scenario, node: LinuxNode):
    scenario.docker("swarm", "init", "--advertise-addr", node.host.address)
    scenario.check_refused(node.join(scenario.token("worker"), scenario.address), "docker swarm leave")
