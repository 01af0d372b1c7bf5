"""Warn about host names that refer to a Service of the input under another namespace.

`helm template -n prod` writes the namespace into host names, but often not into the objects. Deployed without `-n`, the
Services then answer only to names in `default`.
"""

import base64
import re
from collections.abc import Iterator

from pyswarm.cli.compose.document import FilePosition
from pyswarm.cli.compose.trees import scalars_in
from pyswarm.cli.kubernetes.kinds import WORKLOAD_KINDS
from pyswarm.cli.kubernetes.objects import Manifest, Manifests

_HOST_NAME = re.compile(r"(?<![a-z0-9-])(?P<service>[a-z0-9-]{1,63}+)\.(?P<namespace>[a-z0-9-]{1,63}+)\.svc(?![\w-])")
_BASE64 = re.compile(r"[A-Za-z0-9+/]*+={0,2}")


def warn_of_other_namespaces(manifests: Manifests) -> None:
    """This is not an error, because such a name may also refer to another stack's Service on a shared network."""
    for manifest in manifests.of_kind(*WORKLOAD_KINDS, "ConfigMap", "Secret"):
        for location, text in _texts(manifest):
            for host in _HOST_NAME.finditer(text) if ".svc" in text else ():
                service, namespace = host.group("service", "namespace")
                if namespace != manifests.namespace and manifests.get("Service", service) is not None:
                    message = (
                        f"uses the host name {host[0]}, but Service/{service} is deployed in the namespace "
                        f"{manifests.namespace} and does not get that name. If the manifests were made for "
                        f"{namespace}, deploy them with `-n {namespace}`"
                    )
                    topic = f"host names in {namespace}"
                    manifest.root.report.warn(location, manifest.subject, message, topic=topic, is_predicate=True)


def _texts(manifest: Manifest) -> Iterator[tuple[FilePosition, str]]:
    """Yield the values that can reach a container. storage/payloads.py reports invalid base64."""
    for field in ("spec", "data", "stringData"):
        node = manifest.root.get(field)
        for scalar in () if node is None else reversed([*scalars_in(node)]):
            if (manifest.kind, field) != ("Secret", "data"):
                yield scalar.location, scalar.text
            elif _BASE64.fullmatch(encoded := "".join(scalar.text.split())) and len(encoded) % 4 == 0:
                yield scalar.location, base64.b64decode(encoded).decode(errors="replace")
