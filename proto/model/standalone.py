"""Standalone containers: those that a user runs on one node, without a service. The node's worker manages them.

Field names equal those of `proto/v1/local.proto`. Flags of `pyswarm run` and Docker's JSON become the same spec.
"""

from collections.abc import Mapping
from typing import Final

from pyswarm.proto.model.resources import Resources
from pyswarm.proto.model.spec import ContainerSpec, LogDriver
from pyswarm.proto.model.strict import Struct

RESTART_POLICIES: Final = ("no", "always", "unless-stopped", "on-failure")


class StandaloneRestartPolicy(Struct, frozen=True, omit_defaults=True, gc=False):
    """`name` is one of RESTART_POLICIES; empty means "no". `max_attempts` is for on-failure, where 0 never gives up."""

    name: str = ""
    max_attempts: int = 0


class PortBinding(Struct, frozen=True, omit_defaults=True, gc=False):
    """A host port that is mapped to a container port. An empty `host_address` means every address.

    A `host_port` of 0 means any free port, and `host_port_last` makes it a range. The port is chosen at each start.
    """

    protocol: str = ""
    target_port: int = 0
    host_address: str = ""
    host_port: int = 0
    host_port_last: int = 0


class StandaloneEndpoint(Struct, frozen=True, omit_defaults=True, gc=False):
    """A requested attachment to a network, given by name or id. Empty addresses are allocated.

    `links` are "container:alias": an alias for another container that only this container resolves.
    """

    network: str = ""
    aliases: tuple[str, ...] = ()
    address: str = ""
    address6: str = ""
    hardware_address: str = ""
    links: tuple[str, ...] = ()
    options: Mapping[str, str] = {}
    link_local_addresses: tuple[str, ...] = ()


class StandaloneSpec(Struct, frozen=True, omit_defaults=True, gc=False):
    """The spec of a standalone container. Without a `name`, the worker generates one.

    The first of `endpoints` is eth0; without any, the container is on `bridge`. An endpoint on `host`, `none` or
    "container:NAME" must be the only one. `exposed_ports` ("80/tcp") add to the image's; with `publish_all` each gets a
    free port. `no_entrypoint` drops the image's entrypoint. `volumes_from` are "CONTAINER[:ro|rw]". `as_sent` is the
    body of the Docker API request, which that API echoes; the worker does not read it.
    """

    name: str = ""
    container_spec: ContainerSpec = ContainerSpec()
    limits: Resources = Resources()
    log_driver: LogDriver = LogDriver()
    restart: StandaloneRestartPolicy = StandaloneRestartPolicy()
    auto_remove: bool = False
    stdin_once: bool = False
    no_entrypoint: bool = False
    endpoints: tuple[StandaloneEndpoint, ...] = ()
    ports: tuple[PortBinding, ...] = ()
    exposed_ports: tuple[str, ...] = ()
    publish_all: bool = False
    volumes_from: tuple[str, ...] = ()
    annotations: Mapping[str, str] = {}
    as_sent: str = ""
    console_size: tuple[int, ...] = ()
    """Rows and columns of its terminal at each start."""


class AttachedNetwork(Struct, frozen=True, omit_defaults=True, gc=False):
    """A container's actual endpoint on a network.

    Addresses include their prefix length ("172.18.0.2/16"), gateways do not. Both are empty while the container is not
    running.
    """

    network_id: str = ""
    network_name: str = ""
    address: str = ""
    gateway: str = ""
    address6: str = ""
    gateway6: str = ""
    hardware_address: str = ""
    aliases: tuple[str, ...] = ()


class StandaloneContainer(Struct, frozen=True, omit_defaults=True, gc=False):
    """The worker's record of a standalone container. The runtime has the rest under the same 64-digit `id`.

    `spec` follows renames, updates and network connects. `links` are in the order of its endpoints; `ports` are those
    that are open now, with their chosen numbers. `is_restarting`: it has exited, and its restart policy will start it
    again. `restarts_on_success` and `restarts_on_failure` say what the policy will do when the current run ends, for
    clients that learn of the exit before the worker does.
    """

    id: str = ""
    spec: StandaloneSpec = StandaloneSpec()
    links: tuple[AttachedNetwork, ...] = ()
    ports: tuple[PortBinding, ...] = ()
    restart_count: int = 0
    is_restarting: bool = False
    is_removing: bool = False
    restarts_on_success: bool = False
    restarts_on_failure: bool = False
