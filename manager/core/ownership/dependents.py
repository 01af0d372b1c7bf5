"""Find who depends on a secret, config, volume or network (pure).

Current dependents of secrets, configs and networks are found through the store's indexes. Other questions scan the
objects that could refer to that kind, once for each `Dependents`.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import chain

from pyswarm.common.values.standalone_ids import is_standalone_id
from pyswarm.manager.core.ownership.references import HOLDERS, Dependent, Need, Reference, Referent, references_in
from pyswarm.manager.core.ownership.volume_names import VolumeUse
from pyswarm.manager.core.references.payloads import Payload, newest_config, newest_secret
from pyswarm.manager.core.references.proxy_network import routed_services
from pyswarm.manager.core.tasks.managed_objects import is_managed
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.tasks.revisions import is_fallback
from pyswarm.manager.store.kinds import YES, name_key
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import VERSION_OF_LABEL, Attachment, Config, Network, Revision, Secret, Service, Task
from pyswarm.proto.model.routes import HostCertificate, Proxy
from pyswarm.proto.model.volumes import BackupTarget

_Index = dict[tuple[str, str], list[Reference]]
"""By ("id", id) and by ("name", name). Volume names with placeholders are filed under ("name", "")."""


class Dependents:
    """Queries on one snapshot. Results are lazy, in no fixed order, and may contain a dependent more than once."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self._indexes: dict[Referent, _Index] = {}
        self._newest_ids: dict[tuple[Referent, str], str] = {}
        self._tasks: dict[str, dict[int, list[Task]]] = {}

    def of(self, subject: Payload | Network, min_need: Need) -> Iterator[Dependent]:
        """Yield the dependents of exactly this object whose need is at least the given one."""
        kind: Referent = "secret" if isinstance(subject, Secret) else "config"
        if isinstance(subject, Network):
            kind, names = "network", {name_key(subject.spec.name)}
        else:
            names = {name_key(subject.spec.name), name_key(subject.spec.labels.get(VERSION_OF_LABEL, ""))} - {""}
        references: Iterable[Reference]
        if min_need is Need.NOW or (min_need is Need.TASK and isinstance(subject, Network)):
            holders = self._indexed_holders(subject, min_need)
            references = (ref for holder in holders for ref in references_in(self._snapshot, holder, kind))
        else:
            references = self._lookup(kind, [subject.id], sorted(names))
        for dependent, id, name, _ in references:
            is_match = id == subject.id if id else name_key(name) in names and self._resolves(kind, name, subject)
            if is_match and dependent.need >= min_need and self._is_active(dependent):
                yield dependent

    def of_any_version(self, kind: Referent, name: str) -> Iterator[Dependent]:
        """Yield the dependents of any version of the secret or config with this name, including a future one."""
        versions = self._snapshot.secrets_named(name) if kind == "secret" else self._snapshot.configs_named(name)
        names = dict.fromkeys(map(name_key, (name, *(version.spec.name for version in versions))))
        references = self._lookup(kind, [version.id for version in versions], names)
        return (ref.dependent for ref in references if self._is_active(ref.dependent))

    def of_volume(self, volume: VolumeUse) -> Iterator[tuple[Dependent, VolumeUse]]:
        """Yield all dependents that may need a volume of this name, each with its own mount."""
        references = self._lookup("volume", (), (volume.name, ""))
        if "{{" in volume.name:
            references = chain.from_iterable(self._index("volume").values())
        for dependent, _, _, use in references:
            if use is not None and use.may_be(volume) and self._is_active(dependent):
                yield dependent, use

    def tasks_of(self, dependent: Dependent) -> list[Task]:
        """Return the tasks for which a revision or an attachment holds its references: those that have not ended."""
        holder = dependent.holder
        if isinstance(holder, Attachment):
            task = self._snapshot.task(holder.container_id)
            return [] if task is None or task.state.is_terminal else [task]
        if not isinstance(holder, Revision):
            return []
        if holder.service_id not in self._tasks:
            by_version = self._tasks[holder.service_id] = {}
            for task in self._snapshot.tasks_of_service(holder.service_id):
                if not task.state.is_terminal:
                    by_version.setdefault(task.spec_version, []).append(task)
        return self._tasks[holder.service_id].get(holder.spec_version, [])

    def _is_active(self, dependent: Dependent) -> bool:
        holder = dependent.holder
        if isinstance(holder, Attachment) and is_standalone_id(holder.container_id):
            return not is_lost(self._snapshot.node(holder.node_id))
        if isinstance(holder, Revision) and is_fallback(self._snapshot, holder):
            return True
        return not isinstance(holder, Attachment | Revision) or bool(self.tasks_of(dependent))

    def _resolves(self, kind: Referent, name: str, subject: Secret | Config | Network) -> bool:
        """Whether a name resolves to the subject, and not to a newer version of it."""
        if kind == "network":
            return True
        if (kind, name) not in self._newest_ids:
            newest = newest_secret(self._snapshot, name) if kind == "secret" else newest_config(self._snapshot, name)
            self._newest_ids[kind, name] = "" if newest is None else newest.id
        return self._newest_ids[kind, name] == subject.id

    def _indexed_holders(self, subject: Payload | Network, min_need: Need) -> Iterator[Object]:
        snapshot = self._snapshot
        service_ids = snapshot.ids_by(Service, "network" if isinstance(subject, Network) else "payload", subject.id)
        yield from filter(None, map(snapshot.service, service_ids))
        if isinstance(subject, Network):
            yield from snapshot.found_by(Network, "base", name_key(subject.spec.name))
            yield from snapshot.found_by(Attachment, "network", subject.id)
            yield from snapshot.found_by(Revision, "network", subject.id) if min_need is Need.TASK else ()
        elif isinstance(subject, Secret):
            for service in routed_services(snapshot):
                if any(route.certificate or route.options.basic_auth for route in service.spec.endpoint_spec.routes):
                    yield service
            yield from snapshot.all(BackupTarget)
            yield from snapshot.all(Proxy)
            yield from snapshot.found_by(HostCertificate, "challenge", YES)
            yield from snapshot.all(HostCertificate) if is_managed(subject.spec) else ()

    def _lookup(self, kind: Referent, ids: Iterable[str], names: Iterable[str]) -> Iterator[Reference]:
        index = self._index(kind)
        keys = (*(("id", id) for id in ids), *(("name", name) for name in names))
        return chain.from_iterable(index.get(key, ()) for key in keys)

    def _index(self, kind: Referent) -> _Index:
        if kind not in self._indexes:
            index = self._indexes[kind] = defaultdict(list)
            for holder in chain.from_iterable(map(self._snapshot.all, HOLDERS[kind])):
                for reference in references_in(self._snapshot, holder, kind):
                    if reference.id:
                        index["id", reference.id].append(reference)
                    if kind == "volume":
                        index["name", "" if "{{" in reference.name else reference.name].append(reference)
                    elif reference.name:
                        index["name", name_key(reference.name)].append(reference)
        return self._indexes[kind]
