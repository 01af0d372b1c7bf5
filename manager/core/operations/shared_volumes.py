"""Decide whether the tasks that mount a `local` volume of a stack share one copy, or have one on each node (pure).

The answer is stored as `Mount.single_node`, which scheduler/mounts/single_node.py obeys. Docker's client sends a
stack's services one by one, so the rule must not depend on seeing all of them at once. A service outside a stack has
Docker's copy on each node, unless a key or a label says otherwise.
"""

from collections import defaultdict
from collections.abc import Collection, Sequence
from functools import cached_property
from itertools import combinations, product
from typing import Final, NamedTuple

from msgspec.structs import replace

from pyswarm.common.problems import raise_if_any
from pyswarm.common.specs.affinity import parse_affinity
from pyswarm.common.specs.constraint import parse_constraint
from pyswarm.common.specs.storage.single_node_labels import INFERRED, SINGLE_NODE_LABEL, label_for, labelled_choice
from pyswarm.common.specs.storage.volume_options import is_node_local_volume
from pyswarm.common.template.placeholders import has_placeholder
from pyswarm.common.validation.volumes import single_node_problems
from pyswarm.manager.core.tasks.constraints import satisfies
from pyswarm.manager.core.volumes.locations import VolumeLocations, locations_of_volume, name_list
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.data_locations import StorageKind, UseState
from pyswarm.proto.model.objects import PROJECT_LABEL, STACK_LABEL, Service
from pyswarm.proto.model.spec import Mount, ServiceSpec, map_mounts, mounts_of

_REFUSALS_MAX: Final = 10

_REMEDY: Final = (
    "Say it at the volume in the stack file. `x-single-node: true` keeps one copy, and runs all tasks that mount it on "
    "one node. `x-single-node: false` gives each node a copy of its own, as in Docker.\n"
    f"With Docker's client, write the label `{SINGLE_NODE_LABEL}=true` or `=false` under the volume's `labels` or the "
    f"service's `deploy.labels`. Without the file, run `service update --label-add {SINGLE_NODE_LABEL}=true` or "
    "`=false`."
)


class _Use(NamedTuple):
    """How a service mounts one volume. `choice` is whether its author has asked for one copy, if they have said."""

    spec: ServiceSpec
    mounts: Sequence[Mount]
    choice: bool | None

    @property
    def writes(self) -> bool:
        return not all(mount.read_only for mount in self.mounts)

    @property
    def is_single_node(self) -> bool:
        return any(mount.single_node for mount in self.mounts)

    @property
    def has_replicas(self) -> bool:
        """Whether it has several replicas that may run on different nodes."""
        return (self.spec.replicas_max or 0) > 1 and not self.is_pinned

    @property
    def is_one_per_node(self) -> bool:
        """Whether no two of its tasks can share a node, and so a copy."""
        is_limited = self.spec.task_template.placement.max_replicas == 1 or any(m.exclusive for m in self.mounts)
        return self.spec.mode.is_per_node or (self.has_replicas and is_limited)

    @property
    def constraints(self) -> frozenset[str]:
        return frozenset(self.spec.task_template.placement.constraints)

    @property
    def is_pinned(self) -> bool:
        constraints = map(parse_constraint, self.constraints)
        return any(each.is_equal and each.key in ("node.id", "node.hostname") for each in constraints)

    @property
    def program(self) -> tuple[object, ...]:
        """Equal for services that are instances of one program, as replicas are."""
        container = self.spec.task_template.container_spec
        targets = frozenset((mount.subpath, mount.target) for mount in self.mounts)
        return container.image.partition("@")[0], container.command, container.args, targets


def with_shared_volumes(
    snapshot: Snapshot, specs: Sequence[ServiceSpec], *, removed: Collection[Service] = (), is_edit: bool = False
) -> list[ServiceSpec]:
    """Return the specs to store. They are of one stack, or of none. Raises InvalidArgument if a spec leaves it open.

    With `is_edit`, a spec was derived from the stored one, so it may have the managers' earlier answer.
    """
    planned: defaultdict[str, list[_Use]] = defaultdict(list)
    for spec in specs:
        edited = snapshot.service_by_name(spec.name) if is_edit else None
        for name, use in _uses_of(spec, edited.spec if edited else spec).items():
            planned[name].append(use)
    if not planned:
        return list(specs)

    stack, replaced = specs[0].labels.get(STACK_LABEL, ""), {spec.name for spec in (*specs, *(s.spec for s in removed))}
    stored: defaultdict[str, list[_Use]] = defaultdict(list)
    for service in snapshot.found_by(Service, "stack", stack) if stack else ():
        for name, use in _uses_of(service.spec, service.spec).items():
            stored[name].append(use)

    answers: defaultdict[str, dict[str, bool]] = defaultdict(dict)
    inferred: defaultdict[str, dict[str, str]] = defaultdict(dict)
    refusals: list[str] = []
    for name, uses in planned.items():
        others = [use for use in stored[name] if use.spec.name not in replaced]
        volume = _SharedVolume(snapshot, name, [*uses, *others], stored[name])
        for use in uses:
            answer = bool(use.choice) if use.choice is not None or not stack else volume.infer(use)
            if isinstance(answer, str):
                refusals.append(f"volume {name}: {answer}")
                continue
            if answer != use.is_single_node:
                answers[use.spec.name][name] = answer
            if answer and use.choice is None:
                inferred[use.spec.name][label_for(name)] = INFERRED

    if refusals:
        question = "the stack does not say whether a volume has one copy, or one on each node"
        raise InvalidArgument("\n  ".join((question, *list(dict.fromkeys(refusals))[:_REFUSALS_MAX])), remedy=_REMEDY)
    return [_with_answers(spec, answers[spec.name], inferred[spec.name]) for spec in specs]


def _uses_of(spec: ServiceSpec, origin: ServiceSpec) -> dict[str, _Use]:
    """`origin` has the labels that say which of the spec's marks the managers have inferred."""
    mounts: defaultdict[str, list[Mount]] = defaultdict(list)
    for mount in mounts_of(spec.task_template) if spec.task_template.one_off is None else ():
        if is_node_local_volume(mount) and not has_placeholder(mount.source):
            mounts[mount.source].append(mount)

    uses = {}
    for name, of_volume in mounts.items():
        choice = labelled_choice(spec, of_volume[0])
        is_inferred = origin.labels.get(label_for(name)) == INFERRED
        if choice is None and not is_inferred and any(mount.single_node for mount in of_volume):
            choice = True
        uses[name] = _Use(spec, of_volume, choice)
    return uses


def _with_answers(spec: ServiceSpec, answers: dict[str, bool], inferred: dict[str, str]) -> ServiceSpec:
    def marked(mount: Mount) -> Mount:
        is_decided = mount.source in answers and is_node_local_volume(mount)
        return replace(mount, single_node=answers[mount.source]) if is_decided else mount

    labels = {
        name: value
        for name, value in spec.labels.items()
        if value != INFERRED or not name.startswith(SINGLE_NODE_LABEL)
    }
    spec = replace(map_mounts(spec, marked) if answers else spec, labels=labels | inferred)
    raise_if_any(f"service {spec.name}", single_node_problems(spec))
    return spec


class _SharedVolume:
    """One volume of a stack. `uses` are those that it will have after the write, and `stored` those before it."""

    def __init__(self, snapshot: Snapshot, name: str, uses: Sequence[_Use], stored: Sequence[_Use]) -> None:
        self._snapshot, self._name, self._uses = snapshot, name, uses
        self._stored = {use.spec.name: use for use in stored}
        self._choices = {use.choice for use in uses} - {None}
        self._has_writer = any(use.writes for use in uses)

    def infer(self, use: _Use) -> bool | str:
        """Return whether a service whose author has not said shares the only copy, or else why that is unclear."""
        if self._is_established_per_node(use):
            return False
        if len(self._choices) == 1 and not use.is_one_per_node:
            return True in self._choices

        # A Compose project means one machine. Replicas in a stack file may be members of a clustered database.
        is_project = PROJECT_LABEL in use.spec.labels
        has_several_writers = use.writes and use.has_replicas and not is_project
        if use.spec.name in self._inferred_before and not use.is_one_per_node and not has_several_writers:
            return True

        is_alone = len(self._uses) == 1 and not use.has_replicas
        if is_alone or not self._has_writer:
            return False
        if self._is_per_node_by_placement:
            return self._follow_placement(use)
        if all(other.is_pinned for other in self._uses):
            return False  # they have one copy anyway

        if has_several_writers:
            return f"{use.spec.replicas_max} replicas of service {use.spec.name} write it"
        if use.writes and not is_project and len(twins := self._writers_by_program[use.program]) > 1:
            return f"services {name_list(twins)} write it with the same image and command"
        return self._obstacle_to_one_copy or True

    def _is_established_per_node(self, use: _Use) -> bool:
        """Whether the service has a copy on each node already, and must keep its data."""
        stored = self._stored.get(use.spec.name)
        if stored is not None and stored.is_single_node:
            return False
        if use.spec.name in self._services_with_copies:
            return True  # it was scaled down, or removed
        if stored is None:
            return False
        return (stored.has_replicas or not use.has_replicas) and (stored.writes or not use.writes)

    def _follow_placement(self, use: _Use) -> bool | str:
        """Decide for a volume that must be on several nodes."""
        if use.writes and (sharing := self._inferred_before - {use.spec.name}):
            return f"service {name_list(sharing)} uses its only copy, but {use.spec.name} would write others"
        if any(other.is_one_per_node for other in self._uses):
            return False
        is_placed = use.constraints or self._avoids_another(use)
        if is_placed and not (use.writes and use.has_replicas):
            return False
        return f"some of its services are kept apart, but the tasks of {use.spec.name} may find any copy"

    @cached_property
    def _inferred_before(self) -> set[str]:
        """The services that have the only copy because the managers have chosen so."""
        undecided = {use.spec.name for use in self._uses if use.choice is None}
        return {name for name, use in self._stored.items() if use.is_single_node and not use.choice} & undecided

    @cached_property
    def _written_nodes(self) -> Collection[str]:
        nodes = VolumeLocations(self._snapshot).of(self._name)
        return nodes.node_names.values() if nodes is not None and nodes.is_written else ()

    @cached_property
    def _services_with_copies(self) -> set[str]:
        """The services that have used the volume, if several nodes have a copy of it that was not moved away."""
        locations = [
            location
            for location in locations_of_volume(self._snapshot, self._name)
            if location.storage.kind is StorageKind.VOLUME
            if any(use.state is not UseState.LEFT and not use.is_read_only for use in location.slots)
        ]
        return {use.service_name for location in locations for use in location.slots} if locations[1:] else set()

    @cached_property
    def _obstacle_to_one_copy(self) -> str:
        if len(self._written_nodes) > 1:
            return f"nodes {name_list(self._written_nodes)} already have different copies"
        spread = [use.spec.name for use in self._uses if use.has_replicas and self._is_established_per_node(use)]
        if spread:
            return f"the replicas of service {name_list(spread)} already use a copy on each node"
        return "its services ask for both" if self._choices else ""

    @cached_property
    def _writers_by_program(self) -> defaultdict[tuple[object, ...], list[str]]:
        writers = defaultdict(list)
        for use in self._uses:
            if use.writes and not use.spec.mode.is_job:
                writers[use.program].append(use.spec.name)
        return writers

    @cached_property
    def _is_per_node_by_placement(self) -> bool:
        if any(use.is_one_per_node or self._avoids_another(use) for use in self._uses):
            return True
        constrained = {use.constraints: use for use in self._uses if use.constraints}
        return any(self._are_kept_apart(first, second) for first, second in combinations(constrained.values(), 2))

    def _avoids_another(self, use: _Use) -> bool:
        affinities = map(parse_affinity, use.spec.task_template.placement.affinities)
        avoided = {affinity.value for affinity in affinities if not affinity.is_near and not affinity.label}
        return bool(avoided) and any(other.spec.name in avoided for other in self._uses)

    def _are_kept_apart(self, first: _Use, second: _Use) -> bool:
        """Whether no node can run both. The nodes are not the only evidence: many are labelled after the deploy."""
        if _contradict(first.constraints, second.constraints):
            return True
        if first.constraints <= second.constraints or second.constraints <= first.constraints:
            return False
        first_nodes, second_nodes = (
            {node.id for node in self._snapshot.nodes() if satisfies(node, tuple(use.constraints))}
            for use in (first, second)
        )
        have_nodes = bool(first_nodes and second_nodes)
        return first_nodes.isdisjoint(second_nodes) and (have_nodes or first.program == second.program)


def _contradict(first: Collection[str], second: Collection[str]) -> bool:
    """Whether two sets of constraints exclude each other in any cluster."""
    for one, other in product(map(parse_constraint, first), map(parse_constraint, second)):
        has_same_value = one.value.casefold() == other.value.casefold()
        is_negation = has_same_value and one.is_equal != other.is_equal
        is_other_value = not has_same_value and one.is_equal and other.is_equal
        if one.key == other.key and (is_negation or is_other_value):
            return True
    return False
