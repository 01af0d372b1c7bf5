"""Run the commands of docs/tutorial.md in their order, on a lab with root and on one without, and check the results."""

import re
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
from lib.labs.cluster import Cluster
from lib.labs.student import new_student
from lib.source_checks.source import ROOT
from lib.vm.vm_node import until

from pyswarm.deploy.lab import demo

pytestmark = pytest.mark.long

TUTORIAL = ROOT / "docs/tutorial.md"
EXAMPLE = ROOT / "deploy/examples/hello"


def commands_by_step() -> dict[int, list[str]]:
    """Return the commands that the reader types, by the number of their section."""
    sections = re.findall(r"^## (\d+)\. (.*?)(?=^## )", TUTORIAL.read_text(), re.MULTILINE | re.DOTALL)
    steps = {int(number): re.findall(r"^\$ (.*)", text, re.MULTILINE) for number, text in sections}
    return {number: commands for number, commands in steps.items() if commands}


def test_the_readme_starts_with_the_first_commands_of_the_tutorial() -> None:
    quick_start = (ROOT / "README.md").read_text().partition("## Quick start")[2].partition("\n## ")[0]
    commands = [command.partition("#")[0].strip() for command in re.findall(r"^\$ (.*)", quick_start, re.MULTILINE)]
    tutorial = [line.removeprefix("$ ") for line in TUTORIAL.read_text().splitlines()]
    assert commands[-1] == "pyswarm up"
    assert commands == [line for line in tutorial if line in commands]


def follow_tutorial(folder: Path, shell: Callable[[str], "subprocess.CompletedProcess[str]"], kill_w2) -> None:
    """Follow steps 2 to 8. `folder` has a copy of the example."""
    steps = commands_by_step()
    steps[2].remove("cd /tmp/hello")

    def run_step(number: int, *, failures: int = 0) -> str:
        results = [shell(f"cd {folder}; exec 2>&1; {command}") for command in steps.pop(number)]
        output = "".join(result.stdout for result in results)
        print(output)
        assert sum(result.returncode != 0 for result in results) == failures, output
        return output

    def hosts_of(service: str) -> list[str]:
        columns = "--format '{{.Node}} {{.CurrentState}}'"
        tasks = shell(f"pyswarm service ps --filter desired-state=running {columns} {service}").stdout
        return re.findall(r"^(\w+) Running", tasks, re.MULTILINE)

    def wait_for_replicas_off(host: str) -> None:
        until(f"3 replicas off {host}", lambda: len(hosts := hosts_of("hello_web")) == 3 and host not in hosts)

    assert "<h1>Hello from pyswarm</h1>" in run_step(2)

    output = run_step(3)
    assert re.findall(r"Visits: (\d+)", output) == ["1", "2"]
    assert re.search(r"^db-1 +\| .*Ready to accept connections", output, re.MULTILINE)
    assert re.search(r"^web-3 +\| serving /www", output, re.MULTILINE)

    output = run_step(4, failures=1)
    assert "| cannot start" in output
    assert re.findall("<h1>(.*)</h1>", output) == ["Version 2", "Version 2", "Hello from pyswarm"]

    run_step(5)
    wait_for_replicas_off("w1")

    assert "node.labels.disk==ssd" in run_step(6)
    until("picky to run on w1", lambda: hosts_of("picky") == ["w1"])

    kill_w2()
    until("w2 to be down", lambda: re.search(r"w2 +Down", shell("pyswarm node ls").stdout))
    wait_for_replicas_off("w2")
    assert "Down" in run_step(7)

    assert "volume hello_dir.data on m" in run_step(8)
    assert not steps, "the tutorial has steps that this test does not run"


def test_the_tutorial_quotes_the_examples_files() -> None:
    assert (EXAMPLE / "compose.yaml").read_text().partition("\n")[2] in TUTORIAL.read_text()
    assert (EXAMPLE / "database.yaml").read_text() in TUTORIAL.read_text()


def test_the_tutorial_works_with_root(cluster: Cluster, tmp_path: Path) -> None:
    # In place of step 1: the fixture has started the lab, and this pushes the images.
    cluster.web_image("1")
    demo.push_redis_image(cluster.lab)
    try:
        follow_tutorial(
            shutil.copytree(EXAMPLE, tmp_path / "hello"),
            lambda script: cluster.lab.host("m1").run("sh", "-c", script, check=False),
            lambda: cluster.lab.kill("w2"),
        )
    finally:
        # The reader removes the whole lab, but other tests share this one.
        for cleanup in (
            "down --name hello --volumes --rmi local",
            "service rm picky",
            "node update --availability active w1",
            "node update --label-rm disk w1",
        ):
            cluster.lab.host("m1").run("pyswarm", *cleanup.split(), check=False)
    cluster.recover()


@pytest.mark.thorough
@pytest.mark.timeout(400)
def test_the_tutorial_works_without_root_from_the_users_shell() -> None:
    with new_student() as student:
        student.type(f"pyswarm lab up --uplink --managers 1 --workers 2; cp -r {EXAMPLE} .")
        follow_tutorial(
            student.home / "hello",
            lambda script: subprocess.run(student.command(script), capture_output=True, text=True, check=False),
            lambda: student.type("pyswarm lab kill w2"),
        )
