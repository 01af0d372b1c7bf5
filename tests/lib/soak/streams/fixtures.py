"""Create the image, task, container, volumes, route and backup that the abandoned calls read."""

import os
import random
import shutil

from lib.images.debian_image import push_to_lab
from lib.labs.cluster import Cluster
from lib.soak.streams.recipe import Need
from lib.volumes.backup_node import weaken_key
from lib.volumes.volume_lab import wait_for_standby

from pyswarm.common.restic.repository import repository_password
from pyswarm.deploy.lab import demo, images
from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.topology import REGISTRY
from pyswarm.proto.paths import NodePaths

HOST = "m1"
NAME = "streams"
"""Of the service, the standalone container and the `local` volume."""
CLUSTER_VOLUME = "streams-pool"
IMAGE = f"{REGISTRY}/streams:1"
LARGE_FILE = "/large"
SLOW_REGISTRY_PORT = 5999
SLOW_REGISTRY = f"127.0.0.1:{SLOW_REGISTRY_PORT}"
PUSHED_IMAGE = f"{SLOW_REGISTRY}/pushed:1"

_LARGE_BYTES = 10 << 20
_POOL_DISK_BYTES = 6 << 30
_SECONDS = 180.0


def create_fixtures(lab: Lab) -> set[Need]:
    """Return what the lab could provide."""
    cluster, host = Cluster(lab), lab.host(HOST)

    def pyswarm(*arguments: str) -> None:
        cluster.pyswarm(*arguments, on=HOST, timeout_seconds=_SECONDS)

    files = images.busybox_files() | {LARGE_FILE[1:]: random.Random(0).randbytes(_LARGE_BYTES)}
    config = {"Cmd": ["sleep", "inf"], "Env": ["PATH=/bin"], "StopSignal": "SIGKILL"}
    push_to_lab(lab, images.build_image(files, config, compression_level=1), "streams:1")
    available, on_host = set(), (f"--constraint=node.hostname=={HOST}", "--update-monitor=100ms")
    route: tuple[str, ...] = ()
    if len(lab.hosts) > 1:
        available.add(Need.CLUSTER)
        # No route here has a certificate, and no CA outside the lab is ever asked for one.
        settings = (f"--image={demo.push_proxy_image(lab)}", f"--acme-directory=https://{REGISTRY}/none")
        pyswarm("proxy", "update", "-d", "--replicas=1", on_host[0], *settings)
        route = ("--publish=streams.test:80/http",)
    script = f"yes {'x' * 999} | head -c {_LARGE_BYTES}; exec httpd -f"
    pyswarm("service", "create", "-d", f"--name={NAME}", *on_host, *route, IMAGE, "sh", "-c", script)
    pyswarm("run", "-di", f"--name={NAME}", "--restart=always", "--network=none", IMAGE)
    pyswarm("tag", IMAGE, PUSHED_IMAGE)
    pyswarm("image", "push", "--cluster", PUSHED_IMAGE)
    # Its spare copies move at each reboot. A host that gained the large layer late in a soak would seem to leak.
    for name in lab.hosts:
        cluster.pyswarm("pull", IMAGE, on=name, timeout_seconds=_SECONDS)
    fill = f"cd /data; head -c 3000000 {LARGE_FILE} > large; touch $(printf '%0100d ' $(seq 100))"
    pyswarm("run", "--rm", "--network=none", f"--volume={NAME}:/data", IMAGE, "sh", "-ec", fill)
    has_room = shutil.disk_usage(NodePaths(host.state).state).free > _POOL_DISK_BYTES
    if len(lab.hosts) > 1 and (has_room or "volumes.pool" in host.extra_config):
        available.add(Need.POOL)
        pyswarm("volume", "create", "-d", "cluster", "-o", "standby=10s", CLUSTER_VOLUME)
        mount = f"--mount=type=cluster,source={CLUSTER_VOLUME},target=/data"
        command = ("sh", "-c", f"cp {LARGE_FILE} /data; exec sleep inf")
        pyswarm("service", "create", f"--name={CLUSTER_VOLUME}", *on_host, mount, IMAGE, *command)
        # The volume stays on this host, and another one may now be its standby.
        pyswarm("service", "update", f"--constraint-rm=node.hostname=={HOST}", CLUSTER_VOLUME)
        wait_for_standby(cluster, CLUSTER_VOLUME)
    cluster.until(lambda: bool(cluster.running(NAME)), "the task whose streams are abandoned")
    return available


def create_backup(lab: Lab) -> str:
    """Back the volume up to the cluster's target, or to a new one. Return the target's name."""
    cluster, key_file, folder = Cluster(lab), lab.directory / "streams.key", lab.directory / "streams-target"
    target = next(iter(cluster.pyswarm("volume", "target", "ls", "-q").split()), "")
    if not target:
        cluster.pyswarm("volume", "target", "create", f"--key-file={key_file}", target := NAME, str(folder))
    cluster.pyswarm("volume", "backup", f"--target={target}", f"--node={HOST}", NAME, timeout_seconds=_SECONDS)
    for repository in folder.glob(f"volumes/{NAME}-*"):
        weaken_key(repository, repository_password(key_file.read_text().strip(), os.path.relpath(repository, folder)))
    return target
