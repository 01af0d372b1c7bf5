"""Select the services of the active profiles, and check the references between services."""

from collections.abc import Collection, Iterator, Mapping

from pyswarm.cli.compose.document import FilePosition, Table, failure
from pyswarm.cli.compose.reader import Section, did_you_mean
from pyswarm.cli.compose.trees import services_of, text_at, with_entries, with_services, without_keys
from pyswarm.proto.errors import Option, Remedy

_ALL_PROFILES = "*"


def with_profiles(top: Table, profiles: Collection[str], selected: Collection[str]) -> tuple[Table, frozenset[str]]:
    """Return the tree with only the active services, and the names of the others. Raises InvalidStackFile.

    The profiles of the `selected` services are active too.
    """
    services = services_of(top)
    profiles = {*profiles, *(p for name in selected if name in services for p in services[name].texts("profiles"))}
    inactive = frozenset(name for name, service in services.items() if not _is_active(service, profiles))
    active = {
        name: _with_references_checked(service, services, inactive)
        for name, service in services.items()
        if name not in inactive
    }
    remaining = without_keys(Section(top, "").section("services").table, inactive)
    return with_services(with_entries(top, {"services": remaining}), active), inactive


def referenced_services(service: Section) -> list[str]:
    """Return the keys of the services that this one needs."""
    return [name for _, name, _ in _references(service)]


def _is_active(service: Section, profiles: Collection[str]) -> bool:
    own = service.texts("profiles")
    return not own or _ALL_PROFILES in profiles or any(profile in profiles for profile in own)


def _with_references_checked(service: Section, services: Mapping[str, Section], inactive: Collection[str]) -> Table:
    """Return an active service without `profiles`, and without its optional dependencies on absent services."""
    absent = set()
    for key, name, location in _references(service):
        if name in services and name not in inactive:
            continue
        has_options = key == "depends_on" and isinstance(service.get(key), Table)
        if has_options and not service.section(key).section(name).flag("required", default=True):
            absent.add(name)
            continue
        if name not in services:
            raise failure(location, f"{service.name(key)}: no such service: {name}", did_you_mean(name, services))
        profile = services[name].texts("profiles")[0]
        message = f"{service.name(key)}: the service {name} is in no active profile"
        remedy = Remedy("Add ", Option("--profile", profile), f", or put {service.path} into that profile too.")
        raise failure(location, message, remedy)
    table = without_keys(service.table, {"profiles"})
    if absent:
        table = with_entries(table, {"depends_on": without_keys(service.section("depends_on").table, absent)})
    return table


def _references(service: Section) -> Iterator[tuple[str, str, FilePosition]]:
    """Yield the key, name and position of each service that `service` needs."""
    if isinstance(depends_on := service.get("depends_on"), Table):
        yield from (("depends_on", name, depends_on.keys[name]) for name in depends_on.entries)
    for key in ("links", "volumes_from", *(() if isinstance(depends_on, Table) else ("depends_on",))):
        for item in service.items(key):
            if not (text := service.text_of(key, item)).startswith("container:"):
                yield key, text.partition(":")[0], item.location
    for key in ("network_mode", "ipc", "pid"):
        if (text := text_at(service.table, key)).startswith("service:"):
            yield key, text.removeprefix("service:"), service.table.keys[key]
