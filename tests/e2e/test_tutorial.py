"""Run the commands of docs/tutorial.md on a lab, in their order, and check the results that the page describes."""

import re
import shutil
from pathlib import Path

import pytest
from lib.labs.cluster import Cluster
from lib.source_checks.source import ROOT

from pyswarm.deploy.lab import demo

pytestmark = pytest.mark.long

TUTORIAL = ROOT / "docs/tutorial.md"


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


def test_the_tutorial_works_as_written(cluster: Cluster, tmp_path: Path) -> None:
    steps = commands_by_step()
    project = shutil.copytree(ROOT / "deploy/examples/hello", tmp_path / "hello")
    assert (project / "compose.yaml").read_text().partition("\n")[2] in TUTORIAL.read_text()
    assert (project / "database.yaml").read_text() in TUTORIAL.read_text()
    steps[2].remove("cd /tmp/hello")

    def run_step(number: int, *, failures: int = 0) -> str:
        scripts = [f"cd {project}; exec 2>&1; {command}" for command in steps.pop(number)]
        results = [cluster.lab.host("m1").run("sh", "-c", script, check=False) for script in scripts]
        output = "".join(result.stdout for result in results)
        print(output)
        assert sum(result.returncode != 0 for result in results) == failures, output
        return output

    def hosts_of(service: str) -> list[str]:
        return [replica.host for replica in cluster.running(service)]

    def wait_for_replicas_off(host: str) -> None:
        cluster.until(lambda: len(hosts := hosts_of("hello_web")) == 3 and host not in hosts, f"3 replicas off {host}")

    # In place of step 1: the fixture has started the lab, and this pushes the images.
    cluster.web_image("1")
    demo.push_redis_image(cluster.lab)
    try:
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
        cluster.until(lambda: hosts_of("picky") == ["w1"], "picky to run on w1")

        cluster.lab.kill("w2")
        cluster.until(
            lambda: {node["Hostname"]: node["Status"] for node in cluster.nodes()}["w2"] == "Down", "w2 to be down"
        )
        wait_for_replicas_off("w2")
        assert "Down" in run_step(7)

        assert "volume hello_dir.data on m" in run_step(8)
        assert not steps, "the tutorial has steps that this test does not run"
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
