"""Create and start standalone containers on this node."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from pyswarm.cli import notices
from pyswarm.cli.client.local.local_only import lab_host
from pyswarm.cli.client.local.runtime import RuntimeClient, connect_runtime
from pyswarm.cli.client.local.standalone import StandaloneClient, connect_standalone
from pyswarm.cli.client.local.worker import have_served
from pyswarm.cli.client.tasks.containers import connect_containers
from pyswarm.cli.settings import Settings
from pyswarm.common.rules.node_support.kernel_support import warnings_of
from pyswarm.common.values.container_name import is_standalone_config
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound, Reason
from pyswarm.proto.model.standalone import StandaloneSpec
from pyswarm.proto.v1.runtime_pb2 import PullProgress


async def create_standalone(
    settings: Settings,
    spec: StandaloneSpec,
    *,
    pull_policy: str,
    platform: str,
    id_file: str | None,
    on_pull: Callable[[PullProgress], None],
    quiet: bool,
) -> str:
    """Return the container's id. `pull_policy` is "missing", "always" or "never"."""
    image = spec.container_spec.image
    async with connect_standalone(settings) as standalone, connect_runtime(settings) as runtime:
        with _id_file(id_file) as write_id:
            if pull_policy == "always":
                await _pull(runtime, image, platform, on_pull)
            try:
                created = await standalone.create(spec)
            except NotFound as error:
                if pull_policy != "missing" or error.reason != Reason.IMAGE_NOT_FOUND:
                    raise
                if not quiet:
                    notices.note(f"Unable to find image '{image}' locally")
                await _pull(runtime, image, platform, on_pull)
                created = await standalone.create(spec)
            write_id(created.container.id)
        kernel_warnings = warnings_of(spec.container_spec.tuning, spec.limits, await runtime.kernel_lacks())
    notices.warn_each([*created.warnings, *kernel_warnings])
    return created.container.id


async def _pull(runtime: RuntimeClient, image: str, platform: str, on_pull: Callable[[PullProgress], None]) -> None:
    async for progress in runtime.pull(image, platform=platform):
        on_pull(progress)


@contextmanager
def _id_file(name: str | None) -> Iterator[Callable[[str], object]]:
    """Create the --cidfile before the container, so that a failure to create the file leaves no container behind."""
    if not name:
        yield lambda _: None
        return
    try:
        file = Path(name).open("x")  # noqa: SIM115
    except FileExistsError as error:
        raise InvalidArgument(
            f"container ID file found: {name}", remedy="Delete the file if the container that it names is gone."
        ) from error
    with file:
        try:
            yield file.write
        except BaseException:
            Path(name).unlink()
            raise


async def id_to_start(settings: Settings, name: str) -> str:
    await have_served(settings, settings.paths.runtime_socket)
    return await standalone_id(settings, name, "`pyswarm service update --force SERVICE`")


async def start_standalone(settings: Settings, name: str) -> None:
    async with connect_standalone(settings) as standalone:
        await standalone.start(name)
        await wait_for_lab_ports(settings, standalone, name)


async def wait_for_lab_ports(settings: Settings, standalone: StandaloneClient, container_id: str) -> None:
    """On a lab's host, wait until a started container's ports are on 127.0.0.1, and warn of each that is not."""
    if (host := lab_host(settings)) is None:
        return
    try:
        bindings = (await standalone.get(container_id)).ports
    except NotFound:
        return  # it has exited, and was removed
    if ports := sorted({f"{binding.host_port}/{binding.protocol}" for binding in bindings}):
        notices.warn_each(host.container_port_warnings(ports))


async def standalone_id(settings: Settings, name: str, alternative: str) -> str:
    """Return the id of a standalone container. Raises FailedPrecondition for a task's, suggesting `alternative`."""
    async with connect_containers(settings) as client:
        container = await client.get(name)
    if not is_standalone_config(container.config):
        raise FailedPrecondition(
            f"{name} is a task's container and cannot be started, restarted or renamed", remedy=f"Use {alternative}."
        )
    return container.id
