"""Many stacks are deployed at once, and the API goes on answering. With `-s`, the test prints its latency."""

import json
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from lib.labs.cluster import Cluster
from lib.projects.project_lab import BUSYBOX, project_lab

pytestmark = [pytest.mark.thorough, pytest.mark.timeout(1200)]

STACKS = 200

PROGRAM = """
import json, statistics, sys, tempfile, time
from concurrent.futures import ThreadPoolExecutor

import pyswarm

image, names = sys.argv[1], [f"many{n}" for n in range(int(sys.argv[2]))]
client, latencies = pyswarm.connect(), []


def probe():
    began = time.monotonic()
    client.nodes()
    latencies.append(time.monotonic() - began)
    time.sleep(0.1)


for version in ("1", "2"):
    web = {"image": image, "command": ["sleep", "3600"], "environment": {"V": version}, "stop_grace_period": "0s"}
    web["deploy"] = {"update_config": {"monitor": "1s"}}
    with tempfile.NamedTemporaryFile("w", suffix=".yaml") as file, ThreadPoolExecutor(16) as pool:
        json.dump({"services": {"web": web}}, file)
        file.flush()
        submissions = [pool.submit(client.deploy, name, file.name, wait=False) for name in names]
        while not all(each.done() for each in submissions):
            probe()
        for each in submissions:
            each.result()
    for name in names:
        while client.history(name).unfinished:
            probe()

phases = [[release.phase for release in client.history(name).releases] for name in names]
print(json.dumps({"phases": phases, "median": statistics.median(latencies), "worst": max(latencies)}))
"""


def test_all_releases_of_many_stacks_succeed_while_the_api_answers() -> None:
    with project_lab(workers=3) as cluster:
        done = cluster.lab.host("m1").run(sys.executable, "-c", PROGRAM, BUSYBOX, str(STACKS), timeout_seconds=1000)

    result = json.loads(done.stdout)
    print(f"listing the nodes took {result['median']:.3f} s in the median, and {result['worst']:.3f} s at worst")
    assert result["phases"] == [["succeeded", "succeeded"]] * STACKS


def test_deploys_of_one_local_image_under_several_names_all_succeed_at_once(cluster: Cluster) -> None:
    host, names = cluster.lab.host("m1"), [f"twin{number}" for number in range(6)]
    folder = Path(cluster.lab.directory, "twins")
    folder.mkdir()
    (folder / "Dockerfile").write_text(f"FROM {BUSYBOX}\nVOLUME /data\nRUN echo twin > /name\n")
    host.run("pyswarm", "build", *(f"--tag={name}:1" for name in names), str(folder))
    for name in names:
        web = {"image": f"{name}:1", "command": ["sleep", "3600"], "stop_grace_period": "0s"}
        web["deploy"] = {"update_config": {"monitor": "1s"}}
        (folder / f"{name}.yaml").write_text(json.dumps({"name": name, "services": {"web": web}}))

    def up(name: str) -> None:
        host.run("pyswarm", "up", "-f", str(folder / f"{name}.yaml"), timeout_seconds=180)

    try:
        with ThreadPoolExecutor(len(names)) as pool:
            list(pool.map(up, names))
        assert [len(cluster.running(f"{name}_web")) for name in names] == [1] * len(names)
    finally:
        host.run("pyswarm", "stack", "rm", *names, check=False)
