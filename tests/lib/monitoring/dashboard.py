"""The real `pyswarm dashboard` in a process of its own, and Debian's Chromium to look at it.

    with chromium() as browser, dashboard("--root", root, "dashboard") as server, visit(browser, server) as page:
        page.get_by_role("link", name="Services").click()

For a lab: `dashboard("--root", lab_root(lab.host("m1")), "dashboard")`. Playwright's synchronous API keeps an event
loop running in this thread, so start the browser in a fixture of a module without async tests.
"""

import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.deploy.lab.machine import LabHost

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

_OFFLINE = (
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
)
_WAIT_MILLISECONDS = TIMEOUT_SECONDS * 1000 / 4
_LINK = re.compile(r"(http://127\.0\.0\.1:([0-9]+))/#k=([\w-]+)")
_REPORT_VIOLATIONS = """addEventListener("securitypolicyviolation", (event) =>
    window.reportProblem(`CSP violation: ${event.violatedDirective} ${event.blockedURI} ${event.sample}`))"""


class Dashboard:
    """A running dashboard. `greeting` is the first line that it printed."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process
        self.greeting, link = self._read_link()
        self.origin, self.port = link[1], int(link[2])

    def new_key(self) -> str:
        """Press Enter, as a user does to get another link."""
        assert self.process.stdin is not None
        print(file=self.process.stdin, flush=True)
        return self._read_link()[1][3]

    def link(self, path: str = "/") -> str:
        return f"{self.origin}{path}#k={self.new_key()}"

    def _read_link(self) -> tuple[str, re.Match[str]]:
        assert self.process.stdout is not None
        output = ""
        for line in self.process.stdout:
            if link := _LINK.search(line):
                return line.rstrip(), link
            output += line
        raise AssertionError(f"the dashboard exited with {self.process.wait()}:\n{output}")


@contextmanager
def dashboard(*words: str | Path, **variables: str) -> Iterator[Dashboard]:
    """Run `pyswarm WORDS --no-browser`. At the end, Ctrl-C must stop it, and it must not have printed a traceback."""
    with subprocess.Popen(
        # A background job inherits SIGINT as ignored. With `preexec_fn`, gRPC would abort in the child.
        ["env", "--default-signal=INT", Path(sys.executable).with_name("pyswarm"), *words, "--no-browser"],
        env={**os.environ, **variables},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as process:
        try:
            yield Dashboard(process)
        finally:
            process.send_signal(signal.SIGINT)
            try:
                output, _ = process.communicate(timeout=TIMEOUT_SECONDS)
            finally:
                process.kill()
            print(output)
        assert process.returncode == 130
        assert "Traceback" not in output


def lab_root(manager: LabHost) -> Path:
    """Return the `--root` with which a command outside the lab's hosts reaches this manager."""
    return manager.manager_socket.parents[2]


@contextmanager
def chromium() -> "Iterator[Browser]":
    from playwright.sync_api import expect, sync_playwright

    executable = shutil.which("chromium")
    assert executable, "chromium is missing: run deploy/install-prerequisites.sh --long-tests"
    expect.set_options(timeout=_WAIT_MILLISECONDS)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=executable, args=_OFFLINE)
        try:
            yield browser
        finally:
            browser.close()


@contextmanager
def visit(browser: "Browser", server: Dashboard, path: str = "/", **options: Any) -> "Iterator[Page]":
    """Yield a live page in a new profile. `options` are those of Playwright's `new_context`.

    At the end there must have been no script error, CSP violation or request to another origin in any of its tabs.
    """
    problems: list[str] = []

    def check_origin(url: str) -> None:
        if not url.replace("ws://", "http://", 1).startswith(f"{server.origin}/"):
            problems.append(f"request to another origin: {url}")

    with browser.new_context(**options) as context:
        context.set_default_timeout(_WAIT_MILLISECONDS)
        context.expose_function("reportProblem", lambda text: problems.append(text))
        context.add_init_script(_REPORT_VIOLATIONS)
        context.on("weberror", lambda event: problems.append(f"script error: {event.error.stack}"))
        context.on("request", lambda request: check_origin(request.url))
        context.on("page", lambda page: page.on("websocket", lambda socket: check_origin(socket.url)))
        page = context.new_page()
        try:
            page.goto(server.link(path))
            wait_for_connection(page, "live")
            yield page
        finally:
            print(*problems, sep="\n")
    assert problems == []


def wait_for_connection(page: "Page", state: str) -> None:
    page.wait_for_selector(f"body[data-connection={state}]", state="attached")


def dom_nodes(page: "Page") -> int:
    """Return the number of elements, which is what Lighthouse reports as the DOM size."""
    return int(page.evaluate("document.getElementsByTagName('*').length"))


def layout_faults(page: "Page") -> list[str]:
    """Return the texts that are cut or stick out of their card or the window, and cells squeezed into a tall strip."""
    faults: list[str] = page.evaluate(
        """() => [...document.querySelectorAll("main :is(td, th, li, a, h1, h3, dd, span)")].filter((element) => {
            const box = element.getBoundingClientRect();
            if (!box.width || element.closest("thead, .last-line")) return false;
            const limit = (element.parentElement.closest(".card") ?? document.body).getBoundingClientRect().right;
            const isCut = getComputedStyle(element).overflowX === "hidden" && element.scrollWidth > element.clientWidth;
            const range = document.createRange();
            range.selectNodeContents(element);
            const isSqueezed = element.matches("td") && box.width < 90 && range.getBoundingClientRect().height > 70;
            return box.right > limit + 1 || isCut || isSqueezed;
        }).map((element) => `${element.tagName}.${element.className}: ${element.textContent.slice(0, 70)}`)"""
    )
    return faults
