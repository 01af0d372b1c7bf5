"""Routes behind nginx, which runs at the lab's gateway. Clients connect to it from 127.0.0.7."""

import os
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from lib.routes.haproxy import self_signed
from lib.routes.pebble import running_dns, running_pebble
from lib.routes.route_lab import RouteLab, route_lab

from pyswarm.deploy.lab.topology import GATEWAY

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(300)]

CLIENT = "127.0.0.7"

HTTP_FRONT = """\
http {{
    access_log off;
    proxy_set_header Host $host;
    proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
    proxy_set_header X-Forwarded-Proto $scheme;
    proxy_ssl_server_name on;
    proxy_ssl_name $host;
    ssl_certificate front.pem;
    ssl_certificate_key front.pem;
    server {{ listen 80; location / {{ {plain}; }} }}
    server {{ listen 443 ssl; location / {{ proxy_pass {upstream}; }} }}
}}
"""
STREAM_FRONT = """\
stream {{
    proxy_protocol on;
    server {{ listen 80; proxy_pass {node}:80; }}
    server {{ listen 443; proxy_pass {node}:443; }}
}}
"""


@pytest.fixture(scope="module")
def routes() -> Iterator[RouteLab]:
    with route_lab() as routes:
        routes.create_backend("web", "shop.test:8000/https")
        routes.wait_for(routes.client(), "https://shop.test/")
        yield routes


@contextmanager
def nginx(routes: RouteLab, directory: Path, config: str) -> Iterator[None]:
    (directory / "front.pem").write_bytes(self_signed("front.test"))
    (directory / "nginx.conf").write_text(
        "load_module /usr/lib/nginx/modules/ngx_stream_module.so;\n"
        f"daemon off; master_process off; pid nginx.pid; events {{}}\n{config}"
    )
    command = ("setpriv", "--pdeathsig=KILL", "nginx", "-e", "stderr", "-p", directory, "-c", "nginx.conf")
    with subprocess.Popen([*routes.lab.switch.command(), *command], start_new_session=True) as process:
        try:
            yield
        finally:
            os.killpg(process.pid, signal.SIGKILL)


def wait_for(routes: RouteLab, url: str, *texts: str) -> None:
    """Follow redirects through the front, until all replicas of the proxy answer with these texts."""
    curl = ("curl", "-sSikL", "-m3", "--noproxy", "*", "--interface", CLIENT, "--connect-to", "::127.0.0.1:")
    command = (*routes.lab.switch.command(), *curl, "-H", "X-Forwarded-For: 192.0.2.66", url)
    output = ""

    def has_texts() -> bool:
        nonlocal output
        output = subprocess.run(command, capture_output=True, text=True, check=False).stdout
        return all(text in output for text in texts)

    try:
        routes.cluster.until(lambda: all(has_texts() for _ in range(10)), f"{texts} from {url}")
    finally:
        print(output)


def wait_until_served(routes: RouteLab, host: str = "shop.test") -> None:
    headers = (f"for: {CLIENT}\n", "proto: https\n", "port: 443\n", f"host: {host}\n")
    wait_for(routes, f"http://{host}/", *(f"x-forwarded-{header}" for header in headers))


def test_a_front_that_ends_tls_gets_the_remedy_and_then_reports_the_client(routes: RouteLab, tmp_path: Path):
    node = routes.lab.host("w1").address
    for upstream in (f"http://{node}", f"https://{node}"):
        with nginx(routes, tmp_path, HTTP_FRONT.format(plain=f"proxy_pass {upstream}", upstream=upstream)):
            if upstream.startswith("http:"):
                wait_for(routes, "https://shop.test/", " 508", GATEWAY, "--trusted-proxies")
                routes.cluster.pyswarm("proxy", "update", "--trusted-proxies", GATEWAY)
            wait_until_served(routes)


def test_a_tcp_front_reports_the_client_by_the_proxy_protocol(routes: RouteLab, tmp_path: Path):
    routes.cluster.pyswarm("proxy", "update", "--trusted-proxies", GATEWAY, "--proxy-protocol")
    with nginx(routes, tmp_path, STREAM_FRONT.format(node=routes.lab.host("w1").address)):
        wait_until_served(routes)
    routes.cluster.pyswarm("proxy", "update", "--trusted-proxies=", "--proxy-protocol=false")


def test_the_first_certificate_is_issued_through_a_front_that_redirects_everything(routes: RouteLab, tmp_path: Path):
    (resolv_conf := tmp_path / "resolv.conf").write_text(f"nameserver {GATEWAY}\n")
    routes.lab.host("m1").run("mount", "--bind", str(resolv_conf), "/etc/resolv.conf")
    upstream = f"https://{routes.lab.host('w1').address}"
    with (
        running_dns(tmp_path, address=GATEWAY, port=53, prefix=routes.lab.switch.command()) as dns,
        running_pebble(tmp_path, dns) as pebble,
        nginx(routes, tmp_path, HTTP_FRONT.format(plain="return 301 https://$host$request_uri", upstream=upstream)),
    ):
        routes.update_proxy(acme_directory=pebble.directory_url, acme_ca_pem=pebble.ca_pem)
        routes.cluster.pyswarm("service", "update", "-d", "--publish-add", "new.example:8000/https", "web")
        client = routes.client("w1", ca_pem=pebble.root_pem())
        assert "no certificate yet" in routes.wait_for(client, "http://new.example/", status=503).body
        dns.add_host("new.example", GATEWAY)
        routes.wait_for(client, "https://new.example/")
        routes.wait_for(client, "http://new.example/", status=308)
        assert pebble.order_count() == 1


def test_the_proxy_moves_to_other_ports_and_back_without_closing_connections(routes: RouteLab, tmp_path: Path):
    cluster, client, upstream = routes.cluster, routes.client("w1"), f"http://{routes.lab.host('w1').address}:8080"
    routes.wait_for(client, "https://shop.test/")
    with client.websocket("wss://shop.test/") as websocket:
        began = time.monotonic()
        cluster.pyswarm("proxy", "update", "--http-port=8080", "--https-port=8443", "--trusted-proxies", GATEWAY)
        routes.create_backend("edge", "80:8000")
        with nginx(routes, tmp_path, HTTP_FRONT.format(plain=f"proxy_pass {upstream}", upstream=upstream)):
            wait_until_served(routes)
        print(f"served on the new port after {time.monotonic() - began:.1f} s")
        assert routes.wait_for(client, "http://shop.test/").headers["X-Backend"] == "edge"
        assert websocket.echo("still open") == "still open"
    assert "https://shop.test:8443" in cluster.pyswarm("route", "ls", "--format", "{{.URL}}")
    assert "service edge" in cluster.refused("proxy", "update", "--http-port=", on="m1")
    cluster.pyswarm("service", "rm", "edge")
    cluster.pyswarm("proxy", "update", "--http-port=", "--https-port=", "--trusted-proxies=")
    routes.wait_for(client, "https://shop.test/")
