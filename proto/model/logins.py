"""Registry credentials, as a caller supplies them and as the managers store them."""

from typing import Final

from pyswarm.proto.model.strict import Struct


class Login(Struct, frozen=True, omit_defaults=True, gc=False):
    """Credentials for a registry; empty for anonymous access.

    `password` is `user:password` in base64, as in HTTP Basic authentication. An identity token is sent to the token
    server instead of a password; a `registry_token` is sent to the registry itself.
    """

    password: str = ""
    identity_token: str = ""
    registry_token: str = ""

    def __repr__(self) -> str:
        return "<Login>"  # credentials must never be logged


ANONYMOUS: Final = Login()


class StoredLogin(Struct, frozen=True, omit_defaults=True, gc=False):
    """A login in the cluster's state. Like a secret's data, it goes only to nodes whose tasks need it.

    `repository` is that of the service's image when the login was supplied, or "" for a cluster-wide login.
    """

    registry: str = ""
    repository: str = ""
    login: Login = ANONYMOUS
    stored_at: float = 0.0
