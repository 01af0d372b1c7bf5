"""The client's side of image pinning: its connections and its messages.

The rules are in `common/clients/image_pinning.py`, which the engine uses too.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from functools import partial
from typing import Protocol

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.local.local_only import own_node_record, reaches_node
from pyswarm.cli.client.local.runtime import runtime_channel
from pyswarm.cli.records import ServiceRow
from pyswarm.cli.settings import Settings
from pyswarm.common.clients.image_offers import ResolvedImage
from pyswarm.common.clients.image_pinning import ALWAYS, ImagePinner
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.model.logins import Login
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.v1 import runtime_pb2

OnResolved = Callable[[Mapping[str, ResolvedImage]], None]
"""Receives the result for each tag that was looked up."""


class Report(Protocol):
    def __call__(self, message: str, *, is_warning: bool) -> None: ...


def _report(message: str, *, is_warning: bool) -> None:
    if is_warning:
        notices.warn(message)
    else:
        notices.note(message)


async def pin_stack_images(
    settings: Settings,
    client: ControlClient,
    specs: Sequence[ServiceSpec],
    rows: Sequence[ServiceRow],
    *,
    when: str,
    dry_run: bool = False,
    logins: Mapping[str, Login] | None = None,
    report: Report = _report,
    on_resolved: OnResolved | None = None,
) -> tuple[ServiceSpec, ...]:
    """Like `pin_images`, for a stack whose current services are `rows`.

    Platforms are added to an existing service that has none only if the nodes' platforms differ.
    """
    deployed = [row.service.spec for row in rows]
    all_have_platforms = all(spec.task_template.placement.platforms for spec in deployed)
    nodes = () if all_have_platforms or when != ALWAYS else await client.nodes()
    is_mixed = len({node.description.platform for node in nodes}) > 1
    return await pin_images(
        settings,
        client,
        specs,
        deployed=deployed,
        when=when,
        dry_run=dry_run,
        adds_platforms=is_mixed,
        logins=logins,
        report=report,
        on_resolved=on_resolved,
    )


async def pin_images(
    settings: Settings,
    client: ControlClient,
    specs: Sequence[ServiceSpec],
    *,
    deployed: Sequence[ServiceSpec] = (),
    when: str = ALWAYS,
    dry_run: bool = False,
    adds_platforms: bool = True,
    logins: Mapping[str, Login] | None = None,
    report: Report = _report,
    on_resolved: OnResolved | None = None,
) -> tuple[ServiceSpec, ...]:
    """Call `ImagePinner.pin` and report its messages. Raises InvalidReference."""
    has_node = settings.context is None or reaches_node(settings)

    def node_id() -> str:
        node = own_node_record(settings) if has_node else None
        return node.node_id if node is not None else ""

    pinner = ImagePinner(
        # Use this node's runtime even with --host: the registry's response is the same on every node.
        open_runtime=partial(runtime_channel, Settings(settings.paths)) if has_node else nullcontext,
        manager=client.channel,
        node_id=node_id,
        logins={name: to_message(login, runtime_pb2.RegistryLogin) for name, login in (logins or {}).items()},
        queries_on_leader=settings.context is not None,  # the lab's host may be cut off
    )
    result = await pinner.pin(specs, deployed=deployed, when=when, dry_run=dry_run, adds_platforms=adds_platforms)
    for note in result.notes:
        report(note, is_warning=False)
    for warning in result.warnings:
        report(warning, is_warning=True)
    if on_resolved is not None:
        on_resolved(result.resolved)
    return result.specs
