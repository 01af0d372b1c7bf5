"""Benchmark the proxy of routes against HAProxy configured by hand, Traefik and Caddy. Needs wrk and micromamba.

Each proxy is one task on the same lab node, behind the routing mesh, with the same certificate, and forwards to the
virtual IP of the same backend. The others have one route and keep their backend connections for ever; pyswarm's has
1,000 hosts. The row `options` is a route of pyswarm's with an allow list, HSTS and a body limit. The proxies take
turns, and each ratio is the median of the rounds' ratios. `--rounds` sets their number.

The last line is one JSON object. The exit status is 1 if an aim is missed.
"""

import argparse
import json
import re
import subprocess
import sys
from pathlib import Path
from statistics import median

sys.path.insert(0, str(Path(__file__).parents[1]))

from lib.images.debian_image import ImageRecipe, debian_image, push_to_lab
from lib.routes.haproxy import BACKEND_CONFIG, certificate_of, self_signed
from lib.routes.route_lab import CLIENT_ADDRESS, RouteLab, route_lab
from lib.util.conda_forge import install_packages

CLIENTS = Path(__file__).resolve().parents[2] / "build/clients"
VERSIONS = {"traefik": "3.7.1", "caddy": "2.11.2"}
HOST = "host-0.bench.test"
OPTIONS_HOST = "options.bench.test"
OPTIONS = f"allow={CLIENT_ADDRESS}/32,hsts=true,max-body-size=1m"
HOSTS = 1000
ROUNDS = 11
ROUND_SECONDS = 2
CONNECTIONS = 32
PORTS = {"pyswarm": 443, "options": 443, "haproxy": 8443, "traefik": 9443, "caddy": 7443}
AIMS = {"haproxy": 0.9, "traefik": 1.0}

HAPROXY_CONFIG = f"""\
global
    maxconn 400
defaults
    mode http
    timeout connect 5s
    timeout client 1m
    timeout server 1m
frontend https
    bind :443 ssl crt /run/secrets/tls alpn h2,http/1.1
    http-request set-header x-forwarded-for %[src]
    http-request set-header x-forwarded-host %[req.hdr(host)]
    http-request set-header x-forwarded-proto https
    http-request set-header x-forwarded-port 443
    use_backend web if {{ req.hdr(host),field(1,:) -i {HOST} }}
backend web
    http-reuse always
    server web web:8000
"""

TRAEFIK_CONFIG = {
    "http": {
        "routers": {"web": {"rule": f"Host(`{HOST}`)", "service": "web", "tls": {}}},
        "services": {"web": {"loadBalancer": {"servers": [{"url": "http://web:8000"}]}}},
    },
    "tls": {"certificates": [{"certFile": "/run/secrets/tls", "keyFile": "/run/secrets/tls"}]},
}

# Without the last setting, Caddy keeps 32 idle connections, which is just the number that wrk uses.
CADDY_CONFIG = f"""\
{{
    admin off
    auto_https off
}}
https://{HOST} {{
    tls /run/secrets/tls /run/secrets/tls
    reverse_proxy web:8000 {{
        transport http {{
            keepalive_idle_conns_per_host 200
        }}
    }}
}}
"""


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=ROUNDS)
    parser.add_argument("--no-aims", action="store_true", help="exit with 0 even if a figure misses its aim")
    options = parser.parse_args()
    if not all(install_packages(CLIENTS / name, [f"{name}={version}"]) for name, version in VERSIONS.items()):
        return 1
    with route_lab(workers=0) as lab:
        deploy(lab)
        rounds = [{name: measure(lab, name) for name in PORTS} for _ in range(1 + options.rounds)][1:]
    rates = {name: [round(each[name]) for each in rounds] for name in PORTS}
    others = [name for name in PORTS if name != "pyswarm"]
    ratios = {name: round(median(each["pyswarm"] / each[name] for each in rounds), 3) for name in others}
    for name, values in rates.items():
        print(f"{name:8} {median(values):8,} requests/s ({min(values):,} to {max(values):,})")
    for name, ratio in ratios.items():
        verdict = f", aim {AIMS[name]}: {'met' if ratio >= AIMS[name] else 'MISSED'}" if name in AIMS else ""
        print(f"pyswarm / {name}: {ratio:.2f}{verdict}")
    print(json.dumps({"requests_per_second": rates, "ratios": ratios}))
    return int(any(ratios[name] < aim for name, aim in AIMS.items()) and not options.no_aims)


def deploy(routes: RouteLab) -> None:
    def store(kind: str, name: str, content: str) -> None:
        routes.lab.host("m1").run("sh", "-c", f'printf %s "$0" | pyswarm {kind} create {name} -', content)

    def create(name: str, file: str, content: str, *arguments: str) -> None:
        store("config", file, content)
        routes.cluster.pyswarm("service", "create", f"--name={name}", "--network=bench", f"--config={file}", *arguments)

    def program(name: str) -> tuple[str, str]:
        """Return the image and the command."""
        path = str(CLIENTS / name / "bin" / name)
        # These programs need the dynamic loader, which ldd lists only for a program that has libraries.
        return push_to_lab(routes.lab, debian_image(ImageRecipe(paths=(path, "/usr/bin/flock"))), f"{name}:1"), path

    pem = self_signed("*.bench.test")
    store("secret", "tls", pem.decode())
    routes.cluster.pyswarm("network", "create", "--driver=overlay", "bench")
    hosts = [f"--publish=host=host-{number}.bench.test,target=8000,certificate=tls" for number in range(HOSTS - 1)]
    hosts.append(f"--publish=host={OPTIONS_HOST},target=8000,certificate=tls,{OPTIONS}")
    haproxy = (routes.proxy_image, "haproxy", "-f")
    create("web", "web.cfg", BACKEND_CONFIG.replace("%[req.hdrs]", "x" * 1024), *hosts, *haproxy, "/web.cfg")
    create(
        "haproxy",
        "hand.cfg",
        HAPROXY_CONFIG,
        "--secret=tls",
        f"--publish={PORTS['haproxy']}:443",
        *haproxy,
        "/hand.cfg",
    )
    create(
        *("traefik", "dynamic.yml", json.dumps(TRAEFIK_CONFIG), "--secret=tls", f"--publish={PORTS['traefik']}:443"),
        *(*program("traefik"), "--global.checkNewVersion=false", "--global.sendAnonymousUsage=false"),
        *("--entryPoints.https.address=:443", "--providers.file.filename=/dynamic.yml"),
    )
    create(
        *("caddy", "Caddyfile", CADDY_CONFIG, "--secret=tls", f"--publish={PORTS['caddy']}:443"),
        *(*program("caddy"), "run", "--config=/Caddyfile"),
    )
    routes.wait_for(routes.client(ca_pem=certificate_of(pem)), f"https://{HOST}/")


def measure(routes: RouteLab, name: str) -> float:
    """Return requests per second. The script gives wrk the node's address, so that it resolves no name."""
    script, address = routes.lab.directory / "resolve.lua", routes.lab.host("m1").address
    script.write_text(f'function wrk.resolve(host, port) wrk.addrs = wrk.lookup("{address}", port) end\n')
    url = f"https://{OPTIONS_HOST if name == 'options' else HOST}:{PORTS[name]}/"
    wrk = ("wrk", "-t1", f"-c{CONNECTIONS}", f"-d{ROUND_SECONDS}", f"-s{script}", url)
    output = subprocess.run(routes.lab.switch.command(*wrk), capture_output=True, text=True, check=True).stdout
    if "Non-2xx" in output or "Socket errors" in output:
        raise RuntimeError(f"requests to {url} failed:\n{output}")
    return float(re.findall(r"Requests/sec: *([\d.]+)", output)[0])


if __name__ == "__main__":
    sys.exit(main())
