"""A task alias that only one replica has, such as the name of a database's primary (pure).

It is a template that is empty for the other replicas. The managers evaluate it like any task alias, and leave out an
empty result, so it needs no field of its own and works with every agent.
"""

import re

_REPLICA_ALIAS = re.compile(r'\{\{if eq \.Task\.Ordinal "(?:0|[1-9][0-9]{0,8})"\}\}(?P<name>[^{}]*)\{\{end\}\}')


def replica_alias(name: str, *, ordinal: int) -> str:
    return "".join(('{{if eq .Task.Ordinal "', str(ordinal), '"}}', name, "{{end}}"))


def without_condition(alias: str) -> str:
    """Return the name inside a single-replica alias. Any other alias is returned unchanged."""
    match = _REPLICA_ALIAS.fullmatch(alias)
    return alias if match is None else match["name"]
