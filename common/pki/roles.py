"""Role names in certificates. Separate from identity.py so that opening a channel does not import cryptography."""

from pyswarm.proto.model.states import Role

OU_OF_ROLE = {Role.MANAGER: "swarm-manager", Role.WORKER: "swarm-worker"}
"""The organizational unit of a certificate's subject."""

USER_OU = "swarm-user"
"""The organizational unit of a user, whose role is stored in the cluster and not in the certificate."""

MANAGER_NAME = OU_OF_ROLE[Role.MANAGER]
"""The server name that clients verify. It is the role, not a host name, so a worker cannot pose as a manager."""
