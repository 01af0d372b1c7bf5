"""Delivery with the real Apprise, to servers on loopback. Requests for hosted chats are rerouted to those servers."""

import asyncio
import html
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs

import pytest
from apprise import NotifyBase
from lib.monitoring.notification_receivers import SMTP_PASSWORD, HttpReceiver, SmtpReceiver, self_signed_context
from requests.adapters import HTTPAdapter

from pyswarm.manager.features.alerts import delivery
from pyswarm.manager.features.alerts.delivery_jobs import DeliveryJob, DeliveryResult, Message
from pyswarm.manager.features.alerts.sender import main
from pyswarm.proto.model.notifications import Destination

pytestmark = pytest.mark.long

TOKEN = "s3cretT0ken"
BREAK = "\N{ZERO WIDTH SPACE}"
MARKUP = (
    "@everyone x@here @room <!channel> <@123> [docs](http://a.test) <http://a.test|docs> <at>Al</at> "
    '<a href="http://a.test">docs</a> </pre> *bold* ```` {{DATE(0)}} &amp; \x1b[2J'
)
COMMAND = "pyswarm service update --image app@sha256:12 shop_web"
MESSAGE = Message(f"T {MARKUP[:120]}\r\nBcc: x@a.test", f"{MARKUP}\n```\n{COMMAND}", "critical")

SLACK = f"https://hooks.slack.com/services/T1/B1/{TOKEN}"
DISCORD = f"https://discord.com/api/webhooks/123/{TOKEN}"
TEAMS = (
    "https://a.b.environment.api.powerplatform.com:443/powerautomate/automations/direct/workflows/ab12/triggers/manual"
    f"/paths/invoke?api-version=1&sp=%2Ftriggers%2Fmanual%2Frun&sv=1.0&sig={TOKEN}"
)
TELEGRAM = f"tgram://123456789:{TOKEN}/42"
MATRIX = f"matrixs://{TOKEN}@chat.test/!room:chat.test"
MATTERMOST = f"mmosts://chat.test/{TOKEN}"
NTFY = f"ntfys://push.test/{TOKEN}"
GOTIFY = f"gotifys://push.test/{TOKEN}"
PUSHOVER = f"pover://user@{TOKEN}"
WEBHOOKS = (f"https://hook.test/{TOKEN}", f"jsons://hook.test/{TOKEN}")
HTTP_SERVICES = (SLACK, DISCORD, TEAMS, TELEGRAM, MATRIX, MATTERMOST, NTFY, GOTIFY, PUSHOVER, *WEBHOOKS)


@pytest.fixture
def receiver(monkeypatch: pytest.MonkeyPatch) -> Iterator[HttpReceiver]:
    """Receives every HTTP request of this process, whichever host it names."""
    send_request = HTTPAdapter.send

    def reroute(adapter: HTTPAdapter, request: Any, **options: Any) -> Any:
        request.url = server.url + request.path_url
        return send_request(adapter, request, **options | {"proxies": {}})

    monkeypatch.setattr(HTTPAdapter, "send", reroute)
    with HttpReceiver() as server:
        yield server


@pytest.fixture
def smtp(tmp_path: Path) -> Iterator[SmtpReceiver]:
    with SmtpReceiver(tmp_path) as server:
        yield server


def send(url: str, message: Message | None = MESSAGE, *, is_heartbeat: bool = False) -> DeliveryResult:
    result = main.execute(DeliveryJob(url, is_heartbeat, message))
    assert TOKEN.lower() not in repr(result).lower()
    assert SMTP_PASSWORD not in repr(result)
    assert bool(result.error) == bool(result.remedy)
    return result


def payload_for(url: str, receiver: HttpReceiver, message: Message = MESSAGE) -> Any:
    assert send(url, message) == DeliveryResult()
    return receiver.requests[-1].json


def assert_no_mention(text: str) -> None:
    assert [mention for mention in ("@everyone", "@here", "@room", "<@123>", "\x1b") if mention in text] == []


def assert_one_code_block(text: str) -> None:
    assert (text[:4], text[-4:], text.count("```")) == ("```\n", "\n```", 2)
    assert COMMAND in text
    assert_no_mention(text)


def test_slack_gets_one_code_block_without_control_sequences(receiver: HttpReceiver):
    (attachment,) = payload_for(SLACK, receiver)["attachments"]
    assert receiver.requests[0].path == f"/services/T1/B1/{TOKEN}"
    assert_one_code_block(attachment["text"])
    assert "<" not in attachment["text"] + attachment["title"]
    assert "<!channel>" in html.unescape(attachment["text"])


@pytest.mark.parametrize(("url", "field"), [(DISCORD, "content"), (MATTERMOST, "text")])
def test_a_markdown_chat_gets_one_code_block(receiver: HttpReceiver, url: str, field: str):
    assert_one_code_block(payload_for(url, receiver)[field])


def test_a_long_message_fits_discords_limit(receiver: HttpReceiver):
    content = payload_for(DISCORD, receiver, Message("t" * 500, ":x: é``@" * 1000, "warning"))["content"]
    assert len(content) <= 2000
    assert content.endswith("…\n```")
    assert "\\" not in content


def test_telegram_gets_preformatted_text(receiver: HttpReceiver):
    payload = payload_for(TELEGRAM, receiver)
    text = payload["text"].removeprefix("<pre>").removesuffix("</pre>")
    assert (payload["parse_mode"], payload["text"]) == ("HTML", f"<pre>{text}</pre>")
    assert "<" not in text
    assert f"</pre> *bold* ```` {{{{DATE(0)}}}} &amp; \\u001b[2J\n```\n{COMMAND}" in html.unescape(text)
    assert_no_mention(text)


def test_teams_gets_no_link_mention_or_function(receiver: HttpReceiver):
    card = payload_for(TEAMS, receiver)["attachments"][0]["content"]
    (block,) = card["body"]
    assert "entities" not in card["msteams"]
    assert [syntax for syntax in ("](", "<at", "<a ", "{{") if syntax in block["text"].replace("\\", "")] == []
    assert r"\*bold\*" in block["text"]
    assert parse_qs(receiver.requests[0].path)["sig"] == [TOKEN]


def test_matrix_gets_unformatted_text_with_a_new_transaction_id_each_time(
    receiver: HttpReceiver, monkeypatch: pytest.MonkeyPatch
):
    receiver.response = b'{"room_id": "!room:chat.test", "user_id": "@bot:chat.test"}'
    monkeypatch.setattr(NotifyBase, "throttle", lambda *_, **__: None)
    paths = set()
    for _ in range(2):
        assert send(MATRIX.replace("matrixs", "matrix")) == DeliveryResult()
        request = receiver.requests[-1]
        paths.add(request.path)
    assert (len(paths), set(request.json)) == (2, {"msgtype", "body"})
    assert request.headers["Authorization"] == f"Bearer {TOKEN}"
    assert_no_mention(request.json["body"])


ROOM = "31hneApxJ_1o-63DmFrpeqnkFfWppnzWso1JvH3ogLM"
HOOK_ID = "ybndrfg8ejkmcpqxot1uwisza3"
TEAMS_PATH = "/workflows/ab12/triggers/{}/paths/invoke/?api-version=1&tenantId=tId&environmentName=Default-1&sig=a_b"


@pytest.mark.parametrize(
    ("url", "path", "field"),
    [
        (f"matrix://t@chat.test/!{ROOM}", f"/_matrix/client/v3/join/%21{ROOM}", "body"),
        (f"matrix://t@chat.test/?to=%21{ROOM}", f"/_matrix/client/v3/join/%21{ROOM}", "body"),
        ("matrix://t@chat.test/!old", "/_matrix/client/v3/join/%21old%3Achat.test", "body"),
        *(
            (f"https://{host}{TEAMS_PATH.format(trigger)}", TEAMS_PATH.format(trigger), "attachments")
            for host, trigger in (("a.api.powerplatform.com:443", "manual"), ("a.logic.azure.us", "When_a_request"))
        ),
        ("https://discord.com/api/webhooks/1/t?thread_id=7", "/api/webhooks/1/t?thread_id=7", "content"),
        (
            "https://ptb.discord.com/api/v10/webhooks/1/t?wait=true&thread_id=7",
            "/api/webhooks/1/t?thread_id=7",
            "content",
        ),
        ("https://hooks.slack-gov.com/services/T1/B1/t", "/services/T1/B1/t", "attachments"),
        ("https://hooks.slack.com/triggers/T1/2/t", "/triggers/T1/2/t", "text"),
        (
            "https://api.telegram.org/bot1:t/sendMessage?chat_id=-4&message_thread_id=7",
            "/bot1:t/sendMessage",
            "message_thread_id",
        ),
        (f"https://chat.test/team/hooks/{HOOK_ID}", f"/team/hooks/{HOOK_ID}", "text"),
        ("mmosts://chat.test/hooks/t", "/hooks/t", "text"),
        ("https://push.test/message?token=t", "/message?token=t", "message"),
        ("https://hook.test/hooks/deploy", "/hooks/deploy", "version"),
        (f"https://user:password@hook.test/hooks/{HOOK_ID}", f"/hooks/{HOOK_ID}", "version"),
    ],
)
def test_the_url_that_a_service_gives_out_works(
    receiver: HttpReceiver, monkeypatch: pytest.MonkeyPatch, url: str, path: str, field: str
):
    receiver.response = b'{"user_id": "@bot:chat.test"}' if url.startswith("matrix") else b"ok"
    monkeypatch.setattr(NotifyBase, "throttle", lambda *_, **__: None)
    assert payload_for(url, receiver)[field]
    assert path in [request.path for request in receiver.requests]


def test_teams_gets_the_same_card_with_and_without_apprise(receiver: HttpReceiver):
    assert payload_for(TEAMS, receiver) == payload_for(f"{TEAMS}&verify=yes", receiver)


@pytest.mark.parametrize("url", [NTFY, f"https://ntfy.sh/{TOKEN}", GOTIFY])
def test_a_push_service_gets_plain_text(receiver: HttpReceiver, url: str):
    payload = payload_for(url, receiver)
    assert payload["message"] == MESSAGE.body.replace("\x1b", r"\u001b")
    assert not {"X-Markdown", "X-Icon", "extras"} & {*receiver.requests[0].headers, *payload}


def test_pushover_gets_plain_text(receiver: HttpReceiver):
    assert send(PUSHOVER) == DeliveryResult()
    form = parse_qs(receiver.requests[0].body.decode())
    assert "html" not in form
    assert form["message"] == [MESSAGE.body.replace("\x1b", r"\u001b")]


@pytest.mark.parametrize("url", WEBHOOKS)
def test_a_webhook_gets_the_documented_json(receiver: HttpReceiver, url: str):
    payload = payload_for(url, receiver, Message('"é"', "<b>\n@here", "resolved"))
    assert payload == {"version": "1.0", "title": '"é"', "message": "<b>\n@here", "attachments": [], "type": "success"}


def test_a_webhook_keeps_its_query_and_a_heartbeat_is_a_plain_get(receiver: HttpReceiver):
    url = "https://user:pw@hook.test/a%2Fb?template=1&format=x"
    assert send(url) == send(url, is_heartbeat=True) == DeliveryResult()
    post, get = receiver.requests
    assert (post.method, post.path) == ("POST", "/a%2Fb?template=1&format=x")
    assert (get.method, get.path, get.body, get.headers["Authorization"]) == (
        "GET",
        post.path,
        b"",
        "Basic dXNlcjpwdw==",
    )


def test_mail_is_plain_text_with_the_title_in_one_header(smtp: SmtpReceiver):
    assert send(smtp.url) == send(smtp.url, Message("=?utf-8?q?a=0Ab?=", "é", "info")) == DeliveryResult()
    mail, encoded = smtp.messages
    assert (mail.get_content_type(), mail["To"], mail["Bcc"]) == ("text/plain", "ops@a.test", None)
    assert mail["Subject"].endswith(r"\r\nBcc: x@a.test")
    assert mail.get_content().splitlines() == MESSAGE.body.replace("\x1b", r"\u001b").splitlines()
    assert (encoded["Subject"], encoded.get_content().strip()) == (f"={BREAK}?utf-8?q?a=0Ab?=", "é")


def test_failed_mail_names_its_cause(smtp: SmtpReceiver):
    assert send(smtp.url.replace(SMTP_PASSWORD, TOKEN)).error == "the mail server rejected the login (SMTP 535)"
    assert send(smtp.url.replace("ops@", "nobody@")).error == "the mail server rejected a recipient (SMTP 550)"
    assert send(smtp.url.replace(f":{SMTP_PASSWORD}", "")).error.endswith("the sender or the message (SMTP 530)")
    assert "TLS certificate was rejected: self" in send(smtp.verified_url).error
    assert send(f"{smtp.url}&mode=ssl").error.startswith("the TLS handshake failed")
    assert smtp.messages == []


@pytest.mark.parametrize("url", HTTP_SERVICES)
def test_a_rejection_names_its_status_but_not_the_response(receiver: HttpReceiver, url: str):
    receiver.status, receiver.response = 401, f'{{"error": "{TOKEN}", "description": "{TOKEN}"}}'.encode()
    assert send(url).error == "the server answered with HTTP status 401 Unauthorized"


@pytest.mark.parametrize("url", WEBHOOKS)
def test_a_redirect_is_not_a_delivery(receiver: HttpReceiver, url: str):
    receiver.status = 302
    assert "Redirects are not followed" in send(url).remedy
    assert len(receiver.requests) == 1


@pytest.mark.parametrize("scheme", ["https", "jsons", "mailtos"])
def test_a_network_failure_names_its_cause(monkeypatch: pytest.MonkeyPatch, scheme: str):
    def fail_lookup(*_: Any, **__: Any) -> None:
        raise socket.gaierror(socket.EAI_NONAME, TOKEN)

    monkeypatch.setattr(main, "SOCKET_TIMEOUT_SECONDS", 0.1)
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        url = f"{scheme}://u:{TOKEN}@127.0.0.1:{server.getsockname()[1]}"
        url += "?from=a@a.test&to=b@a.test" if scheme == "mailtos" else ""
        assert send(url).error == "the connection failed: connection refused"
        server.listen()
        assert send(url).error == "the server did not answer in time"
        monkeypatch.setattr(socket, "getaddrinfo", fail_lookup)
        assert send(url).error == "the DNS lookup of the host failed"


@pytest.mark.parametrize(
    ("url", "advice"),
    [
        *((f"{scheme}://{TOKEN}", "Use https:// (webhook)") for scheme in ("dbus", "syslog", "file", "gnome", "")),
        (TOKEN, "Use https:// (webhook)"),
        (f"{NTFY} dbus://", "Give one URL"),
        (f"{NTFY}\ndbus://", "Give one URL"),
        (f"https:///{TOKEN}", "Use https://HOST/PATH"),
        (f"https://a.test:{TOKEN}/", "Use https://HOST/PATH"),
        (f"{DISCORD}?template=card.json", "only these options: thread, ping, wait"),
        (f"{TEAMS}&verify=no;%54emplate=card.json", "only these options"),
        (f"{NTFY}?attach=notes.txt", "only these options"),
        (f"{NTFY}?format=markdown", "only these options"),
        (f"{TELEGRAM}?store=yes", "only these options"),
        (f"{WEBHOOKS[1]}?optional=yes", "only these options"),
        (f"mailtos://u:{TOKEN}@a.test?pgpprv=key.asc", "only these options"),
        (f"mailtos://u:a?{TOKEN}@a.test", "%3F for ?"),
        *(
            (f"{scheme}://{login}{TOKEN}@a.test{rest}", "%40 for @")
            for scheme, rest in (("mailtos", ":587?from=a@a.test&to=b@a.test"), ("ntfys", "/topic"))
            for login in ("u:a@", "u:a#", "u:a/", "u:12/", "u:a:", "me@a.test:")
        ),
        (f"jsons://u:a@{TOKEN}@a.test/hook", "%40 for @"),
        (f"mailtos://u:{TOKEN}@a.test?to=nonsense", "Use the form mailtos://"),
        (f"ntfy://{TOKEN}", "Use the form ntfys://HOST/TOPIC"),
        (f"tgram://123456789:{TOKEN}", "Use the form tgram://BOT_TOKEN/CHAT_ID"),
        (f"matrixs://{TOKEN}@chat.test", "Use the form matrixs://"),
        (f"mailto://u:{TOKEN}@a.test", "Use mailtos://"),
        (f"https://app.slack.com/client/{TOKEN}", "Use the form https://hooks.slack.com/services/"),
        (f"https://api.telegram.org/bot1:{TOKEN}/sendMessage", "Use the form tgram://"),
    ],
)
def test_an_unusable_url_is_refused_with_a_remedy(url: str, advice: str):
    assert advice in send(url, None).remedy


def test_validation_sends_nothing(receiver: HttpReceiver):
    assert {send(url, None) for url in HTTP_SERVICES} == {DeliveryResult()}
    assert send(WEBHOOKS[0], None, is_heartbeat=True) == DeliveryResult()
    assert "needs an http" in send(NTFY, None, is_heartbeat=True).error
    assert receiver.requests == []


async def test_the_child_trusts_the_machines_cas(smtp: SmtpReceiver, tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    (tmp_path / "https").mkdir()
    tls, ca_file = self_signed_context(tmp_path / "https", "127.0.0.1")
    monkeypatch.delenv("REQUESTS_CA_BUNDLE", raising=False)
    with HttpReceiver(tls=tls) as server:
        assert "TLS certificate was rejected" in send(server.url).error
        for url, trusted in ((server.url, ca_file), (smtp.verified_url, smtp.ca_file)):
            monkeypatch.setenv("SSL_CERT_FILE", str(trusted))
            assert await delivery.deliver(Destination("a", url=url), MESSAGE) == DeliveryResult()
    assert (len(server.requests), len(smtp.messages)) == (1, 1)


async def test_a_silent_server_delays_no_other_delivery():
    with socket.create_server(("127.0.0.1", 0)) as silent, HttpReceiver() as server:
        dead = Destination("dead", url=f"http://127.0.0.1:{silent.getsockname()[1]}")
        async with asyncio.TaskGroup() as group:
            stalled = group.create_task(delivery.deliver(dead, MESSAGE))
            assert await delivery.deliver(Destination("live", url=server.url), MESSAGE) == DeliveryResult()
            assert stalled.cancel()


@pytest.mark.parametrize(
    ("script", "error"),
    [("exec sleep 60", "did not finish within 0.3 seconds"), ("cat >&2; exit 3", "process exited with status 3")],
)
async def test_a_stuck_or_crashed_child_is_a_failed_delivery(
    monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str], script: str, error: str
):
    monkeypatch.setattr(delivery, "COMMAND", ("sh", "-c", script))
    monkeypatch.setattr(delivery, "TIMEOUT_SECONDS", 0.3)
    destination = Destination("a", url=SLACK)
    result = await delivery.deliver(destination, MESSAGE)
    assert error in result.error
    assert TOKEN not in repr((result, destination, capfd.readouterr()))
