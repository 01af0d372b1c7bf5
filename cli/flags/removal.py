"""Resolve the values of the `-rm` flags of `service update` to the entries in the spec (pure).

A constraint may be typed with different whitespace, a mount with a trailing slash, a secret by its id. A value that
matches nothing is an error, because otherwise a typo would silently leave the entry in place.
"""

import posixpath
from collections.abc import Callable, Hashable, Mapping, Sequence
from functools import partial
from typing import Any

from pyswarm.cli.flags.merge import version_of
from pyswarm.cli.flags.networks import resolve_network_name
from pyswarm.cli.flags.privileges import device_names
from pyswarm.cli.flags.publish import removal_texts, removed_entries
from pyswarm.common.specs import constraint
from pyswarm.common.specs.affinity import parse_affinity
from pyswarm.common.validation.host_settings import parse_host
from pyswarm.proto.errors import InvalidArgument, NotFound
from pyswarm.proto.model.spec import ServiceSpec

Normalize = Callable[[str], Hashable]


def resolve_removals(flags: Mapping[str, Any], spec: ServiceSpec) -> dict[str, Any]:
    """Return the flags with each removed value spelled as in `spec`. Raises NotFound, listing all that are missing."""
    resolved = dict(flags)
    missing: list[str] = []
    existing: list[str] = []
    for flag, (keys, normalize) in _removables(spec).items():
        keys_by_form = {normalize(key): key for key in reversed(keys)}
        texts = flags.get(flag, ())
        if flag == "publish_rm":  # one value may match several entries
            added = flags.get("publish_add", ())
            keys_by_form = {text: text for text in texts if removed_entries(text, spec.endpoint_spec, added)}
        unmatched = [text for text in texts if normalize(text) not in keys_by_form]
        missing += [f"--{flag.replace('_', '-')} {text}: not found in the service" for text in unmatched]
        if unmatched:
            existing.append(f"--{flag.replace('_', '-')}: existing values: {', '.join(dict.fromkeys(keys)) or 'none'}.")
        if texts:
            resolved[flag] = tuple(keys_by_form.get(normalize(text), text) for text in texts)
    if missing:
        raise NotFound("\n".join(missing), remedy="\n".join(existing))
    return resolved


def _removables(spec: ServiceSpec) -> Mapping[str, tuple[Sequence[str], Normalize]]:
    """Return, by flag, the removable entries and a function that normalizes their spelling."""
    template, container = spec.task_template, spec.task_template.container_spec
    placement = template.placement
    return {
        "label_rm": (tuple(spec.labels), _name),
        "container_label_rm": (tuple(container.labels), _name),
        "env_rm": ((*map(_name, container.env), *(use.variable for use in container.secrets if use.variable)), _name),
        "mount_rm": (tuple(mount.target for mount in container.mounts), posixpath.normpath),
        "secret_rm": _secrets_or_configs([(use.secret_id, use.secret_name) for use in container.secrets]),
        "config_rm": _secrets_or_configs([(use.config_id, use.config_name) for use in container.configs]),
        "constraint_rm": (placement.constraints, _normalized_by(constraint.parse_constraint)),
        "affinity_rm": (placement.affinities, _normalized_by(parse_affinity)),
        "placement_pref_rm": (
            tuple(f"spread={key}" for key in placement.preferences),
            _normalized_by(constraint.parse_preference),
        ),
        "generic_resource_rm": (tuple(need.kind for need in template.resources.reservations.generic), _name),
        "publish_rm": (removal_texts(spec.endpoint_spec), str),
        "network_rm": (
            tuple(use.network_name for use in template.networks),
            partial(resolve_network_name, template.networks),
        ),
        "dns_rm": (container.dns_servers, str),
        "dns_search_rm": (container.dns_search, str),
        "dns_option_rm": (container.dns_options, str),
        "group_rm": (container.groups, str),
        "host_rm": ((*container.extra_hosts, *(host.partition(":")[0] for host in container.extra_hosts)), parse_host),
        "sysctl_rm": (tuple(container.sysctls), _name),
        "device_rm": (device_names(container.confinement), str),
        "device_cgroup_rule_rm": (container.confinement.device_rules if container.confinement else (), str),
        "ulimit_rm": (tuple(limit.name for limit in container.ulimits), _name),
    }


def _name(text: str) -> str:
    return text.partition("=")[0]


def _normalized_by(parse: Callable[[str], Hashable]) -> Normalize:
    def normalize(text: str) -> Hashable:
        try:
            return parse(text)
        except InvalidArgument:
            return text.strip()

    return normalize


def _secrets_or_configs(uses: Sequence[tuple[str, str]]) -> tuple[Sequence[str], Normalize]:
    """`uses` are (id, name). A secret matches by its name, its name without the version suffix, or its id."""
    names = [name for _, name in uses]
    aliases = {alias: name for id, name in uses for alias in (id, version_of(name)) if alias and alias not in names}
    return tuple(names), lambda text: aliases.get(text, text)
