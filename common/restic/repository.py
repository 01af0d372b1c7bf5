"""Locate a restic repository in a backup target, and derive its password and environment (pure)."""

import hashlib
import hmac
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

import webencodings

from pyswarm.proto.errors import InvalidArgument

CLUSTER_REPOSITORY: Final = "cluster"
CLUSTER_REFERENCE: Final = ":cluster"
"""Selects the cluster's repository in commands that take a volume. It is not a valid volume name."""
VOLUMES_DIRECTORY: Final = "volumes"

CREDENTIAL_VARIABLES: Final = (
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_DEFAULT_REGION",
    "AZURE_ACCOUNT_NAME",
    "AZURE_ACCOUNT_KEY",
    "AZURE_ACCOUNT_SAS",
    "AZURE_ENDPOINT_SUFFIX",
)
"""The allowed variables. restic runs as root, and others, such as RESTIC_PASSWORD_COMMAND, could run any program."""

_URL_CHARACTERS_MAX: Final = 1024
_URL_REMEDY: Final = (
    "Write s3:HOST/BUCKET[/PREFIX], azure:CONTAINER:/[PREFIX], or the absolute path of a directory that is mounted on "
    "every node."
)
_S3_SCHEME: Final = re.compile(r"s3:(?:https?://|//)?")
_QUOTED_VALUE: Final = re.compile(r"""(?:"([^"]*)"|'([^']*)')(?:\s+#.*)?""")


@dataclass(frozen=True)
class Repository:
    """The repository at `path` below a target's `url`."""

    url: str
    path: str
    password: str = field(repr=False)
    credentials: Mapping[str, str] = field(default_factory=dict, repr=False)

    @property
    def location(self) -> str:
        """The value for restic's `--repo`."""
        return f"{self.url.rstrip('/')}/{self.path}"

    @property
    def is_directory(self) -> bool:
        return self.url.startswith("/")


def repository_password(key: str, path: str) -> str:
    """Return `printf %s PATH | openssl dgst -sha256 -hmac KEY`. Each repository has its own password, so a node can
    open only those of its own volumes.
    """
    return hmac.new(key.encode(), path.encode(), hashlib.sha256).hexdigest()


def volume_repository(name: str, volume_id: str) -> str:
    """Return the path of a volume's repository below the target's URL."""
    return f"{VOLUMES_DIRECTORY}/{name}-{volume_id}"


def check_target_url(url: str) -> None:
    """Raise InvalidArgument unless restic can use `url`. The error does not quote it, as it may contain a password."""
    if len(url) > _URL_CHARACTERS_MAX or not url.isprintable():
        raise InvalidArgument("the target's URL is too long or contains control characters", remedy=_URL_REMEDY)
    if not url.startswith("/") and ("@" in url or "?" in url):
        raise InvalidArgument(
            "the target's URL must not contain a user name, password or token",
            remedy="Remove it from the URL, and give it with the target's credentials.",
        )
    if problem := _syntax_problem(url):
        raise InvalidArgument(f"the target's URL {problem}", remedy=_URL_REMEDY)
    if ".." in url.split("/"):
        raise InvalidArgument('the target\'s URL must not contain ".."', remedy=_URL_REMEDY)
    if url.startswith("s3://") and "." not in (host := url.split("/")[2]) and ":" not in host:
        raise InvalidArgument("restic's S3 URLs start with the host, not with the bucket", remedy=_URL_REMEDY)


def _syntax_problem(url: str) -> str:
    if scheme := _S3_SCHEME.match(url):
        return _s3_problem(url[scheme.end() :])
    if url.startswith("azure:"):
        return _azure_problem(url.removeprefix("azure:"))
    return "" if url.startswith("/") else "is not an S3 bucket, Azure container or directory"


def _s3_problem(location: str) -> str:
    host, _, path = location.partition("/")
    bucket, _, prefix = path.partition("/")
    if not re.fullmatch(r"[A-Za-z0-9.:\[\]_-]+", host):
        return "does not start with a valid host"
    if not bucket:
        return "lacks the bucket after the host"
    if not re.fullmatch(r"[A-Za-z0-9._-]{3,}", bucket):
        return "has an invalid bucket: its name needs at least 3 letters, digits, dots, hyphens or underscores"
    return 'has white space, "#" or "%" in its prefix' if re.search(r"[#%\s]", prefix) else ""


def _azure_problem(location: str) -> str:
    container, separator, prefix = location.partition(":/")
    if not separator:
        return 'lacks ":/" after the container'
    if not re.fullmatch(r"[a-z0-9-]{3,63}", container):
        return "has an invalid container: Azure's names have 3 to 63 lowercase letters, digits and hyphens"
    return 'has white space or "#" in its prefix' if re.search(r"[#\s]", prefix) else ""


def parse_credentials(content: bytes) -> dict[str, str]:
    """Parse KEY=VALUE lines in shell syntax. Raises InvalidArgument, which never quotes the content."""
    try:
        text, _ = webencodings.decode(content, "utf-8", errors="strict")
    except UnicodeDecodeError:
        raise InvalidArgument("the credentials are not text", remedy="Write KEY=VALUE lines in UTF-8.") from None
    credentials = {}
    for number, raw_line in enumerate(text.splitlines(), start=1):
        line = raw_line.strip()
        if not line or line.startswith("#"):
            continue
        if line.startswith(("export ", "export\t")):
            line = line.removeprefix("export")
        variable, separator, value = (part.strip() for part in line.partition("="))
        if not separator or variable not in CREDENTIAL_VARIABLES:
            raise InvalidArgument(
                f"line {number} of the credentials does not set a supported variable",
                remedy=f"Write KEY=VALUE lines with these keys only: {', '.join(CREDENTIAL_VARIABLES)}.",
            )
        credentials[variable] = _parse_value(variable, value)
    return credentials


def _parse_value(variable: str, text: str) -> str:
    quoted = _QUOTED_VALUE.fullmatch(text)
    value = (quoted[1] or quoted[2] or "") if quoted else f" {text}".replace("\t", " ").partition(" #")[0].strip()
    if not value.isprintable() or (not quoted and text.startswith(("'", '"'))):
        raise InvalidArgument(
            f"the value of {variable} has unbalanced quotes or control characters",
            remedy=f"Write {variable}=VALUE on one line.",
        )
    if not value.isascii():
        raise InvalidArgument(
            f"the value of {variable} has characters that are not ASCII, such as typographic quotes",
            remedy="Copy the value again with a plain text editor.",
        )
    return value


def check_credentials(url: str, credentials: Mapping[str, str]) -> None:
    """Raise InvalidArgument unless the store's variables are set. Without them restic would try the instance's role."""
    present = {variable for variable, value in credentials.items() if value}
    if not present.issubset(CREDENTIAL_VARIABLES):
        raise InvalidArgument(
            "the credentials set an unsupported variable", remedy=f"Set only {', '.join(CREDENTIAL_VARIABLES)}."
        )
    if url.startswith("s3:") and not present >= {"AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"}:
        required = "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
    elif url.startswith("azure:") and not (
        "AZURE_ACCOUNT_NAME" in present and present & {"AZURE_ACCOUNT_KEY", "AZURE_ACCOUNT_SAS"}
    ):
        required = "AZURE_ACCOUNT_NAME, and AZURE_ACCOUNT_KEY or AZURE_ACCOUNT_SAS"
    else:
        return
    raise InvalidArgument(
        f"the credentials for {url} are missing or incomplete",
        remedy=f"Set {required}, as KEY=VALUE lines, in the secret of --credentials or in --credentials-file.",
    )
