"""Find the cluster images of a project's builds, build those that are missing, and pin them in service specs."""

import dataclasses
import os
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from graphlib import CycleError, TopologicalSorter
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from pyswarm.cli import notices
from pyswarm.cli.client.builds.build import Offered
from pyswarm.cli.client.builds.remote_build import RemoteBuilder, RemoteBuildResult, list_cluster_images
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.flags.build import SECRET_BYTES_MAX, agents_of
from pyswarm.cli.library.projects.building.build_inputs import (
    WHOLE_CONTEXT,
    Inputs,
    Recipe,
    UnexpectedRead,
    dockerfile_name,
    read_inputs,
    read_recipe,
)
from pyswarm.cli.library.projects.building.builds import SERVICE, BuildSecret, ImageBuild, normalized_image
from pyswarm.cli.library.projects.building.dockerfile_reads import named_registries
from pyswarm.cli.library.projects.building.folder_increments import make_incremental, remember_build
from pyswarm.cli.library.projects.building.untracked_label import untracked_label
from pyswarm.cli.library.projects.mounts.volume_contents import is_seed_image
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.images.build_progress import BuildLines
from pyswarm.common.dockerfile.urls import IMAGE, repository_of
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.printable import escape_text
from pyswarm.common.values.image_reference import without_digest
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, SwarmError
from pyswarm.proto.model.spec import ContainerSpec, ServiceSpec, images_of, map_containers, map_mount_images
from pyswarm.proto.v1 import build_pb2 as pb
from pyswarm.proto.v1 import layers_pb2, types_pb2

OnOutput = Callable[[pb.BuildOutput], None]
RunBuild = Callable[[OnOutput], Coroutine[Any, Any, RemoteBuildResult]]
FollowBuild = Callable[[str, RunBuild], Awaitable[RemoteBuildResult]]
"""Runs the build of the image with this name."""

_SALT_LABEL = "com.pyswarm.image.salt"


@dataclasses.dataclass(frozen=True)
class ImageStatus:
    """`reference` is the pinned cluster image that was built from the same inputs, or "" if it must be built.

    `bases` maps the Dockerfile's image names and named contexts to an address, or to `service:` and a build's name.
    `inputs_digest` is provisional while such a build is missing. `folder` has the files of a mounted folder's image,
    and `stored` the cluster's images of this name, by the digest of their inputs.
    """

    recipe: Recipe
    bases: Mapping[str, str]
    inputs_digest: str
    reference: str
    is_forced: bool = False
    folder: Inputs | None = None
    stored: Mapping[str, str] = dataclasses.field(default_factory=dict)

    @property
    def build(self) -> ImageBuild:
        return self.recipe.build


async def find_images(
    client: ControlClient, builds: Sequence[ImageBuild], *, rebuild: bool = False
) -> dict[str, ImageStatus]:
    """Return the status of each build by name, dependencies first. This changes nothing in the cluster.

    With `rebuild`, every image counts as missing, except those of shipped files. Raises SwarmError.
    """
    stored = await list_cluster_images(client) if builds else ()
    if any(image.is_former for image in stored):
        # A former image that no service runs may be deleted before the deploy. Building it again uses the cache.
        in_use = {image for row in await client.services() for image in images_of(row.service.spec.task_template)}
        stored = [image for image in stored if not image.is_former or image.reference in in_use]
    return match_images(builds, stored, rebuild=rebuild)


async def find_named_images(client: ControlClient, builds: Sequence[ImageBuild]) -> dict[str, str]:
    """Return the cluster's images that have the names which Compose would give these builds, by the build's name.

    Raises FailedPrecondition if services with identical builds name different images: they share one `ImageBuild`.
    """
    stored = await list_cluster_images(client) if builds else ()
    current = {without_digest(image.reference): image for image in stored if not image.is_former}

    named = {}
    for build in builds:
        # Under Compose, a later build would have moved the tag `latest`.
        built = current.get(normalized_image(build.name))
        references = [
            current[tag].reference
            for tag in build.aliases
            if tag in current
            if not (tag.endswith(":latest") and built is not None and built.pushed_at >= current[tag].pushed_at)
        ]
        if len({reference.partition("@")[2] for reference in references}) > 1:
            raise FailedPrecondition(
                f"{' and '.join(map(without_digest, references))} are different images, and name the same build",
                remedy="To run them, remove `build:` from their services.",
            )
        if references:
            named[build.name] = references[0]
    return named


def match_images(
    builds: Sequence[ImageBuild], stored: Sequence[layers_pb2.ClusterImageStatus], *, rebuild: bool = False
) -> dict[str, ImageStatus]:
    """Compare the builds' inputs with those of the stored images. Reads local files. Raises SwarmError."""
    recipes = {}
    for build in builds:
        with _errors_located(build):
            recipes[build.name] = read_recipe(build)

    current = {without_digest(image.reference): image.reference for image in stored if not image.is_former}
    bases = {name: _bases(recipe, builds, current) for name, recipe in recipes.items()}

    statuses: dict[str, ImageStatus] = {}
    for name in _dependencies_first(bases):
        recipe = recipes[name]
        build = recipe.build

        # The newest image wins, since `--build` may have made another one from the same inputs.
        candidates = {
            image.inputs_digest: image.reference
            for image in sorted(stored, key=lambda image: (not image.is_former, image.pushed_at))
            if without_digest(image.reference) == normalized_image(name)
        }

        addresses = _addresses(bases[name], {other: status.reference for other, status in statuses.items()})
        with _errors_located(build):
            inputs = read_inputs(recipe, addresses)
            digest = next((other for other in inputs.equivalents if other in candidates), inputs.digest)
            if digest not in candidates and any(other.startswith(WHOLE_CONTEXT) for other in candidates):
                digest = read_inputs(recipe, addresses, whole_context=True).digest

        is_forced = build.always_builds or (rebuild and not _only_copies_files(recipe))
        reference = "" if is_forced else candidates.get(digest, "")
        statuses[name] = ImageStatus(
            recipe, bases[name], digest, reference, is_forced, inputs if build.folder else None, candidates
        )
    return statuses


def _only_copies_files(recipe: Recipe) -> bool:
    """Whether the digest covers all inputs. Building such an image again could only change its times and salt."""
    build = recipe.build
    has_other_sources = recipe.images or build.named_contexts or isinstance(build.context, str)
    return build.ignored is not None and not has_other_sources


def _bases(recipe: Recipe, builds: Sequence[ImageBuild], cluster_images: Mapping[str, str]) -> dict[str, str]:
    build = recipe.build
    # In `image: nginx` with `FROM nginx`, the base is the registry's image and not this build's own result.
    own_names = {normalized_image(build.name), *build.aliases}
    siblings = {alias: SERVICE + other.name for other in reversed(builds) for alias in other.aliases}
    stored = {name: IMAGE + pinned for name, pinned in cluster_images.items() if name != normalized_image(build.name)}
    replacements = stored | {alias: source for alias, source in siblings.items() if alias not in own_names}
    bases = {image: replacements[key] for image in recipe.images if (key := normalized_image(image)) in replacements}
    for name, source in build.named_contexts.items():
        if isinstance(source, str):
            image = normalized_image(source.removeprefix(IMAGE)) if source.startswith(IMAGE) else ""
            bases[name] = replacements.get(image, source)
    return bases


def _dependencies_first(bases: Mapping[str, Mapping[str, str]]) -> list[str]:
    graph = {
        name: [source.removeprefix(SERVICE) for source in sources.values() if source.startswith(SERVICE)]
        for name, sources in bases.items()
    }
    try:
        return list(TopologicalSorter(graph).static_order())
    except CycleError as error:
        raise InvalidArgument(
            f"the builds depend on each other in a cycle: {' -> '.join(error.args[1])}",
            remedy="Change a FROM line or an entry of additional_contexts, so that one of them can be built first.",
        ) from error


def _addresses(bases: Mapping[str, str], references: Mapping[str, str]) -> dict[str, str]:
    return {
        name: IMAGE + references[source.removeprefix(SERVICE)] if source.startswith(SERVICE) else source
        for name, source in bases.items()
    }


async def build_quietly(name: str, run: RunBuild) -> RemoteBuildResult:
    """Pass on a build's warnings. The last output of a step that fails becomes a note of the exception."""
    lines = BuildLines()

    def on_output(output: pb.BuildOutput) -> None:
        if output.warning:
            notices.warn(f"{name}: {output.warning}")
        else:
            lines.plain(output.news)

    try:
        return await run(on_output)
    except SwarmError as error:
        if tail := lines.failure_tail():
            error.add_note(escape_text("\n".join(tail)))
        raise


async def build_images(
    settings: Settings,
    client: ControlClient,
    statuses: Mapping[str, ImageStatus],
    *,
    pull: bool = False,
    no_cache: bool = False,
    follow: FollowBuild = build_quietly,
    amend: Callable[[ImageBuild], ImageBuild] = lambda build: build,
) -> dict[str, str]:
    """Build the missing images on a node, and return the pinned references of all. No service is changed.

    With `pull`, a base image that cannot be pulled fails the build. `follow` runs each build, and may show it.
    `amend` changes a build but not the digest of its inputs, so that `up` takes the image for that of the files.
    Raises SwarmError.
    """
    builder, references = RemoteBuilder(settings, client), dict[str, str]()
    for name, status in statuses.items():
        references[name] = status.reference
        if status.reference:
            continue
        addresses = _addresses(status.bases, references)
        with _errors_located(status.build):
            # The files may have changed during earlier builds. A folder's must be those whose conflicts were checked.
            inputs = status.folder or read_inputs(status.recipe, addresses)
            build = amend(status.build)
            request = build_request(dataclasses.replace(status.recipe, build=build), addresses, inputs)
            request.pull, request.no_cache = pull or status.build.pull, no_cache or status.build.no_cache
            request.pull_if_possible = status.is_forced
            # A seed is copied whole, so it must not contain deleted files.
            if status.folder is not None and not is_seed_image(build.stack, name):
                inputs, image = make_incremental(name, request, inputs, status.stored.values())
                references[name] = await _build(builder, build, request, inputs, follow)
                remember_build(name, references[name], image)
                continue
            try:
                references[name] = await _build(builder, build, request, inputs, follow)
            except UnexpectedRead:
                inputs = read_inputs(status.recipe, addresses, whole_context=True)
                references[name] = await _build(builder, build, request, inputs, follow)
    return references


def build_request(recipe: Recipe, addresses: Mapping[str, str], inputs: Inputs) -> pb.BuildRequest:
    build = recipe.build
    # The node caches a context under this id. It has no local path, so that a CI job finds what a laptop has sent.
    contexts = {name: pb.BuildContext(directory=f"{build.name} {name}".strip()) for name in inputs.directories}
    contexts |= {name: pb.BuildContext(address=address) for name, address in addresses.items()}
    # Viewers see the image's digest. Without a salt, they could test guesses of a short file's content against it.
    salt = {_SALT_LABEL: SYSTEM_ENTROPY.bytes(16).hex()} if _only_copies_files(recipe) else {}
    return pb.BuildRequest(
        context=contexts.get("") or pb.BuildContext(address=str(build.context)),
        named_contexts={name: context for name, context in contexts.items() if name},
        dockerfile=dockerfile_name(build, recipe.path),
        dockerfile_text=recipe.text,
        tags=[build.name],
        target=build.target,
        arguments=build.arguments,
        labels={**build.labels, **salt, **untracked_label(build, inputs)},
        platform=build.platform,
        no_cache_stages=build.no_cache_stages,
        network=build.network,
        user_namespace=build.user_namespace,
        extra_hosts=build.extra_hosts,
        shm_bytes=build.shm_bytes,
        ulimits=[types_pb2.Ulimit(name=limit.name, soft=limit.soft, hard=limit.hard) for limit in build.ulimits],
        limits=types_pb2.Resources(memory_bytes=build.memory_bytes),
    )


async def _build(
    builder: RemoteBuilder, build: ImageBuild, request: pb.BuildRequest, inputs: Inputs, follow: FollowBuild
) -> str:
    secrets = {secret.id: value for secret in build.secrets if (value := _read_secret(secret, build)) is not None}
    agents = agents_of(build.ssh, build.environment)
    is_ssh_repository = repository_of(request.context.address) and not request.context.address.startswith(
        ("http", "git:")
    )
    if is_ssh_repository and build.environment.get("SSH_AUTH_SOCK"):
        agents.setdefault("default", build.environment["SSH_AUTH_SOCK"])
    request.secrets[:], request.ssh[:] = list(secrets), list(agents)
    offered = Offered(directories=inputs.directories, secrets=secrets, agents=agents)

    def run(on_output: OnOutput) -> Coroutine[Any, Any, RemoteBuildResult]:
        registries = named_registries(request)
        return builder.build(
            request, offered, on_output, registries=registries, stack=build.stack, inputs_digest=inputs.digest
        )

    result = await follow(build.name, run)
    return result.images[0].reference


def _read_secret(secret: BuildSecret, build: ImageBuild) -> bytes | None:
    """Return None for a variable that is not set: the step fails only if it requires the secret."""
    if secret.file is None:
        value = build.environment.get(secret.variable)
        return None if value is None else os.fsencode(value)
    with secret.file.open("rb") as file:
        data = file.read(SECRET_BYTES_MAX + 1)
    if len(data) > SECRET_BYTES_MAX:
        raise InvalidArgument(f"secret {secret.id} is larger than 500 KiB", remedy="Mount it from additional_contexts.")
    return data


@contextmanager
def _errors_located(build: ImageBuild) -> Iterator[None]:
    prefix = f"{f'{build.location}: ' if build.location else ''}failed to build {build.name}"
    try:
        yield
    except SwarmError as error:
        error.message = f"{prefix}: {error.message}"
        raise
    except OSError as error:
        if not isinstance(error.filename, str | Path):
            raise
        raise FailedPrecondition(
            f"{prefix}: cannot read {error.filename}: {error.strerror}",
            remedy="Check that it exists and is readable. If the image does not need it, list it in .dockerignore.",
        ) from error


def with_images(specs: Iterable[ServiceSpec], references: Mapping[str, str]) -> tuple[ServiceSpec, ...]:
    """Replace the names of builds by pinned references, in containers, image mounts and volume seeds."""
    pinned = {normalized_image(name): reference for name, reference in references.items()}

    def pin(image: str) -> str:
        return pinned.get(normalized_image(image)) or image

    def pin_container(container: ContainerSpec) -> ContainerSpec:
        return map_mount_images(replace(container, image=pin(container.image)), pin)

    return tuple(replace(spec, task_template=map_containers(spec.task_template, pin_container)) for spec in specs)
