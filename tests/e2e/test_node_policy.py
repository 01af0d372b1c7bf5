"""Node policy: a stack gets devices, the host's PID namespace and GPUs once a node allows and has them.

The stack also runs before that.
"""

import json
from pathlib import Path

import pytest
from lib.labs.cluster import Cluster, daemon_pid

pytestmark = pytest.mark.thorough

STACK = """services:
  watch: {{image: "{image}", pid: host, shm_size: 1m, devices: ["/dev/zero:/dev/more"]}}
  learn: {{image: "{image}", gpus: 1, deploy: {{replicas: 2}}}}
"""
ALLOWED = '[services]\ndevices = ["/dev/zero"]\nnamespaces = ["pid"]\n'
GPUS = [
    {
        "name": f"GPU-{n}",
        "containerEdits": {"deviceNodes": [{"path": f"/dev/gpu{n}", "type": "c", "major": 240, "minor": n}]},
    }
    for n in range(2)
]


def test_a_stack_gets_what_a_node_allows(cluster: Cluster, tmp_path: Path):
    host, manager = cluster.lab.host("w1"), cluster.lab.host(cluster.leader())
    settings, cdi, file = host.state / "etc/pyswarm/config.toml", host.state / "etc/cdi", tmp_path / "stack.yaml"
    before = settings.read_text()
    file.write_text(STACK.format(image=cluster.web_image("1")))

    def deploy() -> str:
        return manager.run("pyswarm", "stack", "deploy", "--detach", "-c", str(file), "more").stderr

    def restart(*, allows: bool) -> None:
        host.run("kill", str(daemon_pid(host, "pyswarm-worker")))
        cluster.until(
            lambda: ("GPU-1" in cluster.pyswarm("node", "inspect", "w1")) is allows, "w1 to report its policy"
        )

    def run_in_task(service: str, script: str) -> list[str]:
        names = host.run("pyswarm", "container", "ls", "--quiet", "--filter", f"name={service}").stdout.split()
        return sorted(
            host.run("pyswarm", "container", "exec", name, "sh", "-c", script).stdout.strip() for name in names
        )

    try:
        output = deploy()
        assert "more_watch runs without devices, pid: " in output
        assert '`devices = ["/dev/zero"]` and `namespaces = ["pid"]` below [services]' in output
        assert "more_learn will wait for a node: no GPUs" in output
        cluster.until(lambda: len(cluster.running("more_watch")) == 1, "the service to run without")

        cdi.mkdir()
        (cdi / "gpus.json").write_text(json.dumps({"cdiVersion": "0.6.0", "kind": "acme.com/gpu", "devices": GPUS}))
        settings.write_text(before + ALLOWED)
        restart(allows=True)
        assert "more_watch can run only on w1" in deploy()
        cluster.until(
            lambda: run_in_task("more_learn", "echo /dev/gpu*") == ["/dev/gpu0", "/dev/gpu1"], "a GPU for each"
        )
        script = "ls /dev/more; grep -o size=1024k /proc/mounts; grep -l pyswarm /proc/*/cmdline | grep -c -m 1 ."
        cluster.until(lambda: run_in_task("more_watch", script) == ["/dev/more\nsize=1024k\n1"], "the rest")
    finally:
        cluster.pyswarm("stack", "rm", "more")
        settings.write_text(before)
        (cdi / "gpus.json").unlink(missing_ok=True)
        restart(allows=False)
