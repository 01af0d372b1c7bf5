"""Download a package. Imported on first use: the HTTP and TLS modules would slow down every `pyswarm deploy`."""

import time
from http.client import HTTPException, HTTPResponse
from pathlib import Path
from typing import cast
from urllib.error import HTTPError
from urllib.request import urlopen

from pyswarm.common.concurrency.retry import retry_delay_seconds
from pyswarm.common.pki.client_tls import client_tls_context
from pyswarm.deploy.machines.interface import DeployError

_TIMEOUT_SECONDS = 60.0
_BYTES_MAX = 1024**3


def download(url: str, target: Path) -> None:
    remedy = "Check the URL, or download the package and pass the local file."
    try:
        with (
            _open(url) as response,
            target.open("wb") as file,
        ):
            while part := response.read(1024**2):
                file.write(part)
                if file.tell() > _BYTES_MAX:
                    raise DeployError(f"{url} exceeds the package size limit of 1 GiB", remedy=remedy)
    except (OSError, HTTPException, UnicodeError) as error:
        raise DeployError(f"cannot fetch {url}: {getattr(error, 'reason', error)}", remedy=remedy) from error


def _open(url: str, attempt: int = 0) -> HTTPResponse:
    try:
        return cast("HTTPResponse", urlopen(url, timeout=_TIMEOUT_SECONDS, context=client_tls_context()))
    except HTTPError as error:
        error.close()
        if (seconds := retry_delay_seconds(error.code, error.headers, attempt=attempt)) is None:
            raise
    time.sleep(seconds)
    return _open(url, attempt + 1)
