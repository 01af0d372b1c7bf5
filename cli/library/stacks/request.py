"""Build the request that `stack deploy` and `up` send, and that `stack plan` evaluates."""

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.networking.routes import RoutesClient
from pyswarm.cli.client.nodes.requirements import passed_over
from pyswarm.cli.compose import StackFile
from pyswarm.cli.compose.external import explicit_names
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.compose.refusals import locating_refusals
from pyswarm.cli.library.stacks.compose_files import secrets_and_configs_of
from pyswarm.cli.library.stacks.inputs import Inputs, is_translated, parse_sources, read_sources
from pyswarm.cli.library.stacks.networks import adapt_networks, leaves_networks
from pyswarm.cli.records import ServiceRow, StackDeploy
from pyswarm.common.specs.content_policy import ContentPolicy, content_policy
from pyswarm.common.specs.formerly_ignored import loses_profile, parts_of, without
from pyswarm.common.specs.storage.volume_options import is_named_volume
from pyswarm.common.validation.routes import lacks_dns_provider
from pyswarm.common.values.routes import format_address
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, Option, Reason, Remedy
from pyswarm.proto.model.networks import NetworkSpec
from pyswarm.proto.model.routes import ProxySpec, Route
from pyswarm.proto.model.spec import ConfigSpec, SecretSpec, ServiceSpec, mounts_of


class StackRequest(Struct, frozen=True):
    name: str
    parsed: StackFile
    secrets: Sequence[SecretSpec]
    configs: Sequence[ConfigSpec]
    on_change: str
    """The value of `--secrets`, or ""."""
    is_from_manifests: bool
    directory: str = ""
    """That of its first file, or "" for standard input."""


def read_request(inputs: Inputs, name: str, on_change: str | None) -> StackRequest:
    """Raises InvalidStackFile, InvalidArgument, OSError."""
    sources = read_sources(inputs)
    parsed = parse_sources(sources, inputs, name)
    secrets, configs = secrets_and_configs_of(parsed, inputs.files)
    is_from_manifests = bool(sources.manifests) or is_translated(parsed)
    first = next(iter(inputs.files), "-")
    directory = "" if first == "-" else first if os.path.isdir(first) else os.path.dirname(first) or os.curdir
    return StackRequest(name, parsed, secrets, configs, on_change or "", is_from_manifests, directory)


async def policy_of(client: ControlClient, request: StackRequest) -> ContentPolicy:
    """Return what the deploy does with secrets and configs whose content has changed."""
    is_automatic = request.is_from_manifests and not request.on_change
    stored = [secret.spec for secret in await client.secrets()] if is_automatic and request.secrets else []
    return content_policy(
        request.secrets, stored, on_change=request.on_change, is_from_manifests=request.is_from_manifests
    )


async def adapt_to_cluster(client: ControlClient, request: StackRequest) -> StackFile:
    """Return the stack as this cluster can run it."""
    parsed = await adapt_networks(client, request.parsed)
    if request.is_from_manifests:
        parsed = await adapt_wildcards(client, parsed)
        # Kubernetes Pods do not declare networks, so they are all on the default network.
        return replace(parsed, on_default_network=frozenset(spec.name for spec in parsed.services))
    # Privileges are left out only for Compose files, which earlier versions deployed without them.
    return await adapt_to_node_policies(client, parsed)


def deploy_of(
    request: StackRequest,
    services: Sequence[ServiceSpec],
    *,
    networks: Sequence[NetworkSpec],
    rows: Sequence[ServiceRow],
    policy: ContentPolicy,
    prune: bool,
) -> StackDeploy:
    """Return what to send to the managers. `services` and `networks` are adapted to the cluster, with pinned images."""
    return StackDeploy(
        request.name,
        services,
        secrets=request.secrets,
        configs=request.configs,
        networks=networks,
        leaves_networks=leaves_networks(services, rows),
        policy=policy,
        prune=prune,
        joined_names=_joined_names(request, services, networks),
    )


def _joined_names(
    request: StackRequest, services: Sequence[ServiceSpec], networks: Sequence[NetworkSpec]
) -> frozenset[str]:
    """Return the names of the form STACK_KEY that another stack could form too, and that the files do not spell out."""
    names = {mount.source for spec in services for mount in mounts_of(spec.task_template) if is_named_volume(mount)}
    names.update(spec.name for specs in (networks, request.secrets, request.configs) for spec in specs)
    if request.parsed.document is not None:
        names -= explicit_names(Section(request.parsed.document, ""))
    return frozenset(name for name in names if name.startswith(f"{request.name}_") and name.count("_") > 1)


@contextmanager
def explaining_refusals(request: StackRequest, policy: ContentPolicy) -> Iterator[None]:
    """Reword the managers' refusals to refer to the user's files and flags."""
    try:
        with locating_refusals(request.parsed.document, request.name):
            yield
    except InvalidArgument as error:
        if error.reason != Reason.SECRET_CHANGED or policy.kept_secrets:
            raise
        if len(policy.rotated_secrets) == len(request.secrets):
            raise  # the secret belongs to another stack, so neither `--secrets` value helps
        raise _secret_changed(error, request) from error


def _secret_changed(error: InvalidArgument, request: StackRequest) -> InvalidArgument:
    keeping, replacing = Option("--secrets", "keep"), Option("--secrets", "replace")
    choices = Remedy("\n`", keeping, "` deploys with the stored content, and `", replacing, "` with the new one.")
    explanation = error.remedy
    if request.is_from_manifests:
        explanation = (
            "Nothing was deployed: data in the stack's volumes may need the stored password, and many charts "
            "generate a new one whenever they are rendered."
        )
    return InvalidArgument(error.message, remedy=Remedy(explanation, choices), reason=error.reason)


async def adapt_to_node_policies(client: ControlClient, parsed: StackFile) -> StackFile:
    """Drop the Compose keys that no node's policy allows, and warn about them.

    Only keys that earlier versions ignored can be dropped (`common/specs/formerly_ignored.py`); the leader decides
    which. Raises SwarmError; FailedPrecondition if a security profile would be dropped.
    """
    privileged = [spec for spec in parsed.services if tuple(parts_of(spec.task_template.container_spec))]
    if not privileged:
        return parsed

    keys, warnings = await passed_over(client, privileged)
    warning_of = dict(zip(keys, warnings, strict=True))
    for spec in privileged:
        if loses_profile(spec.task_template.container_spec, keys.get(spec.name, ())):
            raise FailedPrecondition(
                f"nothing was deployed: service {spec.name} would run without its seccomp or AppArmor profile\n"
                f"{warning_of[spec.name]}",
                remedy="To run it with the default profile instead, remove the option from the file.",
            )
    notices.warn_each(warnings)
    return replace(parsed, services=tuple(_without_keys(spec, keys.get(spec.name, ())) for spec in parsed.services))


def _without_keys(spec: ServiceSpec, keys: tuple[str, ...]) -> ServiceSpec:
    template = spec.task_template
    return replace(spec, task_template=replace(template, container_spec=without(template.container_spec, keys)))


async def adapt_wildcards(client: ControlClient, parsed: StackFile) -> StackFile:
    """Leave out, with a warning, the wildcard routes of manifests for which the cluster cannot obtain a certificate."""
    if not _unserved_routes(parsed, ProxySpec()):
        return parsed
    unserved = _unserved_routes(parsed, (await RoutesClient(client.channel).proxy()).spec)
    notices.warn_each(
        [
            f"{format_address(route)} is not routed: {route.host} needs a TLS Secret in the input, without "
            "cert-manager, or a DNS provider (`pyswarm proxy update --dns-provider`)"
            for route in unserved
        ]
    )
    return replace(parsed, services=tuple(_without_routes(spec, unserved) for spec in parsed.services))


def _unserved_routes(parsed: StackFile, settings: ProxySpec) -> list[Route]:
    """Protected routes stay, so that the managers refuse the deploy: another route might serve their pages."""
    routes = (route for spec in parsed.services for route in spec.endpoint_spec.routes)
    return [route for route in routes if lacks_dns_provider(settings, route) and not route.options.is_protected]


def _without_routes(spec: ServiceSpec, unserved: list[Route]) -> ServiceSpec:
    routes = tuple(route for route in spec.endpoint_spec.routes if route not in unserved)
    return replace(spec, endpoint_spec=replace(spec.endpoint_spec, routes=routes))
