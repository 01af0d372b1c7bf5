"""A password and an allow list protect a route from the deploy on, through a rotation and a failed update."""

import json
from base64 import b64encode
from pathlib import Path

import pytest
from lib.routes.password_hashes import BCRYPT, OTHER_BCRYPT
from lib.routes.route_lab import CLIENT_ADDRESS, route_lab

from pyswarm.proto.model.routes import PROXY_NAME

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(300)]


def test_protection_is_added_rotated_and_kept_by_an_automatic_rollback(tmp_path: Path):
    with route_lab() as routes:
        cluster, file, users = routes.cluster, tmp_path / "shop.json", tmp_path / "users"

        def deploy(*options: str, admin: dict[str, object] | None = None, **keys: object) -> str:
            ports = [
                "shop.test:8000/https",
                *([{"host": "shop.test", "path": "/admin", "target": 8000} | admin] if admin else []),
            ]
            update = {"monitor": "2s", "failure_action": "rollback", "order": "start-first"}
            web = {"image": routes.backend_image, "ports": ports, "deploy": {"update_config": update}} | keys
            file.write_text(json.dumps({"services": {"web": web}, "secrets": {"users": {"external": True}}}))
            return cluster.pyswarm("stack", "deploy", *options, "-c", str(file), "shop", on="m1")

        def status(path: str, password: str = "") -> int:
            headers = {"Authorization": f"Basic {b64encode(f'ann:{password}'.encode()).decode()}"} if password else {}
            return client.get(f"https://shop.test{path}", headers).status

        users.write_text(f"ann:{BCRYPT}\r\n")
        cluster.pyswarm("secret", "create", "users", str(users), on="m1")
        deploy()
        client = routes.client("w1")
        routes.wait_for(client, "https://shop.test/admin")
        cluster.until(lambda: len(cluster.running(PROXY_NAME)) == 2, "a proxy on each node")

        deploy(admin={"basic_auth": "users"})
        assert [status("/admin"), status("/admin", "secret"), status("/%61dmin"), status("/")] == [401, 200, 400, 200]

        users.write_text(f"ann:{OTHER_BCRYPT}\n")
        cluster.pyswarm("secret", "rotate", "users", str(users), on="m1")
        cluster.until(lambda: all(status("/admin", "secret") != 200 for _ in range(3)), "the old password to fail")
        cluster.until(lambda: status("/admin", "other") == 200, "the new password to work")

        deploy("-d", admin={"basic_auth": "users", "allow": ["192.0.2.0/24"]}, entrypoint=["sh", "-c", "exit 1"])
        cluster.until(lambda: "rollback_completed" in cluster.pyswarm("service", "inspect", "shop_web"), "the rollback")
        cluster.until(lambda: status("/admin", "other") == 403, "the allow list to stay")

        deploy(admin={"allow": [CLIENT_ADDRESS]})
        assert status("/admin") == 200
        assert len(cluster.pyswarm("service", "ps", "-q", PROXY_NAME).split()) == 2, "the files changed in place"
        assert "$2y$" not in cluster.pyswarm("service", "logs", PROXY_NAME)

        for kind, name, warning in (("service", "shop_web", "removes the basic_auth"), ("stack", "shop", "loses its")):
            deploy()
            deploy(admin={"basic_auth": "users"})
            assert warning in routes.lab.host("m1").run("sh", "-c", f"pyswarm {kind} rollback -d {name} 2>&1").stdout
