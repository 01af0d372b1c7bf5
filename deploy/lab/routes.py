"""Prepare a lab for routes: the proxy's image comes from the lab's registry, and no public ACME server is used."""

import json

from pyswarm.deploy.lab import demo, images
from pyswarm.deploy.lab.lab import Lab, Report
from pyswarm.deploy.lab.machine import CommandFailed
from pyswarm.deploy.lab.topology import ACME_DIRECTORY, REGISTRY


def prepare_routes(lab: Lab, report: Report) -> None:
    """Replace the proxy's public defaults, and keep what the user has set. No proxy runs until the first route."""
    if images.HAPROXY.exists():
        demo.push_proxy_image(lab)
    else:
        report("Routes need HAProxy: run `apt-get install haproxy`, then run this command again.")
    try:
        _replace_defaults(lab, report)
    except CommandFailed as error:
        # Routes are optional in a lab started by an earlier release. Its network cannot reach the public defaults.
        report(f"Routes are not set up in this lab: {error}")


def _replace_defaults(lab: Lab, report: Report) -> None:
    spec = json.loads(lab.manager_command("proxy", "inspect"))[0]["Spec"]
    flags = [] if spec["Image"] else ["--image", f"{REGISTRY}/{demo.PROXY_TAG}"]
    flags += [] if spec["ACME"]["Directory"] else ["--acme-directory", ACME_DIRECTORY]
    if flags:
        report(f"m1: pyswarm proxy update {' '.join(flags)}")
        lab.manager_command("proxy", "update", *flags)
