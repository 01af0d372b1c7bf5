"""`--with-registry-auth`: find the user's logins for the images of services, to be stored with them."""

from collections.abc import Iterable, Sequence

from pyswarm.cli import notices
from pyswarm.cli.client.builds.registry_logins import find_callers_login
from pyswarm.cli.settings import Settings
from pyswarm.common.values.image_reference import parse_reference
from pyswarm.proto.model.logins import ANONYMOUS, Login
from pyswarm.proto.model.spec import ServiceSpec, images_of


async def logins_to_send(settings: Settings, specs: Sequence[ServiceSpec]) -> dict[str, Login]:
    """Return the logins by registry. A problem causes a warning only, because the nodes may have logins of their own.

    Raises InvalidReference.
    """
    images = [image for spec in specs for image in images_of(spec.task_template)]
    logins = await available_logins(settings, images)
    if not logins:
        names = ", ".join(_registries(images))
        command = "pyswarm login" if settings.context is None else "docker login"
        notices.warn(f"--with-registry-auth found no login for {names}: run `{command}` first if it needs one")
    return logins


async def available_logins(settings: Settings, images: Iterable[str]) -> dict[str, Login]:
    """Like `logins_to_send`, for a command that sends logins unasked: having none is no cause for a warning."""
    return {name: login for name in _registries(images) if (login := await _find(settings, name)) != ANONYMOUS}


def _registries(images: Iterable[str]) -> list[str]:
    return sorted({parse_reference(image).registry for image in images})


async def _find(settings: Settings, registry: str) -> Login:
    return await find_callers_login(settings, registry, warn=notices.warn)
