"""The records that the manager exchanges with the child process that delivers a notification."""

from msgspec import Struct


class Message(Struct, frozen=True):
    """Plain text, which the child process escapes for each service."""

    title: str
    body: str
    severity: str
    """One of "warning", "critical", "resolved" and "info"."""


class DeliveryResult(Struct, frozen=True):
    """`error` is empty after a success. Neither field contains any part of the URL other than its scheme."""

    error: str = ""
    remedy: str = ""


class DeliveryJob(Struct, frozen=True):
    """Without a message, the URL is only validated."""

    url: str
    is_heartbeat: bool
    message: Message | None
