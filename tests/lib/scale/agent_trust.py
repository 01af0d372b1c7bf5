"""The certificate side of a simulated agent: the product's own credentials and trust follower, on real files."""

import asyncio
from pathlib import Path

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.pki.trust_follower import TrustFollower
from pyswarm.common.rpc.client import ManagerPool
from pyswarm.common.rpc.tls import channel_credentials
from pyswarm.proto.v1 import dispatcher_pb2
from pyswarm.worker.agent.credentials import Credentials
from pyswarm.worker.agent.dispatcher.contact import Contact
from pyswarm.worker.agent.dispatcher.session import Sessions


class AgentTrust:
    """Wired as in worker/member.py."""

    def __init__(self, directory: Path, managers: list[str], sessions: Sessions, contact: Contact) -> None:
        self._pool = ManagerPool(managers, lambda: channel_credentials(directory))
        self._credentials = credentials = Credentials(
            directory, pool=self._pool, contact=contact, clock=SYSTEM_CLOCK, entropy=SYSTEM_ENTROPY
        )
        self._follower = TrustFollower(
            credentials, sync=sessions.sync_trust, reconnect=sessions.reconnect, entropy=SYSTEM_ENTROPY
        )

    async def run(self) -> None:
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._follower.run())
                group.create_task(self._credentials.run())
        finally:
            await self._pool.close()

    def on_message(self, message: dispatcher_pb2.SessionMessage) -> None:
        self._follower.notice(message.root_ca_pem, is_report_due=bool(message.trust_due_version))
        self._pool.update([manager.addr for manager in message.managers])
