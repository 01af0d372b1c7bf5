"""The environment variables that `--link` gives a container on `bridge` (pure). `networks/` adds the /etc/hosts lines.

CI runners use them to find a service's port, and many older images to find their database.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby

from pyswarm.proto.model.standalone import StandaloneSpec
from pyswarm.worker.standalone.networks.ports import exposed_in

_NOT_INHERITED = ("HOME", "PATH")
_RANGE_PORTS_MIN = 3
"""At least this many consecutive ports also get range variables."""


def link_variables(
    alias: str,
    *,
    own_name: str,
    other: StandaloneSpec,
    address: str,
    image_env: Sequence[str],
    image_ports: Iterable[str],
) -> Iterator[str]:
    """Yield NAME=value for one link to `other`, which runs at `address`. Raises InvalidArgument."""
    prefix = alias.upper().replace("-", "_")
    ports = sorted({port for text in (*other.exposed_ports, *image_ports) for port in exposed_in(text)})
    yield f"{prefix}_NAME=/{own_name}/{alias}"
    if ports:
        protocol, number = min(ports, key=lambda port: (port[1], port[0] != "tcp"))
        yield f"{prefix}_PORT={protocol}://{address}:{number}"
    for (protocol, _), run in groupby(enumerate(ports), key=lambda item: (item[1][0], item[1][1] - item[0])):
        yield from _port_variables(prefix, protocol, address, [number for _, (_, number) in run])
    variables = {text.partition("=")[0]: text for text in (*image_env, *other.container_spec.env)}
    yield from (
        f"{prefix}_ENV_{text}" for name, text in variables.items() if "=" in text and name not in _NOT_INHERITED
    )


def _port_variables(prefix: str, protocol: str, address: str, numbers: Sequence[int]) -> Iterator[str]:
    for number in numbers:
        stem, url = f"{prefix}_PORT_{number}_{protocol.upper()}", f"{protocol}://{address}"
        yield from (
            f"{stem}={url}:{number}",
            f"{stem}_ADDR={address}",
            f"{stem}_PORT={number}",
            f"{stem}_PROTO={protocol}",
        )
        if number == numbers[0] and len(numbers) >= _RANGE_PORTS_MIN:
            for word, bound in (("START", number), ("END", numbers[-1])):
                yield from (f"{stem}_{word}={url}:{bound}", f"{stem}_PORT_{word}={bound}")
