"""Fit a message to a service, so that users' text in it cannot become markup, a labelled link or a mention (pure).

Chats get the title as the first line of the body, because Apprise passes some services' titles on unescaped. Text is
broken up with zero-width spaces only where necessary, so that commands can still be copied.
"""

import html
import re
from typing import Final, Literal, NamedTuple, assert_never

from pyswarm.common.printable import escape_line, escape_text
from pyswarm.manager.features.alerts.delivery_jobs import Message
from pyswarm.manager.features.alerts.sender.services import Service

_TITLE_BYTES_MAX: Final = 200
_BREAK: Final = "\N{ZERO WIDTH SPACE}"
_MENTION: Final = re.compile(r"(?<![a-z0-9])@|@(?=everyone|here|channel|all|room)", re.IGNORECASE)
_DOUBLE_BACKTICK: Final = re.compile("`(?=`)")
_CARD_SYNTAX: Final = re.compile(r"\](?=[(:\[])|<(?=[a-z/])|\{(?=\{)", re.IGNORECASE)
"""The start of a link's target, a tag such as <at>, or a function such as {{DATE()}}."""


class Text(NamedTuple):
    title: str
    body: str
    format: Literal["text", "html"] = "text"


def render(message: Message, service: Service) -> Text:
    title = _truncate(escape_line(message.title), _TITLE_BYTES_MAX)
    body = escape_text(message.body) or title
    chat_text = _MENTION.sub(f"@{_BREAK}", f"{title}\n\n{body}")
    bytes_max = service.text_bytes_max
    match service.markup:
        case "none":
            return Text(title, _truncate(body, bytes_max))
        case "mail":
            # A mail reader would decode =?utf-8?q?…?= in the subject.
            return Text(title.replace("=?", f"={_BREAK}?"), _truncate(body, bytes_max))
        case "chat":
            return Text("", _truncate(chat_text, bytes_max))
        case "fenced":
            return Text("", f"```\n{_truncate(_break_after(_DOUBLE_BACKTICK, chat_text), bytes_max)}\n```")
        case "html":
            return Text("", f"<pre>{html.escape(_truncate(chat_text, bytes_max), quote=False)}</pre>", "html")
        case "card":
            # Adaptive Cards have no code blocks, and ignore single line ends. Apprise escapes the Markdown.
            paragraphs = re.sub("\n+", "\n\n", _break_after(_CARD_SYNTAX, chat_text))
            return Text("", _truncate(paragraphs, bytes_max))
        case _:
            assert_never(service.markup)


def _break_after(pattern: re.Pattern[str], text: str) -> str:
    return pattern.sub(lambda match: match[0] + _BREAK, text)


def _truncate(text: str, bytes_max: int) -> str:
    encoded = text.encode()
    return text if len(encoded) <= bytes_max else encoded[: bytes_max - 3].decode(errors="ignore") + "…"
