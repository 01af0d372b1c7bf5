"""Find the texts of a spec in which placeholders are expanded, and check them against its mode (pure)."""

from collections.abc import Callable, Iterator

from msgspec.structs import replace

from pyswarm.common.template.actions import actions_in
from pyswarm.proto.errors import Problem
from pyswarm.proto.model.spec import ContainerSpec, Mount, ServiceSpec, containers_of


def container_texts(spec: ContainerSpec) -> Iterator[str]:
    """Yield the texts of a container that the node expands."""
    yield from (*spec.env, spec.hostname)
    for mount in spec.mounts:
        yield from (mount.source, mount.target, mount.subpath)
        if mount.volume is not None:
            yield from (*mount.volume.options.values(), *mount.volume.labels.values())


def map_container_texts(spec: ContainerSpec, change: Callable[[str], str]) -> ContainerSpec:
    """Return the container with `change` applied to each of its `container_texts`."""

    def changed(mount: Mount) -> Mount:
        if (volume := mount.volume) is not None:
            options = {name: change(text) for name, text in volume.options.items()}
            labels = {name: change(text) for name, text in volume.labels.items()}
            volume = replace(volume, options=options, labels=labels)
        source, target, subpath = map(change, (mount.source, mount.target, mount.subpath))
        return replace(mount, source=source, target=target, subpath=subpath, volume=volume)

    return replace(
        spec, env=tuple(map(change, spec.env)), hostname=change(spec.hostname), mounts=tuple(map(changed, spec.mounts))
    )


def ordinal_problems(spec: ServiceSpec) -> Iterator[Problem]:
    """Yield a problem if a service whose tasks have no numbered slots uses `.Task.Ordinal`."""
    if not spec.mode.is_per_node:
        return
    template = spec.task_template
    texts = [text for container in containers_of(template) for text in container_texts(container)]
    texts += (alias for network in template.networks for alias in network.task_aliases)
    if any(_uses_ordinal(text) for text in texts):
        yield Problem(
            "{{.Task.Ordinal}} has no value in a global service: its tasks have no numbered slots",
            "Use {{.Node.Hostname}} or {{.Node.ID}}, or make the service replicated.",
        )


def _uses_ordinal(text: str) -> bool:
    """Whether a template uses the ordinal, even indirectly, as in `with .Task` or `index .Task "Ordinal"`."""
    return "Ordinal" in text and any("Ordinal" in action.inner for action in actions_in(text))
