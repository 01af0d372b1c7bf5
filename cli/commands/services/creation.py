"""Create a service from the flags that create.py declares, and wait for it to converge."""

import os
from collections.abc import Sequence
from typing import Any

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.commands.following import follow_unless_detached, run_and_follow
from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.cli.flags.env_file import parse_env_file
from pyswarm.cli.flags.privileges import inline_seccomp_profiles
from pyswarm.cli.flags.service_spec import new_spec
from pyswarm.cli.flags.values import parse_preference
from pyswarm.cli.input_files import read_text
from pyswarm.cli.library.services.creation import submit_service
from pyswarm.cli.library.waits.lab_ports import check_lab_ports
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.images.local_images import split_reference
from pyswarm.common.clients.image_pinning import ALWAYS, NEVER
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.rules.convergence.model import Goal
from pyswarm.common.specs.constraint import preference_warnings
from pyswarm.common.validation.specs import validate_service_spec
from pyswarm.proto.model.spec import ServiceSpec


def create_service(
    settings: Settings,
    /,
    image: str,
    args: Sequence[str],
    detach: bool,
    quiet: bool,
    with_registry_auth: bool,
    **flags: Any,
) -> None:
    resolve = NEVER if flags.pop("no_resolve_image") else ALWAYS
    from_files = [entry for name in flags["env_file"] for entry in parse_env_file(name, read_text(name))]
    flags["env"] = (*from_files, *flags["env"])
    flags["security_opt"] = inline_seccomp_profiles(flags["security_opt"], read_text)
    name = flags["name"] or _generate_name(image)
    spec = new_spec(name=name, image=image, args=args, flags=flags, environment=os.environ)
    validate_service_spec(spec)
    echo_warnings(preference_warnings(map(parse_preference, flags["placement_pref"])))
    run_and_follow(
        _create(settings, spec, resolve=resolve, with_logins=with_registry_auth, detach=detach, quiet=quiet),
        status_command=f"pyswarm service ps {spec.name}",
    )


async def _create(
    settings: Settings, spec: ServiceSpec, *, resolve: str, with_logins: bool, detach: bool, quiet: bool
) -> None:
    async with connect(settings) as client:
        service = await submit_service(settings, client, spec, resolve=resolve, with_logins=with_logins)
        click.echo(service.id)
        routed = [spec.name] if spec.endpoint_spec.routes else []
        await follow_unless_detached(client, [Goal(service.id, spec.name)], detach=detach, quiet=quiet, routed=routed)
        await check_lab_ports(settings, client, [service.id])


def _generate_name(image: str) -> str:
    """Return a unique name that shows which image the service runs."""
    repository, _ = split_reference(image)
    word = "".join(c for c in repository.rpartition("/")[2] if c.isascii() and c.isalnum())[:40]
    return f"{word or 'service'}-{SYSTEM_ENTROPY.new_id()[:6]}"
