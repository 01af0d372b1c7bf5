"""Read `external` and `name`, which top-level volumes, networks, secrets and configs have in common (pure)."""

from pyswarm.cli.compose.document import Table
from pyswarm.cli.compose.reader import Section


def is_external(entry: Section) -> bool:
    return isinstance(entry.get("external"), Table) or entry.flag("external")


def legacy_external_name(entry: Section) -> str:
    """Return the name in `external: {name: …}`, which is the older syntax, or ""."""
    return entry.section("external").text("name") if isinstance(entry.get("external"), Table) else ""


def name_in_cluster(entry: Section, *, key: str, stack: str) -> str:
    return legacy_external_name(entry) or entry.text("name") or (key if is_external(entry) else f"{stack}_{key}")


def explicit_names(top: Section) -> set[str]:
    """Return the names that the file gives in full, with `external` or `name`. Keys with placeholders are `up`'s."""
    sections = map(top.section, ("volumes", "networks", "secrets", "configs"))
    entries = ((key, section.section(key)) for section in sections for key in section.table.entries if "{{" not in key)
    return {name_in_cluster(e, key=key, stack="") for key, e in entries if is_external(e) or e.text("name")}
