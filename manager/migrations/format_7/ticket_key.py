"""Give a cluster from before format 3 the key that signs image tickets."""

from collections.abc import Iterator

from msgspec.structs import replace

from pyswarm.manager.core.ca.root import key_to_pem, new_key
from pyswarm.manager.store.changes import Change, Update
from pyswarm.manager.store.snapshot import Snapshot


def add_ticket_key(snapshot: Snapshot) -> Iterator[Change]:
    if (cluster := snapshot.cluster) and not cluster.root_ca.ticket_key_pem:
        yield Update(replace(cluster, root_ca=replace(cluster.root_ca, ticket_key_pem=key_to_pem(new_key()))))
