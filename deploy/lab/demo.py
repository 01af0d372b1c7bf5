"""The demo that `pyswarm lab up` runs on a new cluster: an image, a stack, its page, routes and next commands."""

import json
import os
import subprocess
from pathlib import Path

import pyswarm.deploy.lab.images as images
from pyswarm.common.interpreter import python_command
from pyswarm.common.values.system_packages import install_advice
from pyswarm.deploy.lab.lab import Lab, Report, records
from pyswarm.deploy.lab.machine import CommandFailed
from pyswarm.deploy.lab.topology import ACME_DIRECTORY, REGISTRY, REGISTRY_PORT

STACK = "web"
PORT = 8080
PORT_WITH_UPLINK = 8077
"""Leaves 8080 to the user's own projects and programs."""
PROXY_TAG = "haproxy:lab"
EXAMPLE = Path(__file__).resolve().parent.parent / "examples" / "web.yaml"
_FETCH = """\
import sys, urllib.request
sys.stdout.write(urllib.request.urlopen(sys.argv[1], timeout=float(sys.argv[2])).read().decode())
"""


def push_web_image(lab: Lab, version: str) -> str:
    """Build the web image and push it to the lab's registry; return its reference."""
    archive = lab.directory / f"web-{version}.tar"
    return _push_image(lab, f"web:{version}", "build-web", "--version", version, "--out", str(archive))


def push_proxy_image(lab: Lab) -> str:
    """Build the proxy's image and push it to the lab's registry; return its reference."""
    return _push_image(lab, PROXY_TAG, "build-proxy")


def push_redis_image(lab: Lab) -> str:
    """Build the tutorial's database image and push it to the lab's registry; return its reference."""
    return _push_image(lab, "redis:lab", "build-redis")


def _push_image(lab: Lab, reference: str, *build: str) -> str:
    command = images.command(*build, "--tag", reference, "--push", f"http://127.0.0.1:{REGISTRY_PORT}")
    result = _run_on_switch(lab, *command)
    if result.returncode != 0:
        raise RuntimeError(f"the image {reference} could not be built and pushed:\n{result.stderr.strip()}")
    return f"{REGISTRY}/{reference}"


def _run_on_switch(lab: Lab, *command: str) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "no_proxy": "*"}  # the machine's proxy cannot reach into the lab
    return subprocess.run(lab.switch.command(*command), env=environment, capture_output=True, text=True, check=False)


def deploy_web(lab: Lab, port: int) -> None:
    """Deploy the example stack from the first manager; its progress goes to the terminal."""
    host = lab.host("m1")
    command = host.command(["pyswarm", "stack", "deploy", "-c", str(EXAMPLE), STACK])
    environment = {**host.environment(), "REGISTRY": REGISTRY, "WEB_PORT": str(port)}
    status = subprocess.run(command, env=environment, check=False).returncode
    if status != 0:
        raise RuntimeError(f"`pyswarm stack deploy` exited with {status}")


def fetch(lab: Lab, address: str, *, port: int = PORT, path: str = "/", timeout_seconds: float = 5.0) -> str:
    """Fetch a page through a published port from outside every host and container. Raises RuntimeError."""
    url = f"http://{address}:{port}{path}"
    result = _run_on_switch(lab, *python_command("-c", _FETCH, url, str(timeout_seconds)))
    if result.returncode != 0:
        raise RuntimeError(f"{url} did not answer: {result.stderr.strip().splitlines()[-1]}")
    return result.stdout


def show(lab: Lab, report: Report, *, port: int) -> None:
    """Deploy the example and print its page and status."""
    report(f"registry: pushing {REGISTRY}/web:1")
    push_web_image(lab, "1")
    if images.REDIS.exists():
        report(f"registry: pushed {push_redis_image(lab)}")
    report(f"m1: pyswarm stack deploy -c {EXAMPLE.relative_to(EXAMPLE.parents[2])} {STACK}")
    deploy_web(lab, port)
    running = [
        host.address
        for host in lab.hosts.values()
        if any(task["Node"] == host.name and task["CurrentState"].startswith("Running") for task in _tasks(lab))
    ]
    report(f"\nThe page at port {port} of {running[0]}, fetched from outside the cluster:")
    report(fetch(lab, running[0], port=port, timeout_seconds=60).rstrip())
    for arguments in (["node", "ls"], ["service", "ls"], ["service", "ps", f"{STACK}_web"]):
        report(f"\n$ pyswarm {' '.join(arguments)}")
        report(lab.manager_command(*arguments).rstrip())


def _tasks(lab: Lab) -> list[dict[str, str]]:
    return records(lab.manager_command("service", "ps", f"{STACK}_web", "--format", "json"))


def name_option(lab: Lab) -> str:
    """Return the `--name` option that selects this lab, with a leading space; "" for the default lab."""
    return "" if lab.plan.name == "lab" else f" --name {lab.plan.name}"


def next_steps(lab: Lab, command: str, *, has_example: bool) -> str:
    """Return suggested next commands for a new user."""
    name = name_option(lab)
    last_host = list(lab.hosts)[-1]
    example_rows = [
        (f"{command} exec{name} m1 pyswarm service scale {STACK}_web=10", "scale"),
        (f"{command} exec{name} m1 pyswarm service logs -f {STACK}_web", "read what the replicas print"),
    ]
    rows = [
        (f"{command} exec{name} m1 bash", "enter a host; `pyswarm` works there as on any machine"),
        *(example_rows if has_example else []),
        (f"{command} kill{name} {last_host}", "power off a host and watch its tasks move"),
        (f"{command} up{name}", "bring it back"),
        (f"{command} partition{name} {last_host}", "cut a host off the network; `heal` undoes it"),
        (f"{command} down{name}", "stop the lab and delete its data"),
    ]
    width = max(len(row[0]) for row in rows)
    return "\n".join(f"  {line:<{width}}   {description}" for line, description in rows)


def prepare_routes(lab: Lab, report: Report) -> None:
    """Make the proxy use the lab's registry and no public ACME server, and keep what the user has set.

    No proxy runs until the first route.
    """
    if images.HAPROXY.exists():
        push_proxy_image(lab)
    else:
        report(f"Routes need HAProxy: run {install_advice('haproxy')}, then run this command again.")
    try:
        _replace_defaults(lab, report)
    except CommandFailed as error:
        # A lab from an earlier release may lack routes. That is harmless: it cannot reach the public defaults.
        report(f"Routes are not set up in this lab: {error}")


def _replace_defaults(lab: Lab, report: Report) -> None:
    spec = json.loads(lab.manager_command("proxy", "inspect"))[0]["Spec"]
    flags = [] if spec["Image"] else ["--image", f"{REGISTRY}/{PROXY_TAG}"]
    flags += [] if spec["ACME"]["Directory"] else ["--acme-directory", ACME_DIRECTORY]
    if flags:
        report(f"m1: pyswarm proxy update {' '.join(flags)}")
        lab.manager_command("proxy", "update", *flags)
