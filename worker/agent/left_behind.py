"""Detect whether a node cannot connect because it missed a forced root CA rotation.

The handshake's own error does not show that. The managers' bootstrap ports do, but this node can no longer authenticate
them, so the result is only used for `pyswarm info` and the log. The node keeps its tasks and keeps trying.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from pyswarm.common.clock import Clock
from pyswarm.common.log import get_logger
from pyswarm.common.pki.identity import identity_of
from pyswarm.common.pki.trust import is_trusted, missed_rotation_error, roots_of
from pyswarm.common.rpc.expired import bootstrap_address
from pyswarm.common.rpc.tls import Certificates
from pyswarm.proto.errors import Reason, SwarmError
from pyswarm.worker.agent.enroll import download_bundle, presented_certificate, split_address

log = get_logger(__name__)

RECHECK_SECONDS: Final = 60.0


class LeftBehindCheck:
    def __init__(
        self, *, certificates: Callable[[], Certificates], managers: Callable[[], Sequence[str]], clock: Clock
    ) -> None:
        self._certificates = certificates
        self._managers = managers
        self._clock = clock
        self._check_at = 0.0
        self._is_left_behind = False

    async def explain(self, problem: SwarmError) -> SwarmError:
        """Return the error to report when sessions keep failing: a missed root rotation if so, otherwise `problem`."""
        local = self._certificates()
        # A manager that rejects this node's certificate just closes the connection. The node then holds both roots.
        if problem.reason != Reason.OTHER_CLUSTER and len(roots_of(local.root)) == 1 and not self._is_left_behind:
            return problem
        error = missed_rotation_error()
        if self._clock.monotonic() >= self._check_at:
            self._check_at = self._clock.monotonic() + RECHECK_SECONDS
            verdicts = set(await asyncio.gather(*(_check_manager(address, local) for address in self._managers())))
            self._is_left_behind = verdicts - {None} == {True}
            if self._is_left_behind:
                log.error(error.message, remedy=error.remedy)
        return error if self._is_left_behind else problem


def is_left_behind(local: Certificates, *, manager_certificate: bytes, manager_bundle: bytes) -> bool:
    """Return whether this node and a manager of its cluster do not trust each other's root."""
    is_same_cluster = identity_of(manager_certificate).cluster_id == identity_of(local.certificate).cluster_id
    is_mutual = is_trusted(manager_certificate, local.root) and is_trusted(local.certificate, manager_bundle)
    return is_same_cluster and not is_mutual


async def _check_manager(api_address: str, local: Certificates) -> bool | None:
    """Return `is_left_behind` for one manager, or None if no manager answers at the address."""
    address = bootstrap_address(api_address)
    try:
        presented = await asyncio.to_thread(presented_certificate, *split_address(address), address)
        bundle = await download_bundle(address, presented)
        return is_left_behind(local, manager_certificate=presented, manager_bundle=bundle.encode())
    except SwarmError as error:
        log.debug("failed to ask a manager for its root CA", manager=address, reason=error.message)
        return None
