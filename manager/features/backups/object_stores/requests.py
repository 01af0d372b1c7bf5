"""Build the requests that list a directory in S3 or Azure Blob Storage, and read their responses (pure).

restic cannot list the repositories below a URL. The endpoints and credentials are those that it would use.
"""

import base64
import hashlib
import hmac
from collections.abc import Mapping
from email.utils import formatdate
from typing import Final, NamedTuple
from urllib.parse import quote, urlencode, urlsplit
from xml.etree import ElementTree

from pyswarm.common.aws_signing import Credentials, sign_request
from pyswarm.proto.errors import InvalidArgument

_AWS_GLOBAL_HOST: Final = "s3.amazonaws.com"
_AWS_DEFAULT_REGION: Final = "us-east-1"
_AZURE_API_VERSION: Final = "2020-10-02"


class ListRequest(NamedTuple):
    """A GET. Its URL and headers may contain credentials."""

    url: str
    headers: Mapping[str, str]


class ListPage(NamedTuple):
    """`marker` continues the listing; it is empty on the last page."""

    names: list[str]
    marker: str


def list_request(
    location: str, credentials: Mapping[str, str], *, marker: str = "", region: str = "", now: float
) -> ListRequest:
    """Return a request that lists the subdirectories of `location`. `region` is set if S3 has redirected to one."""
    if location.startswith("azure:"):
        return _azure_request(location, credentials, marker, now)
    return _s3_request(location, credentials, marker, region, now)


def _s3_request(location: str, credentials: Mapping[str, str], marker: str, region: str, now: float) -> ListRequest:
    address = location.removeprefix("s3:").removeprefix("//")
    parts = urlsplit(address if address.startswith(("http://", "https://")) else f"https://{address}")
    bucket, _, path = parts.path.lstrip("/").partition("/")
    region = region or credentials.get("AWS_DEFAULT_REGION") or _AWS_DEFAULT_REGION
    host = f"s3.{region}.amazonaws.com" if parts.netloc == _AWS_GLOBAL_HOST else parts.netloc
    query = {"list-type": "2", "delimiter": "/", "prefix": _prefix(path)}
    if marker:
        query["continuation-token"] = marker
    url = f"{parts.scheme}://{host}/{bucket}?{urlencode(query, quote_via=quote)}"
    keys = Credentials(
        credentials["AWS_ACCESS_KEY_ID"], credentials["AWS_SECRET_ACCESS_KEY"], credentials.get("AWS_SESSION_TOKEN", "")
    )
    headers = {"x-amz-content-sha256": hashlib.sha256().hexdigest()}
    return ListRequest(
        url, sign_request(url, headers, b"", credentials=keys, region=region, service="s3", now=now, method="GET")
    )


def _azure_request(location: str, credentials: Mapping[str, str], marker: str, now: float) -> ListRequest:
    container, _, path = location.removeprefix("azure:").partition(":")
    account, suffix = credentials["AZURE_ACCOUNT_NAME"], credentials.get("AZURE_ENDPOINT_SUFFIX") or "core.windows.net"
    query = {"restype": "container", "comp": "list", "delimiter": "/", "prefix": _prefix(path)}
    if marker:
        query["marker"] = marker
    url = f"https://{account}.blob.{suffix}/{container}?{urlencode(query, quote_via=quote)}"
    headers = {"x-ms-date": formatdate(now, usegmt=True), "x-ms-version": _AZURE_API_VERSION}
    if not credentials.get("AZURE_ACCOUNT_KEY"):
        return ListRequest(f"{url}&{credentials['AZURE_ACCOUNT_SAS'].removeprefix('?')}", headers)
    try:
        key = base64.b64decode(credentials["AZURE_ACCOUNT_KEY"], validate=True)
    except ValueError:
        raise InvalidArgument("AZURE_ACCOUNT_KEY is not base64", remedy="Copy the account's key again.") from None
    # Shared Key authorization. A GET has none of the eleven standard headers that come after the method.
    lines = ["GET", *[""] * 11, *_sorted_lines(headers), f"/{account}/{container}", *_sorted_lines(query)]
    signature = base64.b64encode(hmac.digest(key, "\n".join(lines).encode(), "sha256")).decode()
    return ListRequest(url, {**headers, "authorization": f"SharedKey {account}:{signature}"})


def _sorted_lines(values: Mapping[str, str]) -> list[str]:
    return [f"{name}:{value}" for name, value in sorted(values.items())]


def _prefix(path: str) -> str:
    """Clean the path as restic does."""
    return "".join(f"{part}/" for part in path.split("/") if part not in ("", "."))


def list_page(body: bytes) -> ListPage | None:
    """Read S3's `ListBucketResult` or Azure's `EnumerationResults`. Return None for anything else."""
    root = _xml_root(body)
    if root is None or not root.tag.endswith(("ListBucketResult", "EnumerationResults")):
        return None
    prefixes = [*root.iterfind("{*}CommonPrefixes/{*}Prefix"), *root.iterfind("{*}Blobs/{*}BlobPrefix/{*}Name")]
    names = [(prefix.text or "").rstrip("/").rpartition("/")[2] for prefix in prefixes]
    return ListPage(names, root.findtext("{*}NextContinuationToken") or root.findtext("{*}NextMarker") or "")


def error_field(body: bytes, name: str) -> str:
    """Return the `Code` or `Region` of an error; "" unless it is a plain word. Other fields can echo credentials."""
    root = _xml_root(body)
    text = "" if root is None else root.findtext(f"{{*}}{name}") or ""
    return text if is_plain_word(text) else ""


def is_plain_word(text: str) -> bool:
    return len(text) <= 64 and text.isascii() and text.replace("-", "").isalnum()


def _xml_root(body: bytes) -> ElementTree.Element | None:
    try:
        return ElementTree.fromstring(body)
    except (ElementTree.ParseError, LookupError, ValueError):  # the last two are for unusable encodings
        return None
