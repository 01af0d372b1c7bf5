"""Record each container's key, `container_name` and `expose` in its labels, for Docker's API (pure)."""

from collections.abc import Collection, Mapping, Sequence

from msgspec.structs import replace

from pyswarm.cli.compose.conventions.copies import is_preview
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.conventions.shared_namespaces import container_name_of, running_services
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.compose.trees import nodes_at, services_of, text_at
from pyswarm.common.specs.compose_labels import (
    NAME_LABEL,
    SERVICE_LABEL,
    is_stacks_own_name,
    spec_labels,
)
from pyswarm.common.values.container_name import EXPOSED_PORTS
from pyswarm.common.values.object_name import stack_service_name
from pyswarm.proto.model.spec import ContainerSpec, ServiceSpec, container_names, containers_of


class ContainerLabels:
    """`project` is from before `with_compose_networking`, and `deployed` are its stack's services by name."""

    def __init__(self, project: Project, deployed: Mapping[str, ServiceSpec], *, is_scoped: bool) -> None:
        self._stack = project.name
        self._warnings = Warnings()
        self._by_service: dict[str, dict[str, dict[str, str]]] = {}
        self._unlabelled = {
            name for name, spec in deployed.items() if SERVICE_LABEL not in spec.task_template.container_spec.labels
        }

        owners = running_services(project)
        for key, section in services_of(project.tree).items():
            service = stack_service_name(project.name, owners[key])
            name = self._container_name(project, section, deployed.get(service), is_scoped=is_scoped)
            expose = self._exposed_ports(section)
            self._by_service.setdefault(service, {})[key] = spec_labels(key, container_name=name, expose=expose)

    def add_to(self, specs: Sequence[ServiceSpec]) -> list[ServiceSpec]:
        """Label the services, apart from those that run without labels: that alone must not replace their tasks."""
        return [spec if spec.name in self._unlabelled else self._labelled(spec) for spec in specs]

    def add_late(self, specs: Sequence[ServiceSpec], replaced: Collection[str]) -> list[ServiceSpec]:
        """Label the services that `add_to` has left out, and whose tasks the plan replaces anyway."""
        late = self._unlabelled.intersection(replaced)
        return [self._labelled(spec) if spec.name in late else spec for spec in specs]

    def warnings(self, untouched: Collection[str]) -> list[str]:
        """`untouched` are the selected services that keep their tasks."""
        lacking = [
            name
            for name in sorted(self._unlabelled.intersection(untouched))
            if any(labels.keys() - {SERVICE_LABEL} for labels in self._by_service[name].values())
        ]
        text = "Docker's API shows `container_name` and `expose` of {} after the next change, or `up --force-recreate`"
        return [*self._warnings.lines(), *([text.format(", ".join(lacking))] if lacking else [])]

    def _container_name(
        self, project: Project, section: Section, deployed: ServiceSpec | None, *, is_scoped: bool
    ) -> str:
        """Return `container_name`, or "" if a preview or a scoped user could take it away from another stack."""
        name = section.text("container_name")
        if not name or not (is_scoped or is_preview(project)):
            return name

        containers = containers_of(deployed.task_template) if deployed is not None else ()
        has_it_already = any(container.labels.get(NAME_LABEL) == name for container in containers)
        if has_it_already or is_stacks_own_name(name, project.name):
            return name

        if not is_preview(project):
            predicate = f"is only a DNS name: your user's containers have names that start with {project.name}-"
            self._warnings.add(section.table.keys["container_name"], section.name("container_name"), predicate)
        return ""

    def _exposed_ports(self, section: Section) -> list[str]:
        entries = [text_at(node).lower() for node in nodes_at(section.table, "expose.*")]
        valid = [entry for entry in entries if EXPOSED_PORTS.fullmatch(entry)]
        if valid != entries:
            predicate = "has an entry that is not PORT[-LAST][/PROTOCOL], which is ignored"
            self._warnings.add(section.table.keys["expose"], section.name("expose"), predicate)
        return valid

    def _labelled(self, spec: ServiceSpec) -> ServiceSpec:
        task, names = spec.task_template, container_names(spec.task_template)
        by_container = {}
        for key, labels in self._by_service[spec.name].items():
            if container_name_of(key) in names:
                by_container[container_name_of(key)] = labels
            elif stack_service_name(self._stack, key) == spec.name:
                by_container[names[0]] = labels

        def labelled(name: str, container: ContainerSpec) -> ContainerSpec:
            return replace(container, labels={**container.labels, **by_container.get(name, {})})

        companions = tuple(replace(c, container_spec=labelled(c.name, c.container_spec)) for c in task.companions)
        main = labelled(names[0], task.container_spec)
        return replace(spec, task_template=replace(task, container_spec=main, companions=companions))
