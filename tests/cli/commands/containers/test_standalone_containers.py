"""`pyswarm run` and the other standalone container commands, on a real node without a cluster."""

import json
import subprocess

import pytest
from lib.runtime.own_node import IMAGE, StandaloneNode

pytestmark = pytest.mark.kernel


def tried(node: StandaloneNode, *words: str, input: str | None = None) -> subprocess.CompletedProcess[str]:
    return node.host.run("pyswarm", *words, input=input, check=False)


@pytest.mark.long
def test_run_forwards_all_streams_and_the_exit_status_and_cleans_up(own_node: StandaloneNode):
    sent = "line\n" * 100_000
    done = tried(
        own_node, "run", "--rm", "-i", "--name", "once", IMAGE, "sh", "-c", "cat; echo no >&2; exit 7", input=sent
    )
    assert (done.returncode, done.stdout == sent, done.stderr) == (7, True, "no\n")
    assert "once" not in own_node.pyswarm("ps", "-a")


@pytest.mark.long
@pytest.mark.parametrize(
    ("words", "status", "cause"),
    [
        ((IMAGE, "nothing"), 127, "executable file not found"),
        ((IMAGE, "/etc/passwd"), 126, "permission denied"),
        (("--pull", "never", "unknown:1"), 125, "No such image"),
        (("--network", "unknown", IMAGE), 125, "unknown"),
    ],
)
def test_start_failures_exit_as_in_docker(own_node: StandaloneNode, words, status, cause):
    done = tried(own_node, "run", "--rm", "--name", "never", *words)
    assert (done.returncode, cause in done.stderr) == (status, True), done.stderr
    assert "never" not in own_node.pyswarm("ps", "-a")


@pytest.mark.long
def test_a_container_keeps_its_files_name_and_ports_across_restarts(own_node: StandaloneNode):
    pyswarm, script = own_node.pyswarm, "echo life >> /lives; wc -l < /lives; exec httpd -f -h /"
    made = pyswarm("create", "--name", "web", "--init", "-p", "127.0.0.1:8080:80", IMAGE, "sh", "-c", script).strip()
    try:
        assert pyswarm("start", "web") == "web\n"
        assert pyswarm("port", "web") == "80/tcp -> 127.0.0.1:8080\n"
        assert tried(own_node, "port", "web", "81").returncode == 1
        pyswarm("rename", "web", "site")
        assert pyswarm("restart", "site") == "site\n"
        pyswarm("container", "update", "--restart", "always", "-m", "32m", "site")
        assert pyswarm("ps", "--format", "{{.Names}} {{.Ports}}", "-f", "name=site") == "site 127.0.0.1:8080->80/tcp\n"
        fetch = ("busybox", "wget", "-qO-", "http://127.0.0.1:8080/lives")
        own_node.until(lambda: own_node.host.run(*fetch, check=False).stdout == "life\nlife\n", "its page")
        (inspected,) = json.loads(pyswarm("inspect", "site"))
        host = inspected["HostConfig"]
        assert (inspected["Id"], host["Memory"], host["RestartPolicy"]["Name"]) == (made, 32 << 20, "always")
        assert inspected["NetworkSettings"]["Networks"]["bridge"]["IPAddress"]
        pyswarm("stop", "site")
        assert (pyswarm("wait", "site"), pyswarm("logs", "site")) == ("143\n", "1\n2\n")
    finally:
        pyswarm("rm", "-f", made)


@pytest.mark.long
def test_system_prune_removes_anonymous_volumes_only_on_request(own_node: StandaloneNode):
    pyswarm = own_node.pyswarm
    mount = "type=volume,target=/data,volume-label=left"
    pyswarm("rm", pyswarm("create", "--mount", mount, IMAGE).strip())
    left = pyswarm("volume", "ls", "-q", "--filter", "label=left")
    assert "Volumes" not in pyswarm("system", "prune", "-f", "--filter", "label=left")
    assert f"Deleted Volumes:\n{left}Total" in pyswarm("system", "prune", "-f", "--volumes", "--filter", "label=left")


@pytest.mark.long
def test_network_commands_report_a_missing_container_rather_than_the_network(own_node: StandaloneNode):
    assert "no such container: missing" in tried(own_node, "network", "disconnect", "bridge", "missing").stderr
