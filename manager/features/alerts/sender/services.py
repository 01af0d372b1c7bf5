"""Decide which service a destination's URL names, and refuse unsupported services and options (pure).

Both are allow lists. Apprise has about 200 services, and some use the desktop, local devices or files. Each also needs
its own escaping (plain_text.py). No error quotes the URL, because any part of it may be a credential.
"""

import re
from typing import Final, Literal, NamedTuple
from urllib.parse import SplitResult, unquote, urlsplit

from pyswarm.proto.errors import InvalidArgument

Markup = Literal["none", "mail", "fenced", "html", "card", "chat"]


class Service(NamedTuple):
    name: str
    schemes: tuple[str, ...]
    example: str
    options: str
    """The allowed options other than `verify`, separated by spaces."""
    markup: Markup
    text_bytes_max: int
    forced_options: str = "redirect=no"
    """A redirected POST becomes a GET, which would count as delivered."""
    recipients_attribute: str = ""
    """The plugin's attribute that must not be empty. Apprise would drop invalid recipients, or choose some itself."""


MAIL: Final = Service(
    "mail",
    ("mailto", "mailtos"),
    "mailtos://USER:PASSWORD@SMTP_HOST:587?from=ADDRESS&to=ADDRESS",
    "from name to cc bcc reply smtp mode user pass",
    "mail",
    60_000,
    recipients_attribute="targets",
)
JSON: Final = Service("JSON webhook", ("json", "jsons"), "jsons://HOST/PATH?+HEADER=VALUE", "method", "none", 60_000)
SLACK: Final = Service(
    "Slack", ("slack",), "https://hooks.slack.com/services/T…/B…/TOKEN", "to token mode", "fenced", 3500
)
DISCORD: Final = Service(
    "Discord",
    ("discord",),
    "https://discord.com/api/webhooks/ID/TOKEN",
    "thread ping wait with_components",
    "fenced",
    1900,
)
TEAMS: Final = Service(
    "Teams",
    ("workflow", "workflows"),
    "https://HOST/…/workflows/ID/triggers/manual/paths/invoke?…&sig=SIGNATURE",
    "api-version sp sv sig pa route",
    "card",
    6000,
)
NTFY: Final = Service(
    "ntfy",
    ("ntfy", "ntfys"),
    "ntfys://HOST/TOPIC",
    "token auth priority xtags click",
    "none",
    3800,
    # Otherwise Apprise may take the host for a topic, and publish on ntfy.sh.
    forced_options="redirect=no&mode=private",
    recipients_attribute="topics",
)
TELEGRAM: Final = Service(
    "Telegram", ("tgram",), "tgram://BOT_TOKEN/CHAT_ID", "to topic silent", "html", 3800, recipients_attribute="targets"
)
SERVICES: Final = (
    MAIL,
    JSON,
    SLACK,
    DISCORD,
    TEAMS,
    NTFY,
    TELEGRAM,
    # Encryption needs keys that outlive the process. Discovery follows redirects.
    Service(
        "Matrix",
        ("matrix", "matrixs"),
        "matrixs://TOKEN@HOST/!ROOM_ID",
        "to token",
        "chat",
        16_000,
        forced_options="e2ee=no",
        recipients_attribute="rooms",
    ),
    Service("Mattermost", ("mmost", "mmosts"), "mmosts://HOST/TOKEN", "to channel", "fenced", 3800),
    Service("Gotify", ("gotify", "gotifys"), "gotifys://HOST/TOKEN", "priority", "none", 16_000),
    Service("Pushover", ("pover",), "pover://USER_KEY@TOKEN", "to priority sound", "none", 1000),
)

URL_CHARACTERS_MAX: Final = 4096
ENCODING_ADVICE: Final = (
    "Percent-encode special characters in users and passwords: %40 for @, %3A for :, %2F for /, %23 for #, %3F for ?."
)

_AUTHORITY: Final = re.compile(r"([^@:#]*(:[^@:#]*)?@)?([^@:#]*|\[[0-9A-Fa-f:.]+\])(:[0-9]+)?")

_SERVICES_BY_DOMAIN: Final = {
    "slack.com": SLACK,
    "discord.com": DISCORD,
    "discordapp.com": DISCORD,
    **dict.fromkeys(("logic.azure.com", "logic.azure.us", "logic.azure.cn", "webhook.office.com"), TEAMS),
    **dict.fromkeys(("powerplatform.com", "powerplatform.microsoft.us", "appsplatform.us"), TEAMS),
    "powerplatform.partner.microsoftonline.cn": TEAMS,
    "ntfy.sh": NTFY,
    "api.telegram.org": TELEGRAM,
}
"""These do not understand the JSON webhook. Apprise translates their URLs, or the error shows the right form."""


def apprise_url(url: str) -> str:
    """Translate the URLs that services give out, where Apprise does not do so itself."""
    url = re.sub(r"^https://(?:\w+\.)?discord(?:app)?\.com/api(?:/v\d+)?/webhooks/", "discord://", url)
    url = re.sub(r"^(discord://.*[?&])thread_id=", r"\1thread=", url)
    url = re.sub(r"^https://hooks\.slack-gov\.com/services/([\w/]+)$", r"slack://\1?mode=gov-hook", url)
    url = re.sub(r"^https://api\.telegram\.org/bot([^/]+)/sendMessage\?chat_id=", r"tgram://\1/?to=", url)
    url = re.sub(r"^(tgram://.*&)message_thread_id=", r"\1topic=", url)
    # Any host can run Mattermost, but its ids are 26 characters of z-base-32. mmost:// would drop a login.
    url = re.sub(r"^http(s?://[^?@#]+/hooks/[13-9a-km-uw-z]{26})$", r"mmost\1", url)
    return re.sub(r"^(mmosts?://[^?]+)/hooks/(?=\w)", r"\1/", url)


def is_signed_workflow(url: str, service: Service) -> bool:
    """Whether to post to this very URL. Apprise would rebuild it, without its other parameters or trigger name."""
    names = option_names(url)
    return service is TEAMS and url.startswith("https:") and "sig" in names and "verify" not in names


def select_service(url: str, *, is_heartbeat: bool) -> Service | None:
    """Return the service, or None for a plain HTTP request to this very URL. Raises InvalidArgument."""
    if len(url) > URL_CHARACTERS_MAX or " " in url or not url.isprintable():
        raise InvalidArgument(
            f"the URL has spaces, control characters or more than {URL_CHARACTERS_MAX} characters",
            remedy="Give one URL, and write a space as %20.",
        )
    scheme = url.partition("://")[0].lower()
    if scheme in ("http", "https"):
        host = f".{_split_http_url(url).hostname}"
        service = next((item for domain, item in _SERVICES_BY_DOMAIN.items() if host.endswith(f".{domain}")), None)
        if is_heartbeat or service is None:
            return None
    elif is_heartbeat:
        raise InvalidArgument("a heartbeat needs an http:// or https:// URL", remedy="Use the monitor's ping URL.")
    elif (service := next((item for item in SERVICES if scheme in item.schemes), None)) is None:
        schemes = ", ".join(f"{item.schemes[-1]}:// ({item.name})" for item in SERVICES)
        raise InvalidArgument("the URL's scheme is not supported", remedy=f"Use https:// (webhook), {schemes}.")
    if not is_signed_workflow(url, service):
        _check_options(url, service)
    if service in (MAIL, JSON, NTFY):
        _check_login(url, service)
    return service


def option_names(url: str) -> set[str]:
    """Return every name that Apprise could read as an option."""
    query = url.partition("?")[2]
    return {unquote(pair.partition("=")[0]).lower() for pair in re.split("[?&;]", query) if pair}


def _split_http_url(url: str) -> SplitResult:
    error = InvalidArgument("the URL has no valid host and port", remedy=f"Use https://HOST/PATH. {ENCODING_ADVICE}")
    try:
        parts = urlsplit(url)
        is_valid = parts.hostname and parts.hostname.encode("idna") and parts.port != 0
    except ValueError:
        raise error from None
    if not is_valid:
        raise error
    return parts


def _check_options(url: str, service: Service) -> None:
    allowed = [*service.options.split(), "verify"]
    # These prefixes add a header, a query parameter and a field.
    prefixes = ("+", "-", ":") if service is JSON else ()
    if any(name not in allowed and not name.startswith(prefixes) for name in option_names(url)):
        raise InvalidArgument(
            f"the {service.name} URL has an option that is not supported",
            remedy=f"Use only these options: {', '.join(allowed)}. {ENCODING_ADVICE}",
        )


def _check_login(url: str, service: Service) -> None:
    """Apprise ends a login at its first special character, and would take the password's rest for the host."""
    authority, _, path = url.partition("://")[2].partition("?")[0].partition("/")
    if not _AUTHORITY.fullmatch(authority) or ("@" in path and service is not JSON):
        raise InvalidArgument(
            f"the {service.name} URL has an invalid port, or a special character in its user or password",
            remedy=f"Use the form {service.example}. {ENCODING_ADVICE}",
        )
