"""Load a URL into Apprise, send through it, and find out why that failed. Blocks."""

import logging
import re
import sys
from contextlib import ExitStack
from typing import Final
from urllib.parse import unquote

from apprise import Apprise, AppriseAsset, NotifyBase

from pyswarm.manager.features.alerts.delivery_jobs import DeliveryResult
from pyswarm.manager.features.alerts.sender.failures import explain_error, explain_status
from pyswarm.manager.features.alerts.sender.plain_text import Text
from pyswarm.manager.features.alerts.sender.services import ENCODING_ADVICE, MAIL, Service, option_names
from pyswarm.proto.errors import InvalidArgument

_NOT_ACCEPTED: Final = DeliveryResult(
    "the service did not accept the message", "Check the URL's token and recipients, and that a bot is in its channel."
)
_ROOM_WITHOUT_SERVER: Final = re.compile(r"^matrix.*![\w-]{43}(?![\w:-])", re.IGNORECASE)
"""From version 12, a Matrix room's id is a hash. Apprise appends the homeserver by default, which older ids need."""


def load_plugin(url: str, service: Service, *, timeout_seconds: float) -> NotifyBase:
    """Raises InvalidArgument. Without a storage path and plugin paths, Apprise neither writes nor loads files."""
    asset = AppriseAsset(
        app_id="pyswarm",
        app_desc="pyswarm",
        image_url_mask="",
        image_url_logo="",
        async_mode=False,
        allow_templates=False,
    )
    options = f"{service.forced_options}&cto={timeout_seconds}&rto={timeout_seconds}"
    if _ROOM_WITHOUT_SERVER.search(unquote(url)):
        options += "&hsreq=no"
    plugin = Apprise.instantiate(f"{url}{'&' if '?' in url else '?'}{options}", asset=asset)
    if plugin is None or (service.recipients_attribute and not getattr(plugin, service.recipients_attribute)):
        raise InvalidArgument(
            f"the {service.name} URL is not valid", remedy=f"Use the form {service.example}. {ENCODING_ADVICE}"
        )
    if service is MAIL and plugin.password and not plugin.secure and "mode" not in option_names(url):
        raise InvalidArgument(
            "mailto:// would send the password unencrypted",
            remedy="Use mailtos://, or add mode=insecure for a relay on a trusted network.",
        )
    return plugin


def send(plugin: NotifyBase, text: Text, notify_type: str) -> DeliveryResult:
    recorder, sender = _FailureRecorder(), Apprise(plugin, asset=plugin.asset)
    with ExitStack() as stack:
        for logger in map(logging.getLogger, ("apprise", "urllib3.connectionpool")):
            stack.callback(logger.setLevel, logger.level)
            stack.callback(logger.removeHandler, recorder)
            logger.setLevel(logging.DEBUG)
            logger.addHandler(recorder)
        is_sent = sender.notify(text.body, text.title, notify_type=notify_type, body_format=text.format)
    return DeliveryResult() if is_sent else recorder.failure


class _FailureRecorder(logging.Handler):
    """Keeps the last failure. Apprise's result has it only as text, which may quote the URL.

    Plugins log while they handle an exception, and urllib3 logs each response with its status as an argument.
    """

    failure = _NOT_ACCEPTED

    def emit(self, record: logging.LogRecord) -> None:
        if record.name == "apprise":
            if isinstance(error := sys.exception(), OSError):
                self.failure = explain_error(error)
            return
        match record.args:
            case (_scheme, _host, _port, _method, _path, _version, int(status), _length) if status >= 300:
                self.failure = explain_status(status)
