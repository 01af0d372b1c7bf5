"""A caller's role and scope (pure). Root, nodes and admins are all unrestricted here."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final, TypeVar, cast

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.rules.storage.folder_volumes import is_folder_volume
from pyswarm.manager.api.access import redaction
from pyswarm.manager.api.access.scope import Labelled, Scope
from pyswarm.manager.core.ownership.volume_owners import owning_stacks, possible_stacks
from pyswarm.manager.core.references.proxy_network import with_requested_specs
from pyswarm.manager.hidden_names import name_filter
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import AsSent, ClusterImage, Service
from pyswarm.proto.model.releases import ReleaseStatus
from pyswarm.proto.model.users import User, UserRole

Stored = TypeVar("Stored", bound=Object)


class Rights(Struct, frozen=True):
    """Without a `scope`, the role applies to the whole cluster."""

    role: UserRole
    scope: Scope | None = None

    @property
    def is_admin(self) -> bool:
        return self.role is UserRole.ADMIN

    def can_see(self, subject: Labelled) -> bool:
        return self.scope is None or self.scope.can_see(subject)

    def has_stack(self, stack: str) -> bool:
        return self.scope is None or self.scope.has_stack(stack)

    def has_kept_files(self, *, stack: str, service: str) -> bool:
        """The service may be gone. Its name counts too, because `stack` is only a label of its container, if any."""
        return self.scope is None or (self.scope.has_name(service) and (not stack or self.scope.has_stack(stack)))

    def has_folder_volume(self, snapshot: Snapshot, name: str) -> bool:
        stacks = owning_stacks(snapshot, name) or possible_stacks(snapshot, name)
        is_folder = any(is_folder_volume(name, stack=stack) and self.has_stack(stack) for stack in stacks)
        return is_folder and (self.scope is None or self.scope.has_volume(snapshot, name))

    def can_read_image(self, image: ClusterImage) -> bool:
        return not image.stack or self.has_stack(image.stack)

    def redact(self, subject: Stored) -> Stored:
        """Return a visible object as this caller may read it."""
        if isinstance(subject, Service):
            subject = cast("Stored", with_requested_specs(subject))
        return subject if self.is_admin else redaction.redact(subject, self.role, self.scope)

    def redact_release(self, status: ReleaseStatus) -> ReleaseStatus:
        """The leader words a release's failure, and sees all stacks."""
        failure = status.failure
        if failure is not None:
            parts = tuple(replace(part, text=self.mask(part.text)) for part in failure.remedy_parts)
            failure = replace(
                failure, reason=self.mask(failure.reason), remedy=self.mask(failure.remedy), remedy_parts=parts
            )
        warnings = tuple(map(self.mask, status.warnings))
        return replace(status, failure=failure, note=self.mask(status.note), warnings=warnings)

    def mask(self, text: str) -> str:
        """Hide the names of other stacks' objects in a stored status message or an agent's error."""
        return text if self.scope is None else redaction.mask(text, self.scope)

    @contextmanager
    def masking_errors(self) -> Iterator[None]:
        """Hide other stacks' names in the messages that are composed in the block. Planning sees all stacks."""
        token = name_filter.set(None if self.scope is None else partial(redaction.is_visible, scope=self.scope))
        try:
            yield
        except SwarmError as error:
            if self.scope is not None:
                redaction.mask_error(error, self.scope)
            raise
        finally:
            name_filter.reset(token)


UNRESTRICTED: Final = Rights(UserRole.ADMIN)


def rights_of(user: User | None) -> Rights:
    """Return a user's rights. None stands for a caller that is not a user."""
    if user is None or user.spec.role is UserRole.ADMIN:
        return UNRESTRICTED
    return Rights(user.spec.role, Scope.of(user.spec) if user.spec.is_scoped else None)


def storable_as_sent(rights: Rights, as_sent: AsSent | None) -> AsSent | None:
    """Return the part of a caller's `AsSent` that may be stored.

    Only an admin may store extra request fields (`kept`). The Docker API shows them as part of the spec, and clients
    send that spec back with any update. A mount that an operator hid there would therefore take effect when an admin
    next scaled the service.
    """
    return as_sent if as_sent is None or rights.is_admin else replace(as_sent, kept=b"")
