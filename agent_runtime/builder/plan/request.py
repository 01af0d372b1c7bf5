"""Validate a build request and convert it to the planner's options."""

from pyswarm.agent_runtime.builder.plan.steps import Options
from pyswarm.common.dockerfile.flags import Platform, parse_platform
from pyswarm.common.dockerfile.urls import IMAGE, is_web_address, repository_of, without_login
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.v1 import build_pb2 as pb


def options_of(request: pb.BuildRequest, architecture: str) -> Options:
    """`architecture` is this node's. Raises InvalidArgument."""
    if request.network not in ("", "none", "host"):
        raise InvalidArgument(f"unsupported build network mode {request.network}", remedy="Use none or host.")
    if request.user_namespace and (request.network == "host" or request.allows_host_network):
        raise InvalidArgument(
            "a build in a user namespace cannot use the host's network", remedy="Leave out one of the two."
        )
    contexts = {name: context.address for name, context in request.named_contexts.items()}
    for name, address in contexts.items():
        if not name or not (
            not address or address.startswith(IMAGE) or is_web_address(address) or repository_of(address)
        ):
            raise InvalidArgument(
                f"unsupported context {name}={without_login(address)}",
                remedy="Use NAME= followed by a directory, a git repository, an HTTP URL or docker-image://IMAGE.",
            )
    native = Platform(architecture, "v7" if architecture == "arm" else "")
    return Options(
        native=native,
        platform=parse_platform(request.platform, native),
        target=request.target,
        arguments=dict(request.arguments),
        labels=dict(request.labels),
        contexts=contexts,
        no_cache=request.no_cache,
        no_cache_stages=tuple(request.no_cache_stages),
        network=request.network,
        allows_host_network=request.allows_host_network,
        hosts=tuple(host.partition(":")[0] for host in request.extra_hosts),
        secrets=None if request.may_have_any else tuple(request.secrets),
        ssh=None if request.may_have_any else tuple(request.ssh),
        is_classic=request.is_classic,
    )
