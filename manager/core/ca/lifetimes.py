"""Track expiry times that the cluster does not control: of an imported CA, and of externally signed certificates."""

from typing import Final

from msgspec.structs import replace

from pyswarm.common.pki.identity import expiry_of
from pyswarm.common.values.human import utc_time
from pyswarm.manager.store.changes import Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Cluster

_DAY_SECONDS: Final = 24 * 3600.0
EXPIRY_WARNING_SECONDS: Final = 30 * _DAY_SECONDS


def with_certificate_until(cluster: Cluster, end: float, *, now: float) -> Cluster:
    """Record the expiry of a node certificate that outlasts the configured expiry, and return the cluster.

    A removed node stays on the blacklist only until its certificates have expired, so the cluster must know when.
    """
    if end <= max(now + cluster.spec.node_cert_expiry_seconds, cluster.older_certificates_until):
        return cluster
    # A day's margin means one write a day instead of one for each certificate.
    return replace(cluster, older_certificates_until=end + _DAY_SECONDS)


def record_certificate_until(snapshot: Snapshot, end: float, *, now: float) -> Plan:
    cluster = snapshot.cluster
    if cluster is None or (changed := with_certificate_until(cluster, end, now=now)) is cluster:
        return Plan()
    return Plan((Update(changed),), why="the external CA issued a certificate that outlasts the configured expiry")


def ca_expiry_warnings(snapshot: Snapshot, *, now: float) -> list[str]:
    pem = snapshot.cluster.root_ca.certificate_pem if snapshot.cluster is not None else ""
    if not pem or (end := expiry_of(pem.encode())) > now + EXPIRY_WARNING_SECONDS:
        return []
    return [
        f"the cluster's CA certificate is valid until {utc_time(end, with_seconds=False)}, and nodes cannot "
        "connect after that. Replace it with `pyswarm ca --rotate`."
    ]
