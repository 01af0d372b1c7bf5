"""Loopback ports, Compose's DNS names, shared networks and previews, as a scoped operator uses them."""

import json

import pytest
from lib.labs.cluster import Cluster, daemon_pid
from lib.projects.project_lab import BUSYBOX, Developer

from pyswarm.deploy.lab.machine import LabHost

pytestmark = pytest.mark.exhaustive


def httpd(text: str, port: int = 80) -> str:
    return json.dumps(["sh", "-c", f"mkdir -p /www; echo {text} > /www/index.html; exec httpd -f -p {port} -h /www"])


def get(host: LabHost, address: str, port: int) -> str:
    url = f"http://{address}:{port}/"
    return host.run("curl", "-fsS", "--max-time", "2", "--noproxy", "*", url, check=False).stdout.strip()


def test_a_loopback_port_is_never_open_to_the_network(cluster: Cluster, developer: Developer) -> None:
    m1, w1 = hosts = [cluster.lab.host(name) for name in ("m1", "w1")]
    service = f"{developer.name}_db"

    def deploy(version: str) -> None:
        text = f"""
services:
  db:
    image: {BUSYBOX}
    command: {httpd(version)}
    restart: always
    stop_grace_period: 1s
    deploy: {{placement: {{constraints: [node.hostname == w1]}}, update_config: {{order: stop-first}}}}
    ports: ["127.0.0.1:8000:80", {{host_ip: 127.0.0.1, published: 8001, target: 80, mode: host}}, "8002:80"]
"""
        developer.write({"compose.yaml": text})
        developer.ok("up")

    def assert_private(version: str) -> None:
        cluster.until(lambda: [get(host, "127.0.0.1", 8000) for host in hosts] == [version] * 2, "the loopback port")
        assert (get(w1, "127.0.0.1", 8001), get(m1, "127.0.0.1", 8001)) == (version, "")
        for host, other in ((m1, w1), (w1, m1)):
            assert [developer.get(developer.url(port, host=host.name)).strip() for port in (8000, 8001, 8002)] == [
                "",
                "",
                version,
            ]
            assert get(other, host.address, 8000) == get(other, host.address, 8001) == ""

    deploy("one")
    assert_private("one")
    assert "127.0.0.1:8000->80/tcp" in developer.ok("service", "ls")
    deploy("two")
    assert_private("two")
    developer.ok("service", "rollback", service)
    assert_private("one")
    for host in hosts:
        pid = daemon_pid(host, "pyswarm-worker")
        host.run("kill", "-9", str(pid))
        cluster.until(lambda host=host, pid=pid: daemon_pid(host, "pyswarm-worker") != pid, "the agent to restart")
    assert_private("one")
    cluster.lab.kill("w1")
    cluster.recover()
    assert_private("one")


def test_names_sidecars_and_a_preview(developer: Developer) -> None:
    name, preview = developer.name, f"{developer.name}-pr"
    text = f"""
x-common: &common {{image: {BUSYBOX}, stop_grace_period: 1s}}
services:
  vpn:
    <<: *common
    command: {httpd("vpn")}
    container_name: tunnel
    hostname: gateway
    healthcheck: {{test: [CMD, wget, -qO-, "http://127.0.0.1"], interval: 1s}}
    networks: {{default: {{ipv4_address: 172.20.0.2}}}}
    ports: ["8010:81", "80"]
  app:
    <<: *common
    command: {httpd("${COMPOSE_PROJECT_NAME}", 81)}
    network_mode: service:vpn
    depends_on: {{vpn: {{condition: service_healthy}}}}
    volumes: ["data:/data"]
  client: {{<<: *common, command: [sleep, "1000"], links: ["vpn:linked"]}}
volumes: {{data: {{name: production}}}}
networks: {{default: {{ipam: {{config: [{{subnet: 172.20.0.0/24}}]}}}}}}
"""
    developer.write({"compose.yaml": text})
    developer.ok("up")
    targets = f"tunnel gateway linked {name}-vpn-1 app:81"
    script = f"for target in {targets}; do wget -qO- http://$target; done"
    assert developer.ok("service", "exec", f"{name}_client", "sh", "-c", script).split() == ["vpn"] * 4 + [name]
    developer.ok("up", "--name", preview)
    services = [json.loads(developer.ok("service", "inspect", f"{stack}_vpn"))[0] for stack in (name, preview)]
    ports = [service["Endpoint"]["Ports"] for service in services]
    assert [developer.get(developer.url(entries[0]["PublishedPort"])).strip() for entries in ports] == [name, preview]
    sources = [service["Spec"]["TaskTemplate"]["ContainerSpec"]["Mounts"][0]["Source"] for service in services]
    assert sources == [f"{name}_data", f"{preview}_data"]
    developer.ok("up", "--name", preview)
    assert json.loads(developer.ok("service", "inspect", f"{preview}_vpn"))[0]["Spec"] == services[1]["Spec"]


def test_an_admins_service_answers_at_its_fixed_address(cluster: Cluster, developer: Developer) -> None:
    text = f"""
x-common: &common {{image: {BUSYBOX}, stop_grace_period: 1s}}
services:
  web: {{<<: *common, command: {httpd("web")}, networks: {{default: {{ipv4_address: 172.20.0.2}}}}}}
  client: {{<<: *common, command: [sleep, "1000"]}}
networks: {{default: {{ipam: {{config: [{{subnet: 172.20.0.0/24, ip_range: 172.20.0.128/25}}]}}}}}}
"""
    developer.write({"compose.yaml": text})
    cluster.pyswarm("up", "-f", str(developer.folder / "compose.yaml"))
    assert developer.ok("service", "exec", f"{developer.name}_client", "wget", "-qO-", "http://172.20.0.2") == "web\n"
