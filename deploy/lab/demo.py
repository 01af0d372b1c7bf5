"""What `pyswarm lab up` puts on a new cluster: images, the settings for routes, and the example stack."""

import json
import os
import subprocess
from functools import partial
from pathlib import Path

import pyswarm.deploy.lab.images as images
from pyswarm.common.heartbeat_timing import STARTUP_SECONDS_MAX
from pyswarm.common.interpreter import python_command
from pyswarm.common.values.system_packages import install_advice
from pyswarm.deploy.lab.lab import Lab, Report
from pyswarm.deploy.lab.machine import CommandFailed
from pyswarm.deploy.lab.rootless import rootless_uid
from pyswarm.deploy.lab.topology import ACME_DIRECTORY, REGISTRY, REGISTRY_PORT

STACK = "web"
PORT = 8080
"""The port in the example's file."""
LAB_UP_PORT = 8077
"""`lab up` deploys the example on this port, and so leaves 8080 to the user's own projects and programs."""
PROXY_TAG = "haproxy:lab"
_ROOTLESS_ROUTE_PORTS = ("--http-port", "8880", "--https-port", "8443")
"""Only root can open ports 80 and 443 on the machine."""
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


def push_missing_images(lab: Lab) -> None:
    """Push the images whose programs this machine has, each only once in a lab's life."""
    pushes = {
        images.HAPROXY: partial(push_proxy_image, lab),
        images.BUSYBOX: partial(push_web_image, lab, "1"),
        images.REDIS: partial(push_redis_image, lab),
    }
    for program, push in pushes.items():
        marker = lab.directory / "registry" / f"{program.name}.pushed"
        if program.exists() and not marker.exists():
            push()
            marker.touch()


def deploy_example(lab: Lab) -> None:
    """Return once the example's page answers. Raises RuntimeError."""
    manager = lab.answering_manager()
    deploy = ["pyswarm", "stack", "deploy", "--quiet", "-c", str(EXAMPLE), STACK]
    manager.run(*deploy, variables={"WEB_PORT": str(LAB_UP_PORT)}, timeout_seconds=2 * STARTUP_SECONDS_MAX)
    fetch(lab, manager.address, port=LAB_UP_PORT, timeout_seconds=60)


def fetch(lab: Lab, address: str, *, port: int = PORT, path: str = "/", timeout_seconds: float = 5.0) -> str:
    """Fetch a page through a published port from outside every host and container. Raises RuntimeError."""
    url = f"http://{address}:{port}{path}"
    result = _run_on_switch(lab, *python_command("-c", _FETCH, url, str(timeout_seconds)))
    if result.returncode != 0:
        raise RuntimeError(f"{url} did not answer: {result.stderr.strip().splitlines()[-1]}")
    return result.stdout


def prepare_routes(lab: Lab, warn: Report) -> None:
    """Make the proxy use the lab's registry and no public ACME server, and keep what the user has set.

    No proxy runs until the first route.
    """
    if not images.HAPROXY.exists():
        warn(f"routes need HAProxy\nRun {install_advice('haproxy')}, and then this command again.")
    try:
        _replace_defaults(lab)
    except CommandFailed as error:
        # The lab works without routes, and cannot reach the public defaults.
        warn(f"routes are not set up in this lab: {error}")


def _replace_defaults(lab: Lab) -> None:
    spec = json.loads(lab.manager_command("proxy", "inspect"))[0]["Spec"]
    flags = []
    if not spec["Image"]:
        flags += ["--image", f"{REGISTRY}/{PROXY_TAG}"]
        if rootless_uid() is not None:
            flags += _ROOTLESS_ROUTE_PORTS
    if not spec["ACME"]["Directory"]:
        flags += ["--acme-directory", ACME_DIRECTORY]
    if flags:
        lab.manager_command("proxy", "update", *flags)
