"""Apply an endpoint's link-local addresses and sysctls to a container's interface."""

from pathlib import Path

from pyswarm.proto.errors import InvalidArgument
from pyswarm.worker.kernel import namespaces, rtnetlink
from pyswarm.worker.kernel.rtnetlink import EXISTS, RtnetlinkSocket
from pyswarm.worker.network.standalone.sandbox import LinkOptions


def apply_link_options(namespace: Path, link: str, options: LinkOptions) -> None:
    """Blocking and idempotent. Raises InvalidArgument for a sysctl that the kernel rejects."""
    if options != LinkOptions():
        namespaces.visit(namespace, lambda: _apply(link, options))


def _apply(link: str, options: LinkOptions) -> None:
    with RtnetlinkSocket() as rtnl:
        index = rtnl.existing_state(link).ifindex
        addresses = [rtnetlink.new_address(index, ip, 64 if ":" in ip else 16) for ip in options.link_local]
        rtnl.execute(addresses, accept=EXISTS)
    for key, value in options.sysctls:
        *directories, _, name = key.split(".")
        try:
            with Path("/proc/sys", *directories, link, name).open("r+b", buffering=0) as file:
                file.write(value.encode())
        except OSError as error:
            raise InvalidArgument(
                f"failed to set sysctl {key}={value} on interface {link}: {error.strerror}",
                remedy="Correct the endpoint option com.docker.network.endpoint.sysctls.",
            ) from error
