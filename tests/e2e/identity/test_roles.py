"""A scoped operator and a viewer on a lab with real tasks."""

from pathlib import Path

import pytest
from lib.labs.cluster import Cluster

pytestmark = pytest.mark.exhaustive

STACK = """\
services:
  web:
    image: {image}
    ports: ["8000:80"]
    environment: {{PASSWORD: correct-horse}}
    volumes: ["data:/data"]
    secrets: [key]
    stop_grace_period: 1s
    healthcheck: {{disable: true}}
    deploy: {{update_config: {{monitor: 1s}}}}
volumes: {{data: {{}}}}
secrets: {{key: {{file: key.txt}}}}
"""


def test_an_operator_runs_a_stack_beside_an_elevated_service(cluster: Cluster, tmp_path: Path):
    image, file = cluster.web_image("1"), tmp_path / "shop.yaml"
    file.write_text(STACK.format(image=image))
    (tmp_path / "key.txt").write_text("content")
    in_shop, bind = "--label=com.docker.stack.namespace=shop", "--mount=type=bind,source=/etc,target=/host,readonly"
    cluster.pyswarm("service", "create", "-d", "--name=blog_web", "--publish=8001:80", image)
    cluster.pyswarm("service", "create", "-d", "--name=shop_agent", in_shop, bind, "--stop-grace-period=1s", image)

    def user(name: str, role: str):
        arguments = (f"--role={role}", "--stack=shop", *(["--ports=8000-8099"] if role == "operator" else []))
        credentials = cluster.pyswarm("user", "create", name, *arguments, "--credentials").strip()

        def run(*arguments: str, fails: bool = False) -> str:
            script = 'read -r PYSWARM_CREDENTIALS; export PYSWARM_CREDENTIALS; exec pyswarm "$@"'
            done = cluster.lab.host("w1").run(
                "sh", "-c", script, "sh", *arguments, input=f"{credentials}\n", check=False
            )
            output = done.stdout + done.stderr
            print(f"{name}$ pyswarm {' '.join(arguments)}\n{output}")
            assert bool(done.returncode) == fails
            return output

        return run

    alice, victor = user("roles-alice", "operator"), user("roles-victor", "viewer")
    try:
        alice("stack", "deploy", "-q", "-c", str(file), "shop")
        assert "blog" not in alice("service", "ls") + alice("node", "ps", "w1", "w2", "m1", "m2", "m3")
        alice("service", "logs", "shop_web")
        assert "no such service" in alice("service", "logs", "blog_web", fails=True)
        assert "(hidden)" in alice("service", "update", "--publish-add=8001:81", "shop_web", fails=True)
        alice("service", "scale", "shop_agent=2")
        alice("service", "update", "-d", "--force", "shop_agent")
        assert "only an admin" in alice("service", "update", "--env-add=A=b", "shop_agent", fails=True)
        assert "only an admin" in alice("stack", "rm", "shop", fails=True)
        assert "correct-horse" in alice("service", "inspect", "--pretty", "shop_web")
        assert "PASSWORD=(hidden)" in victor("service", "inspect", "--pretty", "shop_web")
        assert "blog" not in victor("why", "shop_web") + victor("stack", "ps", "shop") + victor("info")
        victor("service", "scale", "shop_web=2", fails=True)
        cluster.pyswarm("service", "rm", "shop_agent")
        alice("stack", "rm", "shop")
        assert "needs an admin" in alice("service", "create", "--name=shop_x", in_shop, bind, image, fails=True)
        assert "shop_x" in cluster.pyswarm("audit", "--user", "roles-alice")
    finally:
        cluster.pyswarm("user", "rm", "roles-alice", "roles-victor")
        cluster.pyswarm("service", "rm", *cluster.pyswarm("service", "ls", "-q").split())
