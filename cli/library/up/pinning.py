"""Pin the images of a project's services by Compose's pull policies, and keep the volumes that they declare."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import cached_property

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.conventions.pull_policy import PullPolicy, pull_policies
from pyswarm.cli.compose.conventions.shared_namespaces import running_services
from pyswarm.cli.library.projects.images import with_images
from pyswarm.cli.library.projects.missing_images import check_images_exist
from pyswarm.cli.library.projects.selection import build_name_of
from pyswarm.cli.library.projects.volumes.image_volumes import (
    add_image_volumes,
    container_origins,
    look_up_volumes,
    replica_volumes,
    unknown_volumes_error,
)
from pyswarm.cli.library.projects.volumes.renewed_volumes import Generations
from pyswarm.cli.library.services.image_pinning import pin_stack_images
from pyswarm.cli.library.services.registry_auth import available_logins
from pyswarm.cli.records import ServiceRow
from pyswarm.cli.settings import Settings
from pyswarm.common.clients.image_offers import ResolvedImage
from pyswarm.common.clients.image_pinning import ALWAYS, CHANGED, NEVER
from pyswarm.common.values.image_reference import is_pinned_from
from pyswarm.common.values.object_name import stack_service_name
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.logins import Login
from pyswarm.proto.model.spec import ServiceSpec, container_images_of, images_of
from pyswarm.proto.v1 import runtime_pb2


class ProjectImages:
    """`rows` are the deployed services, `pull` is the value of `--pull`, and `built` names the project's own images.

    `project` is from before `with_compose_networking`, so that each sidecar still has its own keys.
    """

    def __init__(
        self,
        settings: Settings,
        client: ControlClient,
        project: Project,
        rows: Sequence[ServiceRow],
        *,
        pull: str,
        built: Collection[str],
        generations: Generations | None = None,
    ) -> None:
        self._settings = settings
        self._client = client
        self._project = project
        self._owners = running_services(project)
        self._origins = container_origins(project)
        self._rows = rows
        self._pulled_by_service = {row.spec.name: row.service.pulled_images for row in rows}
        self._pull = pull
        self._built = built
        self._generations = generations or Generations()
        self._logins: dict[str, Login] | None = None
        self._declared: dict[str, Sequence[str]] = {}
        self._failures: dict[str, SwarmError] = {}
        self._warnings: dict[str, None] = {}
        self._warnings_taken = 0
        self._notes: set[str] = set()

    async def pin(
        self, specs: Sequence[ServiceSpec], *, missing_digest: str = "", dry_run: bool = False
    ) -> tuple[ServiceSpec, ...]:
        """Return the specs with digests, platforms and image volumes. Images with `missing_digest` are not looked up.

        With `dry_run`, an image that only this node has is not pushed to the cluster. Raises SwarmError.
        """

        def is_unbuilt(spec: ServiceSpec) -> bool:
            images = container_images_of(spec.task_template)
            return bool(missing_digest) and any(image.endswith(missing_digest) for image in images)

        # The services, by when their tags are looked up.
        groups: dict[str, list[ServiceSpec]] = {}
        for spec in specs:
            when = self._when(spec)
            group = groups.setdefault(NEVER if is_unbuilt(spec) else when, [])
            group.append(spec if when == ALWAYS else self._pulled(spec))

        # A credential helper can be slow or ask for a password, so an unchanged project does not run it.
        needs_logins = ALWAYS in groups or self.services_with_new_images(specs)
        logins = await self.logins(specs) if needs_logins else {}
        pinned, resolved = await self._resolve(groups, logins, dry_run=dry_run)

        deployed = {row.spec.name: row.spec for row in self._rows}
        pulled = [spec for spec in pinned.values() if not self._never_pulls(spec)]
        await check_images_exist(self._client, pulled, deployed, resolved)

        # The volumes of an image that is not yet built or pushed are added when it is pinned again.
        unpushed = {item.image for item in resolved.values() if item.is_unpushed}
        runnable = [
            spec
            for spec in pinned.values()
            if not is_unbuilt(spec) and unpushed.isdisjoint(container_images_of(spec.task_template))
        ]
        await self._look_up_volumes(runnable, logins, resolved)

        specs = [
            add_image_volumes(pinned[spec.name], self._declared, deployed.get(spec.name), self._origins)
            for spec in specs
        ]
        specs = tuple(self._generations.apply(spec, replica_volumes(spec, self._origins)) for spec in specs)
        self._warnings |= dict.fromkeys(self._generations.warnings(specs))
        return specs

    def unknown_volumes(self, specs: Iterable[ServiceSpec]) -> SwarmError | None:
        """Return why these pinned services must get no new tasks, if the `VOLUME`s of an image are unknown."""
        images = {image for spec in specs for image in self._origins.images(spec)} - self._declared.keys()
        failures = {image: error for image, error in self._failures.items() if image in images}
        return unknown_volumes_error(failures) if failures else None

    def services_with_new_images(self, specs: Sequence[ServiceSpec]) -> set[str]:
        """Return the services that get an image which they do not run yet, and which the project does not build."""
        deployed = {row.spec.name: images_of(row.spec.task_template) for row in self._rows}
        return {
            spec.name
            for spec in map(self._pulled, specs)
            for image in self._pulled_images([spec])
            if not any(old == image or is_pinned_from(old, image) for old in deployed.get(spec.name, ()))
        }

    async def logins(self, specs: Sequence[ServiceSpec]) -> dict[str, Login]:
        """Return the user's logins for the registries of the images that the project does not build."""
        if self._logins is None:
            self._logins = await available_logins(self._settings, self._pulled_images(specs))
        return self._logins

    def take_warnings(self) -> list[str]:
        """Return the warnings that no earlier call has returned."""
        warnings = list(self._warnings)[self._warnings_taken :]
        self._warnings_taken = len(self._warnings)
        return warnings

    async def _resolve(
        self, groups: Mapping[str, list[ServiceSpec]], logins: dict[str, Login], *, dry_run: bool
    ) -> tuple[dict[str, ServiceSpec], dict[str, ResolvedImage]]:
        """Return the pinned specs by name, and the result of each tag that was looked up."""
        pinned: dict[str, ServiceSpec] = {}
        resolved: dict[str, ResolvedImage] = {}
        for when, group in groups.items():
            result = await pin_stack_images(
                self._settings,
                self._client,
                group,
                self._rows,
                when=when,
                dry_run=dry_run,
                logins=logins,
                report=self._note,
                on_resolved=resolved.update,
            )
            pinned |= {spec.name: spec for spec in result}
        return pinned, resolved

    async def _look_up_volumes(
        self, specs: Sequence[ServiceSpec], logins: Mapping[str, Login], resolved: Mapping[str, ResolvedImage]
    ) -> None:
        users: dict[str, list[str]] = {}
        for spec in specs:
            for image in self._origins.images(spec):
                if image not in self._declared:
                    users.setdefault(image, []).append(spec.name)
        messages = {registry: to_message(login, runtime_pb2.RegistryLogin) for registry, login in logins.items()}
        declared, failures = await look_up_volumes(self._client, users, messages)
        self._declared |= declared
        # If the registry gave no digest for a tag, that is the cause.
        causes = {tag: item.image for tag, item in resolved.items() if isinstance(item.image, SwarmError)}
        self._failures |= {image: causes.get(image, error) for image, error in failures.items()}

    def _when(self, spec: ServiceSpec) -> str:
        if self._pull:
            return ALWAYS if self._pull == "always" else CHANGED
        return ALWAYS if PullPolicy.ALWAYS in self._policies[spec.name] else CHANGED

    def _pulled(self, spec: ServiceSpec) -> ServiceSpec:
        """Return the spec with the digests that `compose pull` has found for its tags."""
        pulled = self._pulled_by_service.get(spec.name, ())
        tags = container_images_of(spec.task_template)
        return with_images([spec], {tag: image for tag in tags for image in pulled if is_pinned_from(image, tag)})[0]

    def _never_pulls(self, spec: ServiceSpec) -> bool:
        return self._pull == "never" if self._pull else PullPolicy.NEVER in self._policies[spec.name]

    @cached_property
    def _policies(self) -> defaultdict[str, set[PullPolicy]]:
        """The pull policies of each service's containers, by its name."""
        policies = defaultdict(set)
        for key, policy in pull_policies(self._project).items():
            policies[stack_service_name(self._project.name, self._owners[key])].add(policy)
        return policies

    def _pulled_images(self, specs: Sequence[ServiceSpec]) -> set[str]:
        images = (image for spec in specs for image in images_of(spec.task_template))
        return {image for image in images if build_name_of(image) not in self._built}

    def _note(self, message: str, *, is_warning: bool) -> None:
        if is_warning:
            self._warnings[message] = None
        elif message not in self._notes:
            self._notes.add(message)
            notices.note(message)
