"""Pass credentials to git in environment variables, so that they never appear in files, argv or messages."""

from urllib.parse import unquote

from pyswarm.common.dockerfile.urls import is_web_address
from pyswarm.proto.errors import InvalidArgument

_HEADER, _TOKEN = "GIT_AUTH_HEADER", "GIT_AUTH_TOKEN"
_HELPER = '!login() { printf "username=%s\\npassword=%s\\n" "$LOGIN_USER" "$LOGIN_PASSWORD"; }; login'


def split_login(remote: str) -> tuple[str, dict[str, str]]:
    """Return the remote without its credentials, and the variables that pass them to git. Raises InvalidArgument."""
    scheme, login, host, path = _split_url(remote)
    if not is_web_address(remote) or not login:
        return remote, {}
    user, _, password = login.partition(":")
    url = f"{scheme}://{host}/{path}"
    return url, _with_password(url, unquote(user), unquote(password), "the credentials in the URL")


def secrets_for(remote: str) -> list[str]:
    """Return the ids of the secrets that may authenticate to a remote. As in BuildKit, the first one present wins."""
    suffixes = (f".{_split_url(remote)[2]}", "") if is_web_address(remote) else ()
    return [name + suffix for suffix in suffixes for name in (_HEADER, _TOKEN)]


def env_for_secret(remote: str, name: str, value: bytes) -> dict[str, str]:
    """Return git's environment to authenticate with a secret that `secrets_for` named. Raises InvalidArgument."""
    text = value.decode("utf-8", "surrogateescape").strip()
    if name.startswith(_TOKEN):
        return _with_password(remote, "x-access-token", text, f"secret {name}")
    _check_printable(text, f"secret {name}")
    # git would forward the header to any redirect target.
    scope = f"http.{_server(remote)}"
    return _settings({f"{scope}.extraHeader": f"Authorization: {text}", f"{scope}.followRedirects": "false"})


def _with_password(remote: str, user: str, password: str, source: str) -> dict[str, str]:
    _check_printable(user + password, source)
    helper = _settings({f"credential.{_server(remote)}.helper": _HELPER})
    return helper | {"LOGIN_USER": user, "LOGIN_PASSWORD": password}


def _settings(settings: dict[str, str]) -> dict[str, str]:
    env = {"GIT_CONFIG_COUNT": str(len(settings))}
    for number, (name, value) in enumerate(settings.items()):
        env |= {f"GIT_CONFIG_KEY_{number}": name, f"GIT_CONFIG_VALUE_{number}": value}
    return env


def _check_printable(text: str, source: str) -> None:
    if not text.isprintable():
        raise InvalidArgument(f"{source} must be a single line of text", remedy="Pass only the token or password.")


def _server(remote: str) -> str:
    scheme, _, host, _ = _split_url(remote)
    return f"{scheme}://{host}"


def _split_url(remote: str) -> tuple[str, str, str, str]:
    scheme, _, rest = remote.partition("://")
    authority, _, path = rest.partition("/")
    login, _, host = authority.rpartition("@")
    return scheme, login, host, path
