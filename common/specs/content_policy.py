"""What a deploy does with a secret or config whose content differs from the stored one (pure)."""

from collections.abc import Iterable, Sequence
from typing import Final

from msgspec import Struct

from pyswarm.proto.model.objects import KEEP_WITH_VOLUMES_LABEL, VERSION_OF_LABEL
from pyswarm.proto.model.spec import ConfigSpec, SecretSpec


class ContentPolicy(Struct, frozen=True):
    """Which changed secrets (by name) and configs a deploy keeps or rotates. Any other change is refused."""

    kept_secrets: frozenset[str] = frozenset()
    rotated_secrets: frozenset[str] = frozenset()
    rotates_configs: bool = False

    def keeps(self, spec: SecretSpec | ConfigSpec) -> bool:
        return isinstance(spec, SecretSpec) and spec.name in self.kept_secrets

    def rotates(self, spec: SecretSpec | ConfigSpec) -> bool:
        return spec.name in self.rotated_secrets if isinstance(spec, SecretSpec) else self.rotates_configs


REFUSE_CHANGES: Final = ContentPolicy()


def content_policy(
    secrets: Sequence[SecretSpec], stored: Iterable[SecretSpec], *, on_change: str, is_from_manifests: bool
) -> ContentPolicy:
    """Return the policy of a deploy; `on_change` is the value of `--secrets`, or "".

    Kubernetes changes ConfigMaps and Secrets in place, so manifests rotate them, except for secrets that data in
    volumes may depend on. The `stored` secrets count too: the input may lack the workload that has the volumes.
    """
    names = frozenset(secret.name for secret in secrets)
    if on_change == "keep":
        return ContentPolicy(kept_secrets=names, rotates_configs=is_from_manifests)
    if on_change == "replace":
        return ContentPolicy(rotated_secrets=names, rotates_configs=is_from_manifests)
    if not is_from_manifests:
        return REFUSE_CHANGES
    marked = filter(is_kept_with_volumes, (*secrets, *stored))
    protected = {secret.labels.get(VERSION_OF_LABEL, secret.name).casefold() for secret in marked}
    unprotected = frozenset(name for name in names if name.casefold() not in protected)
    return ContentPolicy(rotated_secrets=unprotected, rotates_configs=True)


def is_kept_with_volumes(secret: SecretSpec) -> bool:
    return secret.labels.get(KEEP_WITH_VOLUMES_LABEL) == "true"
